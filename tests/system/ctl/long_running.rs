//! The long-running commands of `gravenctl`: `lock`, `elect`, `watch`, `lease keep-alive`, `make-mirror` and `check`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};

use harness::test_support::{Server, TIMEOUT, TestCommand, binary, memory_dir, wait_until};
use rustix::process::{Pid, Signal, kill_process};

fn command(server: &Server, words: &[&str]) -> Command {
    let mut command = Command::for_test(binary("gravenctl"));
    command.env_reset().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.args(["--endpoints", &server.endpoint()]).args(super::TIMEOUTS).args(words).stdin(Stdio::null());
    command
}

fn run(server: &Server, words: &[&str]) -> Output {
    command(server, words).output().expect("gravenctl runs")
}

fn value(server: &Server, key: &str) -> String {
    String::from_utf8(run(server, &["get", key, "--print-value-only"]).stdout).expect("text")
}

/// A `gravenctl` process whose stdout is read line by line.
struct Running {
    child: Child,
    lines: Receiver<String>,
}

impl Running {
    fn start(server: &Server, words: &[&str]) -> Running {
        let mut child = command(server, words).stdout(Stdio::piped()).spawn().expect("gravenctl starts");
        let out = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, lines) = channel();
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Running { child, lines }
    }

    fn line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).expect("gravenctl prints a line")
    }

    /// Sends a signal. Returns the remaining output and the exit code.
    fn stop(mut self, signal: Signal) -> (Vec<String>, Option<i32>) {
        kill_process(Pid::from_child(&self.child), signal).expect("gravenctl runs");
        self.wait()
    }

    fn wait(&mut self) -> (Vec<String>, Option<i32>) {
        let mut rest = Vec::new();
        loop {
            match self.lines.recv_timeout(TIMEOUT) {
                Ok(line) => rest.push(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("gravenctl does not exit; it printed {rest:?}"),
            }
        }
        (rest, self.child.wait().expect("gravenctl exits").code())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_lock_has_one_holder_and_is_released() {
    let server = Server::start(&[]).expect("the member starts");
    let first = Running::start(&server, &["lock", "l"]);
    let key = first.line();
    assert!(key.starts_with("l/") && first.line().is_empty(), "{key}");
    let script = "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV; exit 3";
    let mut second = Running::start(&server, &["lock", "l", "--", "sh", "-c", script]);
    wait_until("the second client queues", || {
        let keys = run(&server, &["get", "--prefix", "l/", "--print-value-only"]).stdout;
        keys == b"\n\n"
    });
    assert_eq!(first.stop(Signal::TERM), (Vec::new(), Some(0)));
    let (lines, code) = second.wait();
    let lines = lines.concat();
    let (held, revision) = lines.split_once(' ').expect("a key and its revision");
    assert!(held.starts_with("l/") && held != key && revision.parse::<i64>().is_ok(), "{lines}");
    assert_eq!(code, Some(3), "the exit code is that of the command");
    assert_eq!(run(&server, &["get", "--prefix", "l/"]).stdout, b"");
    assert_eq!(run(&server, &["lease", "list"]).stdout, b"found 0 leases\n");
}

#[test]
fn losing_the_lock_terminates_its_command() {
    let server = Server::start(&[]).expect("the member starts");
    let script = "trap 'echo told; exit 0' TERM; echo in; while kill -0 $PPID; do sleep 0.01; done";
    let words = ["lock", "l", "--ttl", "15", "--", "sh", "-c", script];
    let mut holder = Running::start(&server, &words);
    assert_eq!(holder.line(), "in");
    let leases = String::from_utf8(run(&server, &["lease", "list"]).stdout).expect("text");
    let lease = leases.lines().nth(1).expect("the lock has a lease");
    assert!(run(&server, &["lease", "revoke", lease]).status.success());
    let (lines, code) = holder.wait();
    assert_eq!(
        (lines, code),
        (vec!["told".to_owned()], Some(1)),
        "a lost lock overrides the command's exit code"
    );
}

/// Starts streams, then runs the command that invalidates their tokens.
fn outlives_token(tokens: &str, starts_enabled: bool, invalidation: &[&str]) {
    let server = Server::start(&[tokens, "--bcrypt-cost=4"]).expect("the member starts");
    let as_root = |words: &[&str]| {
        let mut command = command(&server, &[&["--user=root:secret"], words].concat());
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("gravenctl starts");
        _ = child.stdin.take().expect("a pipe").write_all(b"secret\n");
        let output = child.wait_with_output().expect("gravenctl exits");
        assert!(output.status.success(), "{words:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    let start = |words: &[&str]| Running::start(&server, &[&["--user=root:secret"], words].concat());
    as_root(&["user", "add", "root:secret"]);
    as_root(&["user", "grant-role", "root", "root"]);
    if starts_enabled {
        as_root(&["auth", "enable"]);
    }
    let watch = start(&["watch", "k", "--rev=1"]);
    let expect_event = |value: &str| {
        as_root(&["put", "k", value]);
        assert_eq!([watch.line(), watch.line(), watch.line()], ["PUT", "k", value], "{invalidation:?}");
    };
    expect_event("before");
    let holder = start(&["lock", "l", "--ttl=30"]);
    assert!(holder.line().starts_with("l/") && holder.line().is_empty());
    let waiter = start(&["lock", "l", "--ttl=30"]);
    wait_until("the second client queues", || {
        as_root(&["get", "--prefix", "l/", "--print-value-only"]) == "\n\n"
    });
    let check = start(&["check", "perf", "--prefix=c/"]);
    let written = || {
        let fields = as_root(&["get", "--prefix", "c/", "--count-only", "-w=fields"]);
        fields.split_whitespace().last().expect("a count").parse::<usize>().expect("a number")
    };
    wait_until("the check writes", || written() > 0);
    let lease = as_root(&["lease", "grant", "30"]).split(' ').nth(1).expect("an id").to_owned();
    let keep_alive = start(&["lease", "keep-alive", &lease]);
    let renewed = keep_alive.line();

    as_root(invalidation);
    // Each of the check's 50 clients may have a put in flight.
    let with_old_token = written() + 50;
    wait_until("the check writes with a new token", || written() > with_old_token);
    check.stop(Signal::INT);
    // Puts that are in flight at the interruption may follow the deletion.
    assert!(written() <= 50, "the check deletes its keys after {invalidation:?}");
    expect_event("after");
    assert_eq!(keep_alive.line(), renewed, "{invalidation:?}");
    assert_eq!(holder.stop(Signal::TERM), (Vec::new(), Some(0)), "{invalidation:?}");
    assert!(waiter.line().starts_with("l/"), "{invalidation:?}");
}

#[test]
fn observers_see_each_leader() {
    let server = Server::start(&[]).expect("the member starts");
    let observer = Running::start(&server, &["elect", "-l", "e"]);
    for proposal in ["one", "two"] {
        let leader = Running::start(&server, &["elect", "e", proposal]);
        let key = leader.line();
        assert_eq!(leader.line(), proposal);
        assert_eq!((observer.line(), observer.line()), (key, proposal.to_owned()));
        assert_eq!(leader.stop(Signal::INT), (Vec::new(), Some(0)));
    }
    assert_eq!(observer.stop(Signal::INT), (Vec::new(), Some(0)));
    let output = run(&server, &["elect", "e", "three", "--", "sh", "-c", "echo $ETCD_ELECTION_KEY"]);
    assert!(output.status.success() && output.stdout.starts_with(b"e/"), "{output:?}");
}

mod long {
    use super::*;

    /// Keep-alives are ten seconds apart, so that no lease expires on a busy machine.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn streams_log_in_again_when_their_token_becomes_invalid() {
        let dir = memory_dir();
        let secret = dir.path().join("secret");
        std::fs::write(&secret, "secret").expect("a file");
        let signed = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display());
        let passwd = &["user", "passwd", "root", "--interactive=false"][..];
        std::thread::scope(|scope| {
            // A password change revokes simple tokens, and any change of a role outdates signed ones.
            scope.spawn(|| outlives_token("--auth-token=simple", true, passwd));
            scope.spawn(|| outlives_token(&signed, true, &["role", "add", "other"]));
            scope.spawn(|| outlives_token("--auth-token=simple", false, &["auth", "enable"]));
        });
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_mirror_copies_existing_keys_and_later_changes() {
        let (source, destination) =
            (Server::start(&[]).expect("the member starts"), Server::start(&[]).expect("the member starts"));
        // More keys than fit into one page of a range, or into one txn.
        let script = (0..1_100).map(|number| format!("put a/{number:04} v{number}\n"));
        for part in script.collect::<Vec<_>>().chunks(100) {
            let mut child = command(&source, &["txn"])
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()
                .expect("gravenctl runs");
            let text = format!("\n{}\n\n", part.concat());
            child
                .stdin
                .take()
                .expect("a pipe")
                .write_all(text.as_bytes())
                .expect("gravenctl reads its input");
            assert!(child.wait().expect("gravenctl exits").success());
        }
        run(&source, &["put", "b", "not of the prefix"]);
        let address = destination.endpoint();
        let words = ["make-mirror", "--prefix", "a/", "--dest-prefix", "m/", &address];
        let mirror = Running::start(&source, &words);
        let wait = |key: &str, expected: &str| wait_until(key, || value(&destination, key) == expected);
        wait("m/1099", "v1099");
        let counted = || {
            let count = run(&destination, &["get", "--prefix", "", "--count-only", "-w", "fields"]).stdout;
            String::from_utf8(count).expect("text")
        };
        wait_until("all keys are copied", || counted().ends_with("\"Count\" : 1100\n"));
        assert!(counted().contains("\"Revision\" : 1101\n"), "each key has a revision of its own");
        run(&source, &["del", "a/0000"]);
        run(&source, &["put", "a/0001", "new"]);
        wait("m/0001", "new");
        assert_eq!(value(&destination, "m/0000"), "", "changes are mirrored in order");
        drop(mirror);
        // With `--rev` and no `--dest-prefix`, the keys keep their prefix.
        let _mirror = Running::start(&source, &["make-mirror", "--prefix", "a/", "--rev", "2", &address]);
        wait("a/0001", "new");
        assert_eq!(value(&destination, "0001"), "");
    }
}
