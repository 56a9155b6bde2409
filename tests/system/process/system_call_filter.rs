//! A member and the library under a seccomp filter that kills, as systemd's `SystemCallFilter` does by default.

use std::path::Path;
use std::process::Command;
use std::{env, fs, thread};

use harness::test_support::{
    Process, Signal, TestCommand, binary, child_argument, child_command, member_command, memory_dir,
    wait_until, wrapped,
};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};

const SETPRIORITY: i64 = if cfg!(target_arch = "x86_64") { 141 } else { 140 };
const MINCORE: i64 = if cfg!(target_arch = "x86_64") { 27 } else { 232 };
const IO_URING: [i64; 3] = [425, 426, 427];
const WITHOUT: &str = "running without an optional system call";

/// A child process inherits the filter of the thread that starts it.
fn start_filtered(command: Command, calls: &[i64]) -> Process {
    let (rules, arch) =
        (calls.iter().map(|call| (*call, Vec::new())), TargetArch::try_from(env::consts::ARCH));
    let filter =
        SeccompFilter::new(rules.collect(), SeccompAction::Allow, SeccompAction::KillProcess, arch.unwrap());
    let filter = BpfProgram::try_from(filter.unwrap()).unwrap();
    let start = move || {
        seccompiler::apply_filter(&filter).unwrap();
        Process::start(command)
    };
    thread::spawn(start).join().unwrap()
}

#[test]
fn only_background_threads_have_a_lower_priority_than_the_process() {
    let dir = memory_dir();
    let mut member = Process::start(wrapped(&["nice", "-n2"], &member_command(&dir.path().join("data"))));
    let endpoint = format!("--endpoints={}", member.address());
    let value = "v".repeat(100 << 10);
    for args in
        [&["put", "key", &value][..], &["get", "--prefix", "k"], &["du"], &["snapshot", "save", "saved"]]
    {
        let mut gravenctl = Command::for_test(binary("gravenctl"));
        gravenctl.args([&endpoint, "--dial-timeout=60s", "--command-timeout=60s"]).args(args);
        assert!(gravenctl.current_dir(dir.path()).output().unwrap().status.success(), "{}", member.log());
    }
    wait_until("the priorities are relative", || has_relative_priorities(&member));
}

fn has_relative_priorities(member: &Process) -> bool {
    let niceness = |stat: &str| stat.split(' ').nth(18).unwrap().parse::<i32>().unwrap();
    let own = niceness(&fs::read_to_string(format!("/proc/{}/stat", member.pid())).unwrap());
    let threads = fs::read_dir(format!("/proc/{}/task", member.pid())).unwrap().flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.all(|stat| {
        niceness(&stat) == if stat.contains("(graven-backgrou)") { 19.min(own + 10) } else { own }
    })
}

#[test]
fn the_library_makes_no_optional_calls() {
    if let Some(dir) = child_argument() {
        let options = graven::Options::new().member_options(|member| member.wal.method = wal::Method::Ring);
        let store = options.open(Path::new(&dir)).unwrap();
        store.put("key", "value").unwrap();
        return store.close().unwrap();
    }
    let dir = memory_dir();
    let test = "process::system_call_filter::the_library_makes_no_optional_calls";
    let child =
        start_filtered(child_command(test, dir.path()), &[&IO_URING[..], &[SETPRIORITY, MINCORE]].concat());
    assert_eq!(child.exit_code(), 0, "{}", child.log());
    assert!(dir.path().join("member/db").exists());
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_member_leaves_out_only_the_calls_that_would_kill_it() {
        for (calls, name) in [
            (&[SETPRIORITY][..], "setpriority"),
            (&[MINCORE], "mincore"),
            (&IO_URING, "io_uring"),
            (&IO_URING[1..2], "io_uring"),
        ] {
            let dir = memory_dir();
            let mut command = member_command(&dir.path().join("data"));
            command.arg("--wal-sync-method=ring").arg("--backup-url").arg(dir.path().join("backup"));
            command.arg("--scrub-interval=1s");
            let mut member = start_filtered(command, calls);
            let line = member.line(WITHOUT);
            assert!(line.contains(name) && line.contains("SIGSYS"), "{line}");
            let endpoint = format!("--endpoints={}", member.address());
            for args in [&["put", "key", "value"][..], &["du"]] {
                let mut gravenctl = Command::for_test(binary("gravenctl"));
                gravenctl.args([&endpoint, "--dial-timeout=60s", "--command-timeout=60s"]).args(args);
                assert!(gravenctl.output().unwrap().status.success(), "{args:?}: {}", member.log());
            }
            if name == "io_uring" {
                wait_until("a thread has lowered its priority", || has_relative_priorities(&member));
            }
            member.signal(Signal::TERM).unwrap();
            assert_eq!(member.exit_code(), 128 + 15, "{}", member.log());
            assert_eq!(member.log().matches(WITHOUT).count(), 1);
        }
    }
}
