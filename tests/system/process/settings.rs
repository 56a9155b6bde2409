//! Settings from a configuration file, and log outputs.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::test_support::{Process, Signal, TestCommand, member_command, memory_dir, server_binary};

fn with_file(path: &Path) -> Process {
    let mut command = Command::for_test(server_binary());
    command.arg("--config-file").arg(path).env("ETCD_NAME", "ignored");
    Process::start(command)
}

#[test]
fn a_config_file_overrides_the_environment_and_sets_several_log_outputs() {
    let dir = memory_dir();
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
    member.line("ready to serve client requests");
    member.signal(Signal::TERM).unwrap();
    assert_eq!(member.exit_code(), 128 + 15, "{}", member.log());
    // A later line of another thread may reach only one output before the exit.
    let until_closed = |log: String| log.split_once("closed etcd server").expect(&log).0.to_owned();
    assert_eq!(until_closed(fs::read_to_string(&log).unwrap()), until_closed(member.log()));
    for line in member.log().lines() {
        serde_json::from_str::<serde_json::Value>(line).unwrap_or_else(|error| panic!("{error}: {line}"));
    }

    fs::write(&file, settings + "snapshot-count: many\n").unwrap();
    let member = with_file(&file);
    assert_eq!(member.exit_code(), 1);
    assert!(
        member.log().contains("graven.yml:7: snapshot-count: must be a whole number"),
        "{}",
        member.log()
    );
}

/// The keys of etcd's example, of k3s and of templates, with an `http` listener beside an `https` one.
#[test]
fn a_file_with_empty_values_and_unknown_keys_starts_with_its_restrictions() {
    let (dir, ca) = (memory_dir(), net::tls::testing::TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    fs::write(dir.path().join("ca.crt"), ca.pem()).unwrap();
    let settings = "
name: ''
data-dir: data
listen-client-urls: http://127.0.0.1:0,https://127.0.0.2:0
listen-peer-urls: http://127.0.0.1:0
experimental-initial-corrupt-check: true
color: green
cors:
metrics: ''
initial-cluster-state: ''
v2-deprecation: ''
log-outputs: []
host-whitelist: ''
cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]
client-transport-security:
  {cert-file: server.crt, key-file: server.key, client-cert-auth: true, trusted-ca-file: ca.crt, allowed-cn: []}
peer-transport-security: {cert-file: , client-cert-auth: false, trusted-ca-file: '', auto-tls: false}
";
    fs::write(dir.path().join("file"), settings).unwrap();
    let mut command = Command::for_test(server_binary());
    command.current_dir(&dir).args(["--config-file=file", "--client-cert-auth"]);
    let mut member = Process::start(command);
    assert!(member.line("starting with client TLS").contains("client-cert-auth = true"));
    let plain = harness::test_support::address_in(&member.line("serving client traffic insecurely"));
    assert_eq!(harness::test_support::http::get(plain, "/health").unwrap().status, 200);
}

#[test]
fn memory_mlock_locks_the_database_or_fails_the_start() {
    let dir = memory_dir();
    let mut command = member_command(dir.path());
    command.arg("--memory-mlock");
    let mut member = Process::start(command);
    let line =
        member.find_line(&["ready to serve client requests", "failed to start or run"]).unwrap().unwrap();
    if line.contains("failed") {
        assert!(line.contains("CAP_IPC_LOCK"), "{line}");
        return harness::test_size::skip("this user may not lock memory");
    }
    assert_ne!(member.proc_status("VmLck"), "0 kB");
}

/// There is no Go runtime to profile, but a command line written for etcd must work.
#[test]
fn a_member_starts_with_enable_pprof() {
    let dir = memory_dir();
    let mut command = member_command(dir.path());
    command.arg("--enable-pprof");
    Process::start(command).line("ready to serve client requests");
}
