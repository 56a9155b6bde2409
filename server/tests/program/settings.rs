//! A member that has its settings from a file, and where its log goes.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::member::{Member, graven};

fn with_file(path: &Path) -> Member {
    let mut command = Command::new(env!("CARGO_BIN_EXE_graven"));
    command.arg("--config-file").arg(path).env("ETCD_NAME", "ignored");
    Member::start(command)
}

#[test]
fn a_file_has_all_settings_and_the_log_goes_to_several_places() {
    let dir = tempfile::tempdir().unwrap();
    let (file, log) = (dir.path().join("graven.yml"), dir.path().join("logs/graven.log"));
    let settings = format!(
        "name: m1\ndata-dir: {}\nlisten-client-urls: http://127.0.0.1:0\nlisten-peer-urls: http://127.0.0.1:0\n\
         log-outputs: [stderr, {}]\nenable-log-rotation: true\n",
        dir.path().join("data").display(),
        log.display()
    );
    fs::write(&file, &settings).unwrap();
    let mut member = with_file(&file);
    assert!(member.line("settings beside the configuration file are ignored").contains("ETCD_NAME"));
    assert!(member.line("starting an etcd server").contains(r#""name":"m1""#));
    member.address();
    member.signal("TERM");
    assert_eq!(member.ended(), 128 + 15, "{}", member.said);
    assert_eq!(fs::read_to_string(&log).unwrap(), member.said);
    for line in member.said.lines() {
        serde_json::from_str::<serde_json::Value>(line).unwrap_or_else(|error| panic!("{error}: {line}"));
    }

    fs::write(&file, settings + "snapshot-count: many\n").unwrap();
    let mut member = with_file(&file);
    assert_eq!(member.ended(), 1);
    assert!(member.said.contains("graven.yml:7: snapshot-count: must be a whole number"), "{}", member.said);
}

/// Whether the system permits it depends on who runs this: either it is done, or the member says why it does not start.
#[test]
fn the_database_stays_in_memory_or_the_member_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = graven(dir.path());
    command.arg("--memory-mlock");
    let mut member = Member::start(command);
    let line = member.one_of(&["ready to serve client requests", "failed to start or run"]);
    if line.contains("failed") {
        assert!(line.contains("CAP_IPC_LOCK"), "{line}");
        return;
    }
    let status = fs::read_to_string(format!("/proc/{}/status", member.pid())).unwrap();
    let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:")).unwrap();
    assert_ne!(locked.trim(), "0 kB");
}

/// There is no Go runtime to look into, but a command line that was written for etcd has to work.
#[test]
fn a_member_starts_with_enable_pprof() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = graven(dir.path());
    command.arg("--enable-pprof");
    Member::start(command).line("ready to serve client requests");
}
