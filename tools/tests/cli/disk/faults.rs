//! `graven-disk qualify` on a FUSE disk with injected faults: each fault must be detected, named and reflected in the
//! exit code. The detectors have their own unit tests; these cover the path from the log's writes to the verdict. They
//! need root and /dev/fuse, and fail with a clear message otherwise.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use layer::{Layer, Options};
use serde_json::Value;
use tempfile::TempDir;

use super::{disk, entries, repeat_until_plausible, signal};

/// `layer` is declared first, so that it unmounts before the directories are removed.
struct FaultyDisk {
    layer: Layer,
    _backing: TempDir,
    mountpoint: TempDir,
}

impl FaultyDisk {
    fn new(settings: &[(&str, &str)]) -> FaultyDisk {
        let (backing, mountpoint) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let mut options = Options::default();
        // The latency of the real disk must not affect the test.
        options.set("backing-sync", "no").unwrap();
        for (name, value) in settings {
            options.set(name, value).unwrap();
        }
        let layer = Layer::mount(backing.path(), mountpoint.path(), &options).unwrap();
        FaultyDisk { layer, _backing: backing, mountpoint }
    }

    /// Runs `qualify` with these phases for `seconds`. Calls `on_start` when the first phase starts.
    fn qualify(&self, phases: &str, seconds: u32, more: &[&str], on_start: impl Fn(&Child)) -> RunResult {
        let mut command = disk(&["qualify", "--method", "dsync", "--phases", phases, "--duration"]);
        command.arg(format!("{seconds}s")).args(more);
        self.run(command, &format!("{}: ", phases.split(',').next().unwrap()), on_start)
    }

    /// Runs a short `endure`. Calls `on_start` when `step` starts.
    fn endure(&self, flags: &str, step: &str, on_start: impl Fn(&Child)) -> RunResult {
        let mut command =
            disk(&["endure", "--nodes=200", "--write=1G", "--space=4M", "--round=400ms", "--max-time=2s"]);
        command.args(flags.split(' '));
        // Later lines of progress repeat the name of the step.
        let once = std::sync::Once::new();
        self.run(command, step, |child| once.call_once(|| on_start(child)))
    }

    /// Blocks the operations of `freeze` or `freeze-reads` for three seconds.
    fn block(&self, command: &str) {
        self.layer.control(command).unwrap();
        sleep(Duration::from_secs(3));
        self.layer.control("thaw").unwrap();
    }

    /// Calls `on_start` at each line of progress that starts with `first`.
    fn run(&self, mut command: Command, first: &str, on_start: impl Fn(&Child)) -> RunResult {
        let out = TempDir::new().unwrap();
        let json = out.path().join("disk.json");
        command.arg("--json").arg(&json).arg(self.mountpoint.path());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut progress = String::new();
        for line in BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok) {
            if line.starts_with(first) {
                on_start(&child);
            }
            progress += &format!("{line}\n");
        }
        let mut output = String::new();
        child.stdout.take().unwrap().read_to_string(&mut output).unwrap();
        let code = child.wait().unwrap().code();
        assert!(entries(self.mountpoint.path()).is_empty(), "files were left behind");
        let document = fs::read(&json).unwrap_or_else(|error| panic!("{error}: {progress}"));
        RunResult { code, output, document: serde_json::from_slice(&document).unwrap() }
    }
}

struct RunResult {
    code: Option<i32>,
    output: String,
    document: Value,
}

impl RunResult {
    fn finding(&self, kind: &str) -> anyhow::Result<&Value> {
        let findings = self.document["over_time"]["findings"].as_array().unwrap();
        let found = findings.iter().find(|finding| finding["kind"] == kind);
        found.with_context(|| format!("no {kind} among {findings:?}: {}", self.output))
    }
}

