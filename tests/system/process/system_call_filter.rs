//! A member and the library under a seccomp filter that kills, as systemd's `SystemCallFilter` does by default.

use std::path::Path;
use std::process::Command;
use std::{env, fs, thread};

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};
use test_support::{Signal, TestCommand, binary, child_argument, child_command, memory_dir, wait_until};

use crate::member::{Member, graven};

const SETPRIORITY: i64 = if cfg!(target_arch = "x86_64") { 141 } else { 140 };
const MINCORE: i64 = if cfg!(target_arch = "x86_64") { 27 } else { 232 };
const IO_URING: [i64; 3] = [425, 426, 427];
const WITHOUT: &str = "running without an optional system call";

/// A child process inherits the filter of the thread that starts it.
fn start_filtered(command: Command, calls: &[i64]) -> Member {
    let (rules, arch) =
        (calls.iter().map(|call| (*call, Vec::new())), TargetArch::try_from(env::consts::ARCH));
    let filter =
        SeccompFilter::new(rules.collect(), SeccompAction::Allow, SeccompAction::KillProcess, arch.unwrap());
    let filter = BpfProgram::try_from(filter.unwrap()).unwrap();
    let start = move || {
        seccompiler::apply_filter(&filter).unwrap();
        Member::start(command)
    };
    thread::spawn(start).join().unwrap()
}

/// Whether a thread has the niceness of the background reader.
fn has_lowered_priority(member: &Member) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", member.pid())).unwrap().flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| stat.split(' ').nth(18) == Some("15"))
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
    #[ignore = "long: run by .ci/run full"]
    fn a_member_leaves_out_only_the_calls_that_would_kill_it() {
        for (calls, name) in [
            (&[SETPRIORITY][..], "setpriority"),
            (&[MINCORE], "mincore"),
            (&IO_URING, "io_uring"),
            (&IO_URING[1..2], "io_uring"),
        ] {
            let dir = memory_dir();
            let mut command = graven(&dir.path().join("data"));
            command.arg("--wal-sync-method=ring").arg("--backup-url").arg(dir.path().join("backup"));
            // The background reader exists only while it has work.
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
            if name == "io_uring" && rustix::process::getpriority_process(None).unwrap() < 15 {
                wait_until("a thread has lowered its priority", || has_lowered_priority(&member));
            }
            member.signal(Signal::TERM).unwrap();
            assert_eq!(member.exit_code(), 128 + 15, "{}", member.log());
            assert_eq!(member.log().matches(WITHOUT).count(), 1);
        }
    }
}
