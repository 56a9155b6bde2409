//! `gravenctl changes` and `gravenctl undo`. The tests of `plans` also pass on etcd, with `GRAVEN_BIN`.

mod clusters;
mod load;
mod namespaces;
mod plans;
mod scopes;
mod sources;
mod times;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use harness::test_support::{Server, TestCommand, binary};
use serde_json::Value;
use tests::Clients;
use tokio::runtime::Runtime;

use crate::ctl::TIMEOUTS;

/// The exit code after keys were left out.
const INCOMPLETE: i32 = 7;

/// Each key's value and lease.
type Keys = BTreeMap<Bytes, (Bytes, i64)>;

struct Fixture {
    server: Server,
    clients: Clients,
    runtime: Runtime,
}

/// An `undo --yes -w json` that has made its plan. It blocks on its output after about 2,000 keys, until that is read.
struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    read: Vec<Value>,
}

impl Fixture {
    fn start(flags: &[&str]) -> Fixture {
        Fixture::of(Server::start(flags).unwrap())
    }

    fn of(server: Server) -> Fixture {
        let runtime = Runtime::new().unwrap();
        let clients = runtime.block_on(Clients::connect(&server.endpoint())).unwrap();
        Fixture { server, clients, runtime }
    }

    /// Returns stdout followed by stderr, and the exit code.
    fn run(&self, line: &str) -> (String, i32) {
        let words = words(line);
        let (stdout, stderr, code) = crate::ctl::run(&binary("gravenctl"), &self.server, &words, b"");
        (String::from_utf8(stdout).unwrap() + &stderr, code)
    }

    #[track_caller]
    fn expect(&self, line: &str, code: i32, parts: &[&str]) -> String {
        let (text, found) = self.run(line);
        assert!(
            found == code && parts.iter().all(|part| text.contains(part)),
            "{line}: exit {found}\n{text}"
        );
        text
    }

    #[track_caller]
    fn ctl(&self, line: &str) -> String {
        self.expect(line, 0, &[])
    }

    fn grant(&self) -> String {
        self.ctl("lease grant 3600").split(' ').nth(1).unwrap().to_owned()
    }

    fn revision(&self) -> i64 {
        let request = RangeRequest { key: "any".into(), ..RangeRequest::default() };
        self.runtime
            .block_on(self.clients.kv.clone().range(request))
            .unwrap()
            .into_inner()
            .header
            .unwrap()
            .revision
    }

    /// Writes the keys with these numbers.
    fn fill(&self, prefix: &str, numbers: impl Iterator<Item = usize>, value: &str) {
        for numbers in numbers.collect::<Vec<_>>().chunks(128) {
            let put = |number: &usize| {
                let (key, value) = (key(prefix, *number), format!("{value} {number}").into());
                RequestOp {
                    request: Some(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })),
                }
            };
            let request = TxnRequest { success: numbers.iter().map(put).collect(), ..TxnRequest::default() };
            self.runtime.block_on(self.clients.kv.clone().txn(request)).unwrap();
        }
    }

    /// All keys of the cluster. Revision 0 is the current one.
    fn keys(&self, revision: i64) -> Keys {
        let request =
            RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..RangeRequest::default() };
        let mut kv = self.clients.kv.clone().max_decoding_message_size(usize::MAX);
        let found = self.runtime.block_on(kv.range(request)).unwrap().into_inner();
        found.kvs.into_iter().map(|kv| (kv.key, (kv.value, kv.lease))).collect()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::for_test(binary("gravenctl"));
        command.env_reset().args(["--endpoints", &self.server.endpoint()]).args(TIMEOUTS).args(words(line));
        command
    }

    fn begin(&self, line: &str) -> Running {
        Running::begin(&mut self.command(&format!("{line} --yes -w json")))
    }
}

impl Running {
    fn begin(command: &mut Command) -> Running {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut running = Running { child, lines, read: Vec::new() };
        while running.next().expect("a plan")["plan"].is_null() {}
        running
    }

    fn next(&mut self) -> Option<&Value> {
        self.read.push(serde_json::from_str(&self.lines.next()?.unwrap()).unwrap());
        self.read.last()
    }

    /// Kills the process after its first write. Returns the command with which it said to continue.
    fn interrupt(mut self) -> String {
        let command = self.read.last().unwrap()["plan"]["command"].as_str().unwrap().to_owned();
        while self.next().unwrap()["action"] == "conflict" {}
        self.child.kill().unwrap();
        assert_eq!(self.child.wait().unwrap().code(), None, "it has ended by itself");
        command
    }

    /// Returns all lines and the exit code.
    fn finish(mut self) -> (Vec<Value>, i32) {
        while self.next().is_some() {}
        (self.read, self.child.wait().unwrap().code().unwrap())
    }
}

/// An undo does not wait for later deletions, unless the line says so.
fn words(line: &str) -> Vec<&str> {
    let mut words: Vec<_> = line.split(' ').collect();
    if words[0] == "undo" {
        words.insert(1, "--check-for=0s");
    }
    words
}

fn key(prefix: &str, number: usize) -> Bytes {
    format!("{prefix}{number:06}").into()
}

fn keys_with(action: &str, lines: &[Value]) -> Vec<Bytes> {
    let lines = lines.iter().filter(|line| line["action"] == action);
    lines.map(|line| STANDARD.decode(line["key"].as_str().unwrap()).unwrap().into()).collect()
}

/// A command line that `undo` has printed, as a shell runs it.
fn pasted(line: &str) -> Command {
    let mut command = Command::for_test("bash");
    let path = format!("{}:/usr/bin:/bin", binary("gravenctl").parent().unwrap().display());
    command.env_reset().env("PATH", path).args(["--norc", "-c", line]);
    command
}

/// Runs the command in the text of a plan. Returns its stdout and exit code.
fn paste(plan: &str) -> (String, i32) {
    let line = plan.lines().find(|line| line.starts_with("  gravenctl undo")).unwrap();
    let output = pasted(line).stderr(Stdio::inherit()).output().unwrap();
    (String::from_utf8(output.stdout).unwrap(), output.status.code().unwrap())
}
