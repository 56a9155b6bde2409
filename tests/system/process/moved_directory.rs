//! A member whose files are moved or deleted while it runs says so, and stops.

use std::fs;
use std::path::Path;

use harness::test_support::{Process, Signal, http, member_command, memory_dir};

fn start(parent: &Path, flags: &[&str]) -> Process {
    let mut command = member_command(Path::new("data"));
    command.args(flags).current_dir(parent);
    Process::start(command)
}

fn post(address: std::net::SocketAddr, path: &str, body: &str) -> String {
    http::call(address, "POST", path, &[], body).unwrap().body
}

#[test]
fn a_moved_directory_keeps_its_data_and_its_successor_is_untouched() {
    let parent = memory_dir();
    let [data, moved] = ["data", "moved"].map(|name| parent.path().join(name));
    let mut member = start(parent.path(), &[]);
    post(member.address(), "/v3/kv/put", r#"{"key":"aw==","value":"a2VwdA=="}"#);
    member.signal(Signal::STOP).unwrap();
    fs::rename(&data, &moved).unwrap();
    fs::create_dir_all(data.join("member/wal")).unwrap();
    member.signal(Signal::CONT).unwrap();
    assert_eq!(member.exit_code(), 1);
    assert!(member.log().contains("data/member was moved to "), "{}", member.log());
    for empty in ["member/wal", "member"] {
        fs::remove_dir(data.join(empty)).unwrap();
    }
    let mut again = Process::start(member_command(&moved));
    assert!(post(again.address(), "/v3/kv/range", r#"{"key":"aw=="}"#).contains("a2VwdA=="));
}

#[test]
fn a_member_stops_without_its_log_directory_or_its_database() {
    for (path, message) in
        [("log", "log was moved to "), ("data/member/db", "data/member/db was moved or deleted")]
    {
        let parent = memory_dir();
        let mut member = start(parent.path(), &["--wal-dir=log"]);
        member.address();
        fs::rename(parent.path().join(path), parent.path().join("moved")).unwrap();
        assert_eq!(member.exit_code(), 1);
        assert!(member.log().contains(message), "{}", member.log());
    }
}

#[test]
fn the_unit_does_not_restart_a_member_whose_directory_was_moved() {
    let parent = memory_dir();
    let mut command = member_command(&parent.path().join("data"));
    command.env("NOTIFY_SOCKET", parent.path().join("notify"));
    let mut member = Process::start(command);
    member.address();
    fs::rename(parent.path().join("data"), parent.path().join("moved")).unwrap();
    let unit = include_str!("../../../tools/package/files/graven.service");
    assert!(unit.contains(&format!("\nRestartPreventExitStatus={}\n", member.exit_code())));
    assert!(unit.contains("\nRestartForceExitStatus=SIGHUP\n"));
}
