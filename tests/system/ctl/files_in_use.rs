//! The commands that take one of a member's files reject it while the member runs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use harness::test_support::{Server, TestCommand, binary, memory_dir};

use super::run;

/// Runs `gravenutl` in `dir`. Returns the exit code, and stdout followed by stderr.
fn utl(dir: &Path, words: &str, file: &Path) -> (i32, String) {
    let mut command = Command::for_test(binary("gravenutl"));
    command.current_dir(dir).args(words.split(' ')).arg(file).arg("--timeout=1ms");
    let output = command.output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn expect_in_use(dir: &Path, words: &str, file: &Path, expected_code: i32) {
    let (code, output) = utl(dir, words, file);
    assert!(code == expected_code && output.contains("is in use by"), "{words} {file:?}: {code}: {output}");
}

fn expect_success(dir: &Path, words: &str, file: &Path) {
    let (code, output) = utl(dir, words, file);
    assert_eq!(code, 0, "{words} {file:?}: {output}");
}

#[test]
fn a_database_is_in_use_by_any_path_until_its_member_stops() {
    let server = Server::start(&[]).unwrap();
    let dir = memory_dir();
    let member = server.data_dir().join("member");
    let [link, member_link, target] = ["link", "member-link", "restored"].map(|name| dir.path().join(name));
    symlink(member.join("db"), &link).unwrap();
    symlink(&member, &member_link).unwrap();
    let paths = [member.join("db"), "db".into(), "wal/../db".into(), link, member_link.join("db")];
    let restore = format!("snapshot restore --skip-hash-check --data-dir={}", target.display());
    for path in &paths {
        for (words, code) in
            [("check", 2), ("inspect", 2), ("hashkv", 1), ("snapshot status", 1), (&restore, 1)]
        {
            expect_in_use(&member, words, path, code);
        }
    }
    let undo = ["undo", "/a/", "--snapshot", paths[0].to_str().unwrap()];
    let (_, stderr, _) = run(&binary("gravenctl"), &server, &undo, b"");
    assert!(stderr.contains("is in use by"), "{stderr}");

    server.terminate().unwrap();
    for path in &paths {
        expect_success(&member, "check", path);
        expect_success(&member, "hashkv", path);
    }
}

#[test]
fn a_database_is_in_use_also_if_member_is_a_link_and_a_copy_beside_it_is_not() {
    let mut server = Server::start(&[]).unwrap();
    server.terminate().unwrap();
    let (member, moved) = (server.data_dir().join("member"), server.data_dir().with_file_name("moved"));
    fs::rename(&member, &moved).unwrap();
    symlink(&moved, &member).unwrap();
    fs::copy(moved.join("db"), moved.join("copy")).unwrap();
    server.restart().unwrap();
    expect_in_use(&member, "check", Path::new("db"), 2);
    expect_in_use(&member, "hashkv", &moved.join("db"), 1);
    expect_success(&member, "check", Path::new("copy"));
}

#[test]
fn a_segment_is_in_use_until_its_member_stops() {
    let dir = memory_dir();
    let separate = dir.path().join("log");
    let flag = format!("--wal-dir={}", separate.display());
    for flags in [&[][..], &[flag.as_str()]] {
        let server = Server::start(flags).unwrap();
        let wal = if flags.is_empty() { server.data_dir().join("member/wal") } else { separate.clone() };
        let files = fs::read_dir(&wal).unwrap().map(|entry| entry.unwrap().path());
        let segment =
            files.filter(|path| path.extension().is_some_and(|ending| ending == "wal")).min().unwrap();
        expect_in_use(&wal, "check", &segment, 2);
        expect_in_use(&wal, "inspect", Path::new(segment.file_name().unwrap()), 2);
        server.terminate().unwrap();
        expect_success(&wal, "check", &segment);
    }
}
