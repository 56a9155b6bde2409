//! File modes, and a member without privileges.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use api::etcdserverpb::{RangeRequest, RangeResponse};
use harness::test_support::{Process, Signal, TestCommand, member_command, memory_dir, wait_until, wrapped};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};

use super::client::{Client, RANGE};

/// The mode of a path and of everything below it.
fn modes(dir: &Path) -> Vec<(PathBuf, u32)> {
    let mut found = vec![(dir.to_owned(), fs::metadata(dir).unwrap().permissions().mode() & 0o7777)];
    if dir.is_dir() {
        for entry in fs::read_dir(dir).unwrap() {
            found.extend(modes(&entry.unwrap().path()));
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s24_only_the_owner_can_read_stored_files() {
    let dir = memory_dir();
    let [data, wal, backup, log, old_log] =
        ["data", "wal", "backup", "log", "old-log"].map(|name| dir.path().join(name));
    fs::write(&old_log, "").unwrap();
    fs::set_permissions(&old_log, fs::Permissions::from_mode(0o640)).unwrap();
    let mut plain = member_command(&data);
    plain.args(["--auto-tls", "--listen-client-urls", "http://127.0.0.1:0,https://127.0.0.1:0"]);
    plain.arg("--wal-dir").arg(&wal).arg("--backup-url").arg(&backup);
    plain.arg(format!("--log-outputs=stderr,{},{}", log.display(), old_log.display()));
    // The most permissive umask.
    let mut member = Process::start(wrapped(&["sh", "-c", "umask 0 && exec \"$@\"", "sh"], &plain));
    Client::connect(member.address()).await.put("k", "v").await.unwrap();
    let has_object = |history: fs::DirEntry| history.path().join("heads").exists();
    wait_until("the backup has objects", || {
        fs::read_dir(&backup).into_iter().flatten().flatten().any(has_object)
    });
    member.signal(Signal::TERM).unwrap();
    member.exit_code();
    for (path, mode) in [&data, &wal, &backup, &log, &old_log].into_iter().flat_map(|path| modes(path)) {
        let expected = match path.is_dir() {
            true => 0o700,
            // A certificate is public.
            false if path == old_log => 0o640,
            false => 0o600,
        };
        assert_eq!(format!("{mode:o}"), format!("{expected:o}"), "{}", path.display());
    }

    fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).unwrap();
    let mut member = Process::start(member_command(&data));
    assert!(member.line("open to group or others").contains("\"mode\":\"0755\""));
}

/// The uid and gid of the user `nobody`.
const NOBODY: u32 = 65534;
/// The system call number, which is the same on all architectures.
const IO_URING_SETUP: i64 = 425;
const EPERM: u32 = 1;

/// As in most containers: not root, and no io_uring.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s31_a_member_needs_no_privileges_and_no_io_uring() {
    let dir = memory_dir();
    let data = dir.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o700)).unwrap();
    let plain = member_command(&data);
    // The build directory may not be accessible to other users.
    let program = dir.path().join("graven");
    // Not `fs::copy`: a child that another test forks would inherit the open file, and the start would fail with ETXTBSY.
    assert!(Command::new("cp").arg(plain.get_program()).arg(&program).status().unwrap().success());
    let mut command = Command::for_test(&program);
    command.args(plain.get_args()).current_dir(dir.path());
    if rustix::process::geteuid().is_root() {
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
        command.uid(NOBODY).gid(NOBODY);
    }
    let filter = SeccompFilter::new(
        BTreeMap::from([(IO_URING_SETUP, Vec::new())]),
        SeccompAction::Allow,
        SeccompAction::Errno(EPERM),
        TargetArch::try_from(std::env::consts::ARCH).unwrap(),
    );
    let filter: BpfProgram = filter.unwrap().try_into().unwrap();
    let start = move || {
        seccompiler::apply_filter(&filter).unwrap();
        Process::start(command)
    };
    // A child process inherits the seccomp filter of the thread that starts it.
    let mut member = std::thread::spawn(start).join().unwrap();
    let client = Client::connect(member.address()).await;
    client.put("k", "v").await.unwrap();
    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let found: RangeResponse = client.call(RANGE, &range).await.unwrap();
    assert_eq!(found.kvs[0].value, "v");
    assert!(member.proc_status("Uid").split('\t').all(|uid| uid != "0"));
    assert_eq!(member.proc_status("Seccomp"), "2");
    member.signal(Signal::TERM).unwrap();
    assert_eq!(member.exit_code(), 128 + 15, "{}", member.log());
}
