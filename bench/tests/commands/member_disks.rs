//! `graven-compare` with a disk for each member, and in an open loop. The simulated disks need root and /dev/fuse.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use harness::test_support::{binary, memory_dir, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::cluster::graven_member;
use crate::compare::{compare, compare_for, wait_for};
use crate::fake::process as fake_process;
use crate::{assert_error, command, entries, graven_compare, in_parallel, send_ctrl_c, text};

fn on_layers(mut command: Command, sync_latency: &str) -> Command {
    command.args(["--sync-latency", sync_latency, "--layer"]).arg(binary("graven-layer"));
    command
}

fn mounts(dir: &Path) -> usize {
    let below = format!("{}/", dir.canonicalize().unwrap().display());
    fs::read_to_string("/proc/self/mounts").unwrap().lines().filter(|line| line.contains(&below)).count()
}

#[test]
fn unmounts_however_the_comparison_ends() {
    in_parallel(["Ctrl-C", "killed", "layer killed"], |ending| {
        let dir = memory_dir();
        let fake = fake_process::command(None);
        let mut run = on_layers(compare_for("10m", dir.path(), &fake, &fake, &["--key-space", "100"]), "1ms");
        let mut child = run.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        wait_for(&mut lines, "put, clients: 1");
        assert_eq!(mounts(dir.path()), 1);
        if ending == "killed" {
            child.kill().unwrap();
            child.wait().unwrap();
            return wait_until("the layer has unmounted", || mounts(dir.path()) == 0);
        }
        if ending == "layer killed" {
            kill_process(layer_of(child.id()), Signal::KILL).unwrap();
        }
        send_ctrl_c(&child);
        // The comparison may notice a dead layer before it notices Ctrl-C.
        let code = child.wait().unwrap().code();
        assert!(code == Some(130) || ending == "layer killed" && code == Some(1), "{ending}: {code:?}");
        assert_eq!((mounts(dir.path()), entries(dir.path()).len()), (0, 0), "{ending}");
    });
}

/// The child of `parent` that runs the layer.
fn layer_of(parent: u32) -> Pid {
    let is_layer = |pid: &String| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.starts_with("Name:\tgraven-layer\n") && status.contains(&format!("\nPPid:\t{parent}\n"))
    };
    Pid::from_raw(entries(Path::new("/proc")).into_iter().find(is_layer).unwrap().parse().unwrap()).unwrap()
}

#[test]
fn rejects_flags_that_do_not_fit_the_members() {
    let dir = memory_dir();
    let line = "true {flags}";
    for (flags, expected) in [
        ("--members 3 --sync-latency 1ms,2ms", "--sync-latency has 2 values and --members is 3"),
        ("--sync-latency 5", "give a number and a unit"),
        ("--members 3 --member-dirs a,b", "--member-dirs has 2 entries and --members is 3"),
        ("--members 2 --member-dirs .,./", "is given twice"),
        ("--member-dirs absent", "--member-dirs absent: "),
        ("--member-dirs . --sync-latency 1ms", "cannot be used with"),
        ("--members 3 --leader 4", "--leader 4: there is no such member"),
        ("--members 3 --clients-at 1,4", "--clients-at 1,4: there is no such member"),
        ("--clients-at followers", "--clients-at followers: there is no such member"),
        ("--members 3 --loads mixed-slow-leader", "needs a cluster on simulated disks"),
        ("--sync-latency 1ms --loads mixed-slow-follower", "needs a cluster on simulated disks"),
        ("--rate 100 --clients 4", "cannot be used with"),
        ("--sync-latency 1ms --layer /nonexistent/layer", "--layer /nonexistent/layer: cannot be started"),
        ("--sync-latency 1ms --layer false", "--layer false: exited before it mounted"),
    ] {
        let mut run = graven_compare(&["--a", line, "--b", line]);
        assert_error(&run.args(flags.split(' ')).current_dir(dir.path()).output().unwrap(), expected);
        assert_eq!(entries(dir.path()).len(), 0, "{flags}");
    }
    let output = on_layers(compare(dir.path(), line, line, &["--members", "3"]), "1ms").output().unwrap();
    assert_error(&output, "--a: does not start");
    assert_eq!((mounts(dir.path()), entries(dir.path()).len()), (0, 0));
}

mod timed {
    use super::*;

    fn number(value: &Value) -> f64 {
        value.as_f64().unwrap_or_else(|| panic!("{value} is not a number"))
    }

    /// A busy machine can only lengthen a sync or a put, so all bounds on times are lower bounds.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn reports_reads_and_puts_on_simulated_disks() {
        let dir = memory_dir();
        let out = memory_dir();
        let (file, page) = (out.path().join("compare.json"), out.path().join("compare.html"));
        let flags = "--members 3 --rounds 1 --retries 0 --key-space 100 --rate 200 --clients-at all --leader 2 \
                     --slow-sync-latency 40ms --loads range,mixed,mixed-slow-follower,mixed-slow-leader";
        // The members of the second server note the settings of their disks as they start.
        let noting = format!("cp {{dir}}/../.layer {}/{{name}}; {}", out.path().display(), graven_member());
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let mut run =
            on_layers(compare_for("300ms", dir.path(), &graven_member(), &noting, &flags), "4ms,5ms,6ms");
        let output = run.arg("--json").arg(&file).arg("--html").arg(&page).output().unwrap();
        let stdout = text(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "{stdout}{}", text(&output.stderr));
        assert_eq!((mounts(dir.path()), entries(dir.path()).len()), (0, 0));

