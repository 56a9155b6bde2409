//! `graven-compare`, against Graven and against the fake.

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};

use harness::test_support::{TIMEOUT, memory_dir, poll, server_binary};
use serde_json::Value;

use crate::fake::process as fake_process;
use crate::{assert_error, entries, graven_compare, in_parallel, pause, send_ctrl_c, text};

/// A comparison in `dir` whose loads each run for `duration`.
pub(crate) fn compare_for(duration: &str, dir: &Path, a: &str, b: &str, more: &[&str]) -> Command {
    let mut command = graven_compare(&["--a", a, "--b", b, "--warm-up", "0", "--probe", "50ms"]);
    command.args(["--duration", duration, "--dir"]).arg(dir).args(more);
    command
}

pub(crate) fn compare(dir: &Path, a: &str, b: &str, more: &[&str]) -> Command {
    compare_for("200ms", dir, a, b, &[&["--key-space", "100"], more].concat())
}

/// The long election timeout makes the request timeout 35 s, so that no request fails on a busy machine.
pub(crate) fn graven_command() -> String {
    format!(
        "{} --name m --data-dir {{dir}}/data --listen-client-urls http://{{endpoint}} --advertise-client-urls \
         http://127.0.0.1:{{client-port}} --listen-peer-urls http://127.0.0.1:{{peer-port}} \
         --initial-advertise-peer-urls http://127.0.0.1:{{peer-port}} --initial-cluster m=http://127.0.0.1:{{peer-port}} \
         --wal-segment-bytes=4194304 --election-timeout=15000",
        server_binary().display()
    )
}

fn assert_rejected(dir: &Path, a: &str, b: &str, more: &[&str], expected: &str) {
    assert_error(&compare(dir, a, b, more).output().unwrap(), expected);
}