/// The detectors discard seconds in which `graven-disk` waited for a CPU, so the measurement runs on a thread with real-time
/// priority, which the FUSE threads and the process inherit. They mostly sleep and do not starve other tests.
fn measure_with_priority(measure: fn() -> anyhow::Result<()>) {
    let thread = std::thread::spawn(move || {
        // Without permission to do so, the test still passes on an idle machine.
        let thread_id = rustix::thread::gettid().as_raw_nonzero().to_string();
        let _ = Command::new("chrt").args(["--rr", "--pid", "1", &thread_id]).output();
        repeat_until_plausible(measure);
    });
    thread.join().unwrap();
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn endure_counts_a_stall_while_it_does_not_write() {
        measure_with_priority(|| {
            let faulty = FaultyDisk::new(&[("latency", "5ms")]);
            for (flags, step, command) in [
                ("--rest=4s", "resting", "freeze"),
                ("--depth=1", "reading without writes", "freeze-reads"),
                ("--depth=1", "reading without writes", "freeze"),
            ] {
                let found = faulty.endure(flags, step, |_| faulty.block(command));
                let is_unfit = found.code == Some(1) && found.output.contains("stalls for up to");
                ensure!(is_unfit, "{command} while {step}: {}", found.output);
            }
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn endure_names_a_long_flush_and_does_not_count_it() {
        measure_with_priority(|| {
            let faulty = FaultyDisk::new(&[("latency", "2ms")]);
            let slow_syncs = |_: &Child| {
                faulty.layer.set("sync-latency", "3s").unwrap();
                sleep(Duration::from_secs(4));
                faulty.layer.set("sync-latency", "0ms").unwrap();
            };
            let found = faulty.endure("--depth=1", "random overwrites", slow_syncs);
            ensure!(found.output.contains("but: the sync after the overwrites took "), "{}", found.output);
            ensure!(found.code != Some(1), "{}", found.output);
            ensure!(found.document["verdict"]["doubts"].to_string().contains("the sync after"));
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn endure_keeps_its_verdict_after_ctrl_c_in_the_reads() {
        measure_with_priority(|| {
            let faulty = FaultyDisk::new(&[("latency", "2ms")]);
            let found = faulty.endure("--depth=1", "reads beside 75", |child| signal(child, "INT"));
            ensure!(found.code == Some(130) && found.document["ending"] == "interrupted", "{}", found.output);
            ensure!(
                found.document["verdict"].is_object() && found.output.contains("GB a day"),
                "{}",
                found.output
            );
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_stall_while_a_large_file_is_written_makes_the_disk_unfit() {
        measure_with_priority(|| {
            let faulty = FaultyDisk::new(&[("sync-latency", "5ms")]);
            let file = faulty.mountpoint.path().join("graven-disk.work/companions/reader");
            let stall = |_: &Child| {
                harness::test_support::wait_until("the large file is created", || file.exists());
                faulty.layer.set("stall", "3s/3010ms").unwrap();
                sleep(Duration::from_secs(2));
                faulty.layer.set("stall", "none").unwrap();
            };
            let found = faulty.qualify("disturbance,verdict", 10, &[], stall);
            ensure!(found.code == Some(1) && found.output.contains("stalls for up to"), "{}", found.output);
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_stall_outside_the_load_makes_the_disk_unfit() {
        measure_with_priority(|| {
            let faulty = FaultyDisk::new(&[("sync-latency", "1ms")]);
            let stall = |_: &Child| {
                faulty.layer.set("stall", "2s/2010ms").unwrap();
                sleep(Duration::from_millis(1800));
                faulty.layer.set("stall", "none").unwrap();
            };
            let check = faulty.run(disk(&["check", "--duration", "4s"]), "measuring ", stall);
            for found in [check, faulty.qualify("recipes,verdict", 10, &[], stall)] {
                let longest_us = found.document["verdict"]["graven"]["longest_us"].as_f64().unwrap();
                ensure!(found.code == Some(1) && (1.5e6..2.5e6).contains(&longest_us), "{}", found.output);
            }
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn each_program_is_judged_by_its_own_writes_over_all_seconds() {
        measure_with_priority(|| {
            for (fault, graven) in [(("sync-latency", "20ms"), "fit"), (("stall", "1500ms/4s"), "unfit")] {
                let found = FaultyDisk::new(&[fault]).qualify("verdict", 10, &["--nodes", "250"], |_| {});
                let verdict = &found.document["verdict"];
                ensure!(
                    verdict["outcome"] == graven && verdict["etcd"]["fitness"] == "unfit",
                    "{}",
                    found.output
                );
            }
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn predicts_a_member_that_has_filled_its_log() {
        measure_with_priority(|| {
            let faulty = FaultyDisk::new(&[("sync-latency", "20ms"), ("parallel-syncs", "no")]);
            let found = faulty.qualify("prediction", 10, &[], |_| {});
            // A sync that waits for one of the filling takes 40 ms.
            ensure!(
                found.document["prediction"]["puts"][0]["sync_us"].as_f64().unwrap() < 24e3,
                "{}",
                found.output
            );
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn finds_the_knee_of_a_slow_disk() {
        measure_with_priority(|| {
            let faulty = FaultyDisk::new(&[("latency", "20ms")]);
            let found = faulty.qualify("log", 10, &[], |_| {});
            ensure!(found.code == Some(0), "{}", found.output);
            let commit = &found.document["commit"];
            let achieved = |point: &Value| point["achieved"].as_f64().unwrap();
            let peak = commit["closed"].as_array().unwrap().iter().map(achieved).fold(0.0, f64::max);
            // A 20 ms sync commits any batch that arrives meanwhile, so the knee is near the closed-loop rate.
            let knee = commit["knee"]["per_second"].as_f64();
            ensure!(knee.is_some_and(|knee| knee > peak / 4.0), "{knee:?} of {peak}: {}", found.output);
            ensure!(found.output.contains("\nKnee: "), "{}", found.output);
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn detects_periodic_stalls() {
        measure_with_priority(|| {
            let faulty = FaultyDisk::new(&[("latency", "1ms"), ("stall", "400ms/2500ms")]);
            let found = faulty.qualify("time,verdict", 21, &["--p99", "10s"], |_| {});
            let stalls = found.finding("periodic-stalls")?;
            let figure = |name: &str| stalls[name].as_f64().unwrap();
            ensure!((2.3..2.7).contains(&figure("period_s")), "{stalls}");
            ensure!((300.0..700.0).contains(&figure("length_ms")), "{stalls}");
            ensure!(found.output.contains("periodic stalls: every 2."), "{}", found.output);
            // No sync exceeds a limit of ten seconds.
            ensure!(found.code == Some(0), "{}", found.output);
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_paused_process_is_not_taken_for_a_slow_disk() {
        measure_with_priority(|| {
            // The log is nearly always busy, so nearly every pause falls into a write.
            let faulty = FaultyDisk::new(&[("latency", "5ms")]);
            let pause = |child: &Child| {
                for _ in 0..8 {
                    sleep(Duration::from_millis(400));
                    signal(child, "STOP");
                    sleep(Duration::from_millis(300));
                    signal(child, "CONT");
                }
            };
            let found = faulty.qualify("time,verdict", 10, &[], pause);
            let time = &found.document["over_time"];
            ensure!(time["pauses"]["longest_ms"].as_f64().unwrap() > 250.0, "{}", time["pauses"]);
            ensure!(time["sync"]["max_us"].as_f64().unwrap() < 250e3, "{}", found.output);
            ensure!(found.output.contains("but: the machine paused this program"), "{}", found.output);
            Ok(())
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn exhausted_burst_credit_makes_the_disk_unfit() {
        measure_with_priority(|| {
            let credit = [("sync-rate", "40/s"), ("sync-peak", "400/s"), ("burst", "60s")];
            let faulty = FaultyDisk::new(&credit);
            // The credit ends at a fixed time. A machine that lacks CPU time would use it up too late for the detector.
            let end_credit = |_: &Child| {
                sleep(Duration::from_secs(9));
                faulty.layer.set("burst", "1ms").unwrap();
            };
            let found = faulty.qualify("time,verdict", 36, &["--p99", "10ms"], end_credit);
            let fall = found.finding("fall")?;
            let figure = |name: &str| fall[name].as_f64().unwrap();
            ensure!((3.0..14.0).contains(&figure("at")), "{fall}");
            ensure!(
                figure("before_us") < 10_000.0 && (15_000.0..60_000.0).contains(&figure("after_us")),
                "{fall}"
            );
            ensure!(found.output.contains("lasting slowdown after"), "{}", found.output);
            ensure!(found.code == Some(1), "{}", found.output);
            Ok(())
        });
    }
}
