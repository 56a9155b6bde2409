//! `gravenctl` against a member. This file tests typed input, files in various encodings and exit codes.

mod export;
mod files_in_use;
mod force;
mod graven_version;
mod kubernetes;
mod limit;
mod long_running;
mod replica;
mod tls;
mod usage;
mod witness;

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::test_support::{Server, TestCommand, binary, memory_dir};

/// gravenctl's default timeouts are too short for a busy machine.
pub(crate) const TIMEOUTS: [&str; 2] = ["--dial-timeout=2m", "--command-timeout=2m"];

/// stdout, stderr, exit code.
pub(crate) fn run(program: &Path, server: &Server, words: &[&str], stdin: &[u8]) -> (Vec<u8>, String, i32) {
    let mut command = Command::for_test(program);
    command.env_reset().args(["--endpoints", &server.endpoint()]).args(TIMEOUTS).args(words);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("gravenctl starts");
    // The command may exit before it reads its input.
    _ = child.stdin.take().expect("a pipe").write_all(stdin);
    let output = child.wait_with_output().expect("gravenctl exits");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.stdout, stderr, output.status.code().unwrap_or(-1))
}

#[test]
fn stores_files_and_scripts_of_any_encoding_correctly() {
    let server = Server::start(&[]).expect("the member starts");
    let run = |words: &[&str], stdin: &[u8]| run(&binary("gravenctl"), &server, words, stdin);
    let value = |key: &str| run(&["get", key, "--print-value-only"], b"").0;

    // A file is stored byte for byte, whatever it ends with.
    for file in [&b"\0\xff\r\n binary"[..], b"text\n", b"\n"] {
        assert_eq!(run(&["put", "file"], file).2, 0);
        assert_eq!(value("file"), file);
    }
    assert_eq!(run(&["get", "--prefix", "file", "--print-value-only"], b"").0, b"\n\n", "a line for each");

    // An unquoted value of several words is rejected, not truncated.
    assert_eq!(run(&["put", "words", "hello", "world"], b"").2, 128);
    assert_ne!(run(&["txn"], b"\nput words hello world\n\n\n").2, 0);
    assert_eq!(value("words"), b"");

    let script = "mod(\"KEY\") = \"0\"\n\nput KEY \"one\ntwo\"\n\nget KEY";
    for (name, encode) in [
        ("plain", (|text| text.as_bytes().to_vec()) as fn(&str) -> Vec<u8>),
        ("marked", |text| [b"\xef\xbb\xbf", text.as_bytes()].concat()),
        ("windows", |text| text.replace('\n', "\r\n").into_bytes()),
        ("utf16", |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()),
    ] {
        let (_, stderr, code) = run(&["txn"], &encode(&script.replace("KEY", name)));
        assert_eq!((code, value(name).as_slice()), (0, &b"one\ntwo"[..]), "{name}: {stderr}");
    }
}

#[test]
fn the_exit_code_reports_an_expired_lease() {
    let server = Server::start(&[]).expect("the member starts");
    let dir = memory_dir();
    let etcdctl = dir.path().join("etcdctl");
    std::os::unix::fs::symlink(binary("gravenctl"), &etcdctl).expect("a link");
    let gone = b"lease 0000000000000001 already expired\n".to_vec();
    let args = ["lease", "timetolive", "1"];
    assert_eq!(run(&binary("gravenctl"), &server, &args, b""), (gone.clone(), String::new(), 1));
    assert_eq!(run(&etcdctl, &server, &args, b""), (gone, String::new(), 0));
    assert_eq!(run(&binary("gravenctl"), &server, &["lease", "keep-alive", "1"], b"").2, 1);
    assert_eq!(run(&etcdctl, &server, &["lease", "keep-alive", "1"], b"").2, 0);
}