/// Starts a comparison of `a` with a fake, and waits until its first load runs. That load lasts ten minutes.
fn start_long_comparison(dir: &Path, a: &str) -> (Child, Lines<BufReader<ChildStderr>>) {
    let mut command = compare_for("10m", dir, a, &fake_process::command(None), &["--key-space", "100"]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    wait_for(&mut lines, "put, clients: 1");
    (child, lines)
}

#[test]
fn names_the_server_and_the_load_of_a_pause() {
    let (dir, out, fake) = (memory_dir(), memory_dir(), fake_process::command(None));
    let (log, more) =
        (out.path().join("stderr"), ["--rounds", "100", "--loads", "range", "--name-a", "first"]);
    let mut command = compare(dir.path(), &fake, &fake, &more);
    let mut child = command.stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
    let has = |text: &str| fs::read_to_string(&log).unwrap().contains(text).then_some(());
    poll(|| has("range, clients: 1"));
    // A pause between two loads is not reported, so it may take several.
    let found = poll(|| {
        pause(&child);
        has("first, range: the machine paused this program")
    });
    send_ctrl_c(&child);
    child.wait().unwrap();
    assert!(found.is_some(), "{}", fs::read_to_string(&log).unwrap());
}

fn check_load(load: &Value) {
    let number = |what: &str| load[what].as_f64().unwrap_or_else(|| panic!("{what} of {load}"));
    assert!(number("least_per_second") <= number("per_second"), "{load}");
    assert!(number("per_second") <= number("most_per_second"), "{load}");
    assert!(number("p50_us") > 0.0 && number("p50_us") <= number("p99_us"), "{load}");
    assert!(number("ratio") > 0.0 && number("rss_anon_bytes") > 4096.0, "{load}");
    assert!(number("cpu_per_million") >= 0.0 && number("client_cpu_per_million") > 0.0, "{load}");
    assert_eq!(load["failed"], 0, "{load}");
    if load["name"] == "range" {
        assert!(load["written_bytes"].is_null(), "{load}");
    }
}

#[test]
fn reports_the_last_log_lines_of_a_server_that_dies() {
    let dir = memory_dir();
    let dies = fake_process::command(Some(5_000));
    // The server that dies runs first, so the test does not wait for the other.
    let more =
        ["--name-a", "mortal", "--name-b", "other", "--loads", "put", "--rounds", "1", "--clients", "4"];
    let output = compare_for("60s", dir.path(), &dies, &fake_process::command(None), &more).output().unwrap();
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    let last = stderr.lines().last().unwrap();
    let code = format!("exit code {}", fake_process::EXIT_CODE);
    assert!(last.starts_with("graven-compare: mortal: the server exited during a round"), "{stderr}");
    assert!(last.contains(&code) && last.contains(fake_process::LAST_LOG_LINE), "{stderr}");
    assert_eq!(entries(dir.path()), Vec::<String>::new());
}

#[test]
fn after_ctrl_c_no_process_and_no_file_is_left() {
    let dir = memory_dir();
    let out = memory_dir();
    let pid_file = out.path().join("pid");
    let script = format!("echo $$ > {}; {}", pid_file.display(), fake_process::command(None));
    let (mut child, lines) = start_long_comparison(dir.path(), &script);
    let pid: u32 = fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap();
    assert!(Path::new(&format!("/proc/{pid}")).exists(), "the first server is running");
    send_ctrl_c(&child);
    let rest: Vec<_> = lines.map_while(Result::ok).collect();
    assert_eq!(child.wait().unwrap().code(), Some(130), "{rest:?}");
    assert!(rest.last().is_some_and(|line| line.contains("interrupted")), "{rest:?}");
    assert!(!Path::new(&format!("/proc/{pid}")).exists(), "the server has exited");
    assert_eq!(entries(dir.path()), Vec::<String>::new());
}

/// Reads stderr up to the first line that contains `fragment`.
pub(crate) fn wait_for(lines: &mut impl Iterator<Item = std::io::Result<String>>, fragment: &str) {
    let mut last = String::new();
    while !last.contains(fragment) {
        last = lines.next().unwrap_or_else(|| panic!("no {fragment:?} after: {last}")).unwrap();
    }
}

/// Waits until a process has exited, whether or not it was reaped.
pub(crate) fn wait_for_exit(pid: u32) {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    let pid = Pid::from_raw(pid.try_into().unwrap()).unwrap();
    // The process has already been reaped.
    let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { return };
    let timeout = Timespec::try_from(TIMEOUT).unwrap();
    let ended = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&timeout)).unwrap();
    assert_eq!(ended, 1, "the process is still running");
}

#[test]
fn servers_exit_if_compare_is_killed() {
    let dir = memory_dir();
    let out = memory_dir();
    let pid_file = out.path().join("pid");
    // A background process of the same shell must be killed too.
    let script = format!("sleep 1000 & echo $! > {}; {}", pid_file.display(), fake_process::command(None));
    let (mut child, _stderr) = start_long_comparison(dir.path(), &script);
    let pid: u32 = fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    wait_for_exit(pid);
}

