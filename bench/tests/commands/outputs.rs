//! Reports that go to stdout or to a named pipe.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use harness::test_support::memory_dir;
use rustix::fs::{CWD, Mode, mkfifoat};
use serde_json::Value;

use crate::fake::{Fake, Faults};
use crate::{assert_error, load_line, send_ctrl_c, text};

#[test]
fn stdout_gets_only_the_document_and_keeps_what_it_had() {
    let (fake, dir) = (Fake::start(Faults::default()), memory_dir());
    let log = dir.path().join("log");
    for name in ["-", "/dev/stdout", "/dev/fd/1"] {
        let load = || load_line(&fake, &format!("put --total 5 --json {name}"));
        let output = load().output().unwrap();
        assert!(output.status.success() && text(&output.stderr).contains("failures: none"), "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap();

        fs::write(&log, "earlier\n").unwrap();
        let output = load().stdout(File::options().append(true).open(&log).unwrap()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let logged = fs::read_to_string(&log).unwrap();
        serde_json::from_str::<Value>(logged.strip_prefix("earlier\n").unwrap()).unwrap();
    }
    assert_error(&load_line(&fake, "put --json - --html /dev/stdout").output().unwrap(), "both name");
}

#[test]
fn a_named_pipe_gets_the_document_and_ctrl_c_ends_the_wait_for_its_reader() {
    let (fake, dir) = (Fake::start(Faults::default()), memory_dir());
    let pipe = dir.path().join("pipe");
    mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
    let start = || {
        let mut load = load_line(&fake, "put --total 5");
        load.arg("--json").arg(&pipe).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()
    };
    let read = pipe.clone();
    let reader = std::thread::spawn(|| fs::read(read).unwrap());
    assert!(start().wait_with_output().unwrap().status.success());
    serde_json::from_slice::<Value>(&reader.join().unwrap()).unwrap();

    let mut load = start();
    let mut table = BufReader::new(load.stdout.take().unwrap()).lines();
    table.next().unwrap().unwrap();
    send_ctrl_c(&load);
    assert_eq!(load.wait().unwrap().code(), Some(2));
}
