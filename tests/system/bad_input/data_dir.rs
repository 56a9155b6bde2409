//! Data directories that the server must reject without changing them. Graven only: etcd has other rules.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use harness::test_support::{Process, Server, is_graven, member_command, memory_dir};
use tests::dir_contents;

/// Starts the server on `data`. It must exit with code 1, log `message` and change nothing.
fn rejected(name: &str, data: &Path, message: &str) {
    let before = dir_contents(data);
    let member = Process::start(member_command(data));
    let (code, log) = (member.exit_code(), member.log());
    assert_eq!(code, 1, "{name}: {log}");
    assert!(log.contains(message), "{name}: expected {message:?}: {log}");
    // Some start scripts delete the directory when they read this level.
    assert!(!log.contains(r#""level":"fatal""#), "{name}: {log}");
    assert_eq!(dir_contents(data), before, "{name}: the directory changed");
}

#[test]
fn rejects_unusable_data_directories_without_changing_them() {
    if !is_graven() {
        return;
    }
    let dir = memory_dir();
    let make = |name: &str| {
        let path = dir.path().join(name);
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        path
    };

    let file = dir.path().join("file");
    fs::write(&file, "a file").unwrap();
    rejected("a file", &file, "is not a directory");
    rejected("below a file", &file.join("data"), "");

    let circle = dir.path().join("circle");
    std::os::unix::fs::symlink(&circle, &circle).unwrap();
    rejected("a link to itself", &circle, "");

    let unfinished = make("unfinished");
    fs::create_dir(unfinished.join("member")).unwrap();
    fs::write(unfinished.join("member/UNFINISHED"), "").unwrap();
    rejected("an interrupted restore", &unfinished, "repeat the restore");

    let etcd = make("etcd");
    fs::create_dir_all(etcd.join("member/wal")).unwrap();
    fs::create_dir_all(etcd.join("member/snap")).unwrap();
    fs::write(etcd.join("member/snap/db"), "bolt").unwrap();
    rejected("etcd's", &etcd, "etcd");

    // A valid data directory, which is then corrupted in several ways.
    let mut server = Server::start(&[]).unwrap();
    let own = server.data_dir();
    let second = Process::start(member_command(&own));
    assert_eq!(second.exit_code(), 1);
    assert!(second.log().contains("in use by another process"));
    server.terminate().unwrap();

    let marker = own.join("member/GRAVEN");
    let kept = fs::read(&marker).unwrap();
    for (name, text, message) in [
        ("an empty marker", &b""[..], "GRAVEN"),
        ("a marker of nonsense", b"\xff\xfe\0\0", "GRAVEN"),
        ("a newer format", b"graven data directory\nformat 999\n", "has format 999"),
    ] {
        fs::write(&marker, text).unwrap();
        rejected(name, &own, message);
    }
    fs::write(&marker, &kept).unwrap();
    rejected("the member directory itself", &own.join("member"), "give its parent");

    // This also applies before the first checkpoint, when the WAL holds all acknowledged writes.
    let (log, away) = (own.join("member/wal"), dir.path().join("wal"));
    fs::rename(&log, &away).unwrap();
    rejected("a missing log", &own, "holds no log");
    fs::create_dir(&log).unwrap();
    // As if the sync method had never been measured.
    fs::write(own.join("member/wal-method"), "").unwrap();
    rejected("a log that is empty", &own, "holds no log");
    fs::remove_dir(&log).unwrap();
    fs::rename(&away, &log).unwrap();

    // With its files restored, the directory works again.
    server.restart().unwrap();
    server.terminate().unwrap();
}