#[test]
fn rejects_invalid_input_with_one_line() {
    let dir = memory_dir();
    let (path, good) = (dir.path(), "true {dir} {endpoint}");
    assert_rejected(path, "true {endpoint}", good, &[], "--a: has no {dir}");
    assert_rejected(path, good, "true {dir}", &[], "--b: has neither {client-port} nor {endpoint}");
    assert_rejected(path, good, "true {dir} {endpoint} {port}", &[], "{port} is not a placeholder");
    assert_rejected(path, good, "etcd --unsafe-no-fsync {dir} {endpoint}", &[], "a power cut");
    assert_rejected(path, good, good, &["--clients", "4,4"], "--clients has 4 twice");
    let [direct, indirect] =
        [path.to_owned(), path.join("..").join(path.file_name().unwrap())].map(|dir| dir.join("x"));
    let same = ["--json", indirect.to_str().unwrap(), "--html", direct.to_str().unwrap()];
    assert_rejected(path, good, good, &same, "--json and --html both name");
    let large = ["--key-space", "100000000", "--value-size", "1000000"];
    assert_error(&compare_for("5s", path, good, good, &large).output().unwrap(), " has too little space: ");
    assert_rejected(path, good, good, &["--json", "/nonexistent/x.json"], "give a file that can be written");
    assert_rejected(&path.join("absent"), good, good, &[], "give a directory that exists");
    let file = path.join("file");
    fs::write(&file, "content").unwrap();
    assert_rejected(&file, good, good, &[], "is not a directory");
    assert_rejected(
        path,
        good,
        good,
        &[],
        "--a: does not start: it exited with exit code 0; it logged nothing",
    );
    let absent = "/nonexistent/etcd {dir} {endpoint}";
    assert_rejected(path, absent, good, &[], "exit code 127; it logged: ");

    // The peer port is already in use.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let clash = graven_command().replace("{peer-port}", &port);
    assert_rejected(path, &clash, good, &[], "--a: does not start: it exited with exit code 1");

    let foreign = path.join("graven-bench.work");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("precious"), "content").unwrap();
    assert_rejected(path, good, good, &[], "was not created by graven-bench");
    assert_eq!(entries(&foreign), ["precious"]);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn detects_a_server_that_does_not_sync() {
        let dir = tempfile::tempdir().unwrap();
        let out = memory_dir();
        let (json, html) = (out.path().join("compare.json"), out.path().join("compare.html"));
        let more = ["--name-a", "honest", "--name-b", "liar", "--rounds", "2", "--loads", "put,range,mixed"];
        let mut command = compare(dir.path(), &graven_command(), &fake_process::command(None), &more);
        command.args(["--clients", "1,4", "--json"]).arg(&json).arg("--html").arg(&html);
        let output = command.output().unwrap();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        assert_eq!(entries(dir.path()), Vec::<String>::new(), "{stderr}");
        let document: Value = serde_json::from_slice(&fs::read(&json).expect(&stderr)).unwrap();
        assert_eq!(
            (&document["format"], &document["version"], &document["kind"]),
            (&"graven-bench".into(), &1.into(), &"compare".into())
        );

        // Other processes may use the same device, so each verdict is required only where the recorded counters allow no other.
        let servers = document["servers"].as_array().unwrap();
        let verdict = |at: usize| servers[at]["durability"]["verdict"].as_str().unwrap();
        let turns = document["turns"].as_array().unwrap();
        assert_ne!(verdict(0), "does-not-sync", "{stdout}");
        if is_quiet(turns, "honest", "rest") && min_flushes_per_put(turns, "honest") >= 0.9 {
            assert_eq!(verdict(0), "syncs", "{stdout}");
        }
        if is_quiet(turns, "liar", "during") {
            assert_ne!(verdict(1), "syncs", "{stdout}");
            if is_quiet(turns, "liar", "rest") && verdict(0) == "syncs" {
                assert_eq!(verdict(1), "does-not-sync", "{stdout}");
            }
        }
        let is_caught = verdict(1) == "does-not-sync";
        assert_eq!(output.status.code(), Some(i32::from(is_caught)), "{stdout}{stderr}");
        let is_doubted = (verdict(0), verdict(1)) != ("syncs", "syncs");
        assert_eq!(document["complaint"].is_string(), is_doubted, "{stdout}");
        assert!(!is_doubted || stdout.contains("CAUTION: "), "{stdout}");
        assert_eq!(is_caught, stderr.contains("acknowledges puts before they are durable"), "{stderr}");

        assert!(stdout.contains(concat!("| Graven ", env!("CARGO_PKG_VERSION"))), "{stdout}");
        for (server, name) in servers.iter().zip(["honest", "liar"]) {
            assert_eq!(server["name"], name);
            assert!(server["version"].as_str().unwrap().starts_with("3."), "{server}");
            let loads = server["loads"].as_array().unwrap();
            let named: Vec<_> = loads
                .iter()
                .map(|load| (load["name"].as_str().unwrap(), load["clients"].as_u64().unwrap()))
                .collect();
            let wanted = ["put", "range", "mixed"].map(|name| [(name, 1), (name, 4)]).concat();
            assert_eq!(named, wanted);
            for load in loads {
                check_load(load);
            }
        }
        check_turns(turns);
        for name in ["put, 1 client", "range, 4 clients", "mixed, 4 clients"] {
            assert!(stdout.contains(&format!("| {name} ")), "{name} in {stdout}");
        }
        let page = fs::read_to_string(&html).unwrap();
        assert!(page.contains("<svg") && !page.contains("src=\"http") && !page.contains("<script"));
    }

    fn parity_samples<'a>(turns: &'a [Value], server: &'a str) -> impl Iterator<Item = &'a Value> {
        let own = turns.iter().filter(move |turn| turn["server"] == server);
        own.flat_map(|turn| turn["parity"].as_array().unwrap())
    }

    /// Whether the device was nearly idle in these windows of the server's parity check. False if there is no device.
    fn is_quiet(turns: &[Value], server: &str, window: &str) -> bool {
        parity_samples(turns, server).all(|sample| {
            let max_operations = sample["puts"].as_f64().unwrap() * 0.05;
            ["writes", "flushes"]
                .iter()
                .all(|what| sample[window][what].as_f64().is_some_and(|count| count < max_operations))
        })
    }

    /// The device flushes per put in the server's worst sample.
    fn min_flushes_per_put(turns: &[Value], server: &str) -> f64 {
        let each = parity_samples(turns, server).map(|sample| {
            sample["during"]["flushes"].as_f64().unwrap() / sample["puts"].as_f64().unwrap().max(1.0)
        });
        each.fold(f64::MAX, f64::min)
    }

    /// Checks that the order alternates between rounds, and that each dropped turn was repeated.
    fn check_turns(turns: &[Value]) {
        let kept: Vec<_> = turns.iter().filter(|turn| turn["dropped"] == false).collect();
        let order: Vec<_> = kept
            .iter()
            .map(|turn| (turn["round"].as_u64().unwrap(), turn["server"].as_str().unwrap()))
            .collect();
        assert_eq!(order, [(1, "honest"), (1, "liar"), (2, "liar"), (2, "honest")]);
        assert!(turns.iter().all(|turn| turn["dropped"] == false || turn["moved"] == true));
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn lists_and_watches_generated_pods() {
        let (dir, graven) = (memory_dir(), graven_command());
        // The list has two pages.
        let more = "--rounds 1 --retries 0 --loads list,watch --clients 2 --value-size pods --key-space 510";
        let more: Vec<&str> = more.split(' ').collect();
        let (document, _) = crate::measured(compare_for("200ms", dir.path(), &graven, &graven, &more), 0);
        let samples = document["turns"][0]["samples"].as_array().unwrap();
        assert_eq!(samples.iter().map(|sample| &sample["name"]).collect::<Vec<_>>(), ["list", "watch"]);
        assert!(samples.iter().all(|sample| sample["requests"].as_u64().unwrap() > 0), "{samples:?}");
    }

    /// Compares a server that uses mutual TLS with the same server without TLS.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn uses_tls_for_a_command_with_https() {
        let dir = memory_dir();
        let out = memory_dir();
        let json = out.path().join("compare.json");
        let plain = graven_command();
        let secure = plain
            .replace("http://{endpoint}", "https://{endpoint}")
            .replace("http://127.0.0.1:{client-port}", "https://127.0.0.1:{client-port}");
        let files = "--cert-file {cert} --key-file {key} --trusted-ca-file {cacert} --client-cert-auth";
        let more = ["--rounds", "1", "--loads", "put", "--clients", "2", "--retries", "0"];
        let mut command = compare(dir.path(), &format!("{secure} {files}"), &plain, &more);
        command.args(["--name-a", "tls", "--name-b", "plain"]);
        let output = command.arg("--json").arg(&json).output().unwrap();
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{}{stderr}", text(&output.stdout));
        let document: Value = serde_json::from_slice(&fs::read(&json).unwrap()).unwrap();
        let loads = |at: usize| document["servers"][at]["loads"].as_array().unwrap();
        assert_eq!((loads(0).len(), loads(1).len()), (1, 1));
        (0..2).for_each(|at| check_load(&loads(at)[0]));
        assert_eq!(entries(dir.path()), Vec::<String>::new(), "the certificates are gone too");
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_sustained_load_starts_empty_and_runs_alone() {
        let (dir, graven) = (memory_dir(), graven_command());
        let more = "--rounds 1 --retries 0 --loads sustained --clients 4 --compact-every 20ms";
        let more: Vec<&str> = more.split(' ').collect();
        let (document, output) =
            crate::measured(compare_for("200ms", dir.path(), &graven, &graven, &more), 0);
        assert_eq!(document["settings"]["key_space"], 5_000_000);
        assert!(document["servers"][0]["loads"][0]["compactions"].is_number(), "{document}");
        let shown = text(&output.stdout);
        assert!(shown.contains("compactions") && !shown.contains("worst 10 s"), "{shown}");
        assert!(shown.contains("| limit") && shown.contains(" to 1 in the log"), "{shown}");
        assert_rejected(dir.path(), &graven, &graven, &["--loads", "sustained,put"], "needs an empty store");
    }

    /// The first round is complete when the second begins. Its results must survive an early exit.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn reports_finished_turns_after_an_early_exit() {
        in_parallel([(130, "interrupted"), (2, "lost")], |(code, ending)| {
            let dir = memory_dir();
            let out = memory_dir();
            let (json, flag) = (out.path().join("compare.json"), out.path().join("no-more"));
            let command = fake_process::command(None);
            let failing = format!("test ! -e {} || exit 9; {command}", flag.display());
            let mut child = compare(dir.path(), &command, &failing, &["--rounds", "100", "--loads", "put"])
                .args(["--name-a", "one", "--name-b", "mortal", "--clients", "2", "--retries", "0", "--json"])
                .arg(&json)
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap();
            let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
            wait_for(&mut lines, "round 2 of 100");
            if code == 130 {
                send_ctrl_c(&child);
            } else {
                fs::write(&flag, "").unwrap();
            }
            let rest: Vec<_> = lines.map_while(Result::ok).collect();
            let output = child.wait_with_output().unwrap();
            assert_eq!(output.status.code(), Some(code), "{rest:?}");
            let document: Value = serde_json::from_slice(&fs::read(&json).unwrap()).unwrap();
            match ending {
                "lost" => {
                    let why = document["ending"][ending].as_str().unwrap();
                    assert!(why.contains("--b: does not start: it exited with exit code 9"), "{why}");
                    assert!(rest.last().unwrap().contains(why), "{rest:?}");
                }
                _ => assert_eq!(document["ending"], ending),
            }
            assert!(document["turns"].as_array().unwrap().len() >= 2);
            let stdout = text(&output.stdout);
            assert!(stdout.contains("CAUTION: the comparison ended early, after "), "{stdout}");
            assert!(stdout.contains("| put, 2 clients "), "{stdout}");
            assert_eq!(entries(dir.path()), Vec::<String>::new());
        });
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn confines_a_single_server_to_a_number_of_cores() {
        let dir = memory_dir();
        let server = format!("test $(nproc) = 1 && {}", graven_command());
        let more = "--cores 1 --name-a one --rounds 1 --retries 0 --loads put --clients 16 --key-space 100";
        let mut command = graven_compare(&["--a", &server, "--warm-up", "0", "--probe", "50ms"]);
        command.args(more.split(' ')).args(["--duration", "200ms", "--dir"]).arg(dir.path());
        let (document, _) = crate::measured(command, 0);
        assert_eq!(document["servers"][0]["cores"], 1);
        check_load(&document["servers"][0]["loads"][0]);
    }
}
