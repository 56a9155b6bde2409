//! No program uses a directory while a write of a killed process is in flight. The test holds that write's lock.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use harness::test_support::{Process, TestCommand, binary, member_command, memory_dir};

const WAITING: &str = "waiting for a write of an earlier process";

fn gravenutl(args: &[&str], data: &Path) -> Command {
    let mut command = Command::for_test(binary("gravenutl"));
    command.args(args).arg(data);
    command
}

#[test]
fn the_member_and_the_tools_wait_for_the_write() {
    let data = memory_dir();
    let mut killed = Process::start(member_command(data.path()));
    killed.address();
    killed.kill().unwrap();
    let segment = File::open(data.path().join("member/wal/0000000000000001.wal")).unwrap();
    let start_waiting = |command| {
        segment.lock_shared().unwrap();
        let mut process = Process::start(command);
        let line = process.line(WAITING);
        assert!(line.contains("0000000000000001.wal"), "{line}");
        assert!(!process.log().contains("opened data directory"));
        segment.unlock().unwrap();
        process
    };
    let mut member = start_waiting(member_command(data.path()));
    member.address();
    member.terminate().unwrap();
    for args in [&["check"][..], &["defrag", "--data-dir"]] {
        let tool = start_waiting(gravenutl(args, data.path()));
        assert_eq!(tool.exit_code(), 0, "{}", tool.log());
    }
}