        let document = crate::json(&file);
        for (at, ms) in [4, 5, 6].into_iter().enumerate() {
            let settings = fs::read_to_string(out.path().join(format!("m{}", at + 1))).unwrap();
            assert!(settings.contains(&format!("\nsync-latency {ms}ms\n")), "{settings}");
            assert!(number(&document["member_sync_us"][at]) >= f64::from(ms) * 990.0, "{stdout}");
        }
        assert!(number(&document["slow_sync_us"]) >= 39_000.0, "{stdout}");

        let turn = &document["turns"][1];
        let placements: Vec<Value> = (0..4)
            .map(|at| &turn["samples"][at]["placement"])
            .map(|one| json!([one["leader"], one["slow_member"], one["clients_at"]]))
            .collect();
        let expected = json!([[2, null, [1, 2, 3]], [2, null, [1, 2, 3]], [2, 3, [1, 2]], [2, 2, [1, 3]]]);
        assert_eq!(json!(placements), expected);

        let sync_us = number(&turn["before"]["p50_us"]).midpoint(number(&turn["after"]["p50_us"]));
        let loads = &document["servers"][1]["loads"];
        assert_eq!(loads[0]["kinds"].as_array().unwrap().len(), 1);
        for load in &loads.as_array().unwrap()[1..] {
            let (read, put) = (&load["kinds"][0], &load["kinds"][1]);
            assert_eq!(json!([read["name"], put["name"], load["rate"]]), json!(["range", "put", 200.0]));
            assert!(number(&put["p50_us"]) >= 4_900.0 && number(&load["context_switches"]) > 0.0, "{stdout}");
            assert!(
                (number(&put["p99_syncs"]) * sync_us / number(&put["p99_us"]) - 1.0).abs() < 1e-6,
                "{put}"
            );
        }

        let page = fs::read_to_string(page).unwrap();
        for fragment in
            ["mixed-slow-leader, 200/s", "p99 syncs", "context switches per request", "one sync is "]
        {
            assert!(stdout.contains(fragment) && page.contains(fragment), "{fragment} in {stdout}");
        }
        assert_eq!(text(&command(&["report"]).arg(&file).output().unwrap().stdout), stdout);
    }

    /// With two members, every put needs the slow one.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_member_is_slow_during_its_load() {
        let dir = memory_dir();
        let out = memory_dir();
        let file = out.path().join("compare.json");
        let flags = "--members 2 --rounds 1 --retries 0 --clients 32 --loads mixed-slow-follower --json";
        let flags: Vec<&str> = flags.split(' ').chain(file.to_str()).collect();
        let output =
            on_layers(compare(dir.path(), &graven_member(), &graven_member(), &flags), "0").output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
        let put = &crate::json(&file)["servers"][0]["loads"][0]["kinds"][1];
        assert!(number(&put["p50_us"]) >= 99_000.0, "{put}");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn detects_a_server_that_does_not_sync_its_simulated_disk() {
        let dir = memory_dir();
        let fake = fake_process::command(None);
        let flags =
            ["--rounds", "1", "--retries", "0", "--loads", "put", "--clients", "1", "--name-b", "liar"];
        let output = on_layers(compare(dir.path(), &graven_member(), &fake, &flags), "1ms").output().unwrap();
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains("graven-compare: liar: acknowledges puts before they are durable"),
            "{stderr}"
        );
        assert_eq!((output.status.code(), mounts(dir.path())), (Some(1), 0));
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn each_member_uses_its_own_directory() {
        let dirs = [(); 3].map(|()| memory_dir());
        let out = memory_dir();
        let paths = dirs.each_ref().map(|dir| dir.path().canonicalize().unwrap().display().to_string());
        let line = format!("echo {{dir}} > {}/{{name}}; {}", out.path().display(), graven_member());
        let flags = "--members 3 --rounds 1 --retries 0 --loads put --clients 2 --clients-at 1,3 --key-space 100 \
                     --warm-up 0 --duration 200ms --probe 50ms";
        let mut run = graven_compare(&["--a", &line, "--b", &line, "--member-dirs", &paths.join(",")]);
        let output = run.args(flags.split_whitespace()).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
        assert!(text(&output.stdout).contains("on the members' disks"), "{}", text(&output.stdout));
        for (at, path) in paths.iter().enumerate() {
            let used = fs::read_to_string(out.path().join(format!("m{}", at + 1))).unwrap();
            assert!(used.starts_with(&format!("{path}/")) && entries(Path::new(path)).is_empty(), "{used}");
        }
    }
}
