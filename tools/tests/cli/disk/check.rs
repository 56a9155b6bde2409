//! `graven-disk check`, on a directory in memory and on the output of the installed fio. No test asserts a speed.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use harness::test_support::memory_dir;
use serde_json::Value;

use super::{assert_rejected, disk, entries, signal};

fn run(dir: &Path, line: &str) -> Output {
    disk(&[]).args(line.split(' ')).current_dir(dir).output().unwrap()
}

#[test]
fn judges_both_programs_and_saves_a_report() {
    let dir = memory_dir();
    let output = run(
        dir.path(),
        "check . --allow-tmpfs --duration 1s --nodes 2000 --for etcd --json a.json --html a.html",
    );
    assert_eq!(entries(dir.path()), ["a.html", "a.json"], "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    for part in [
        "2,000 nodes: 621 writes a second",
        "\nGraven: ",
        "\netcd: ",
        "cannot see",
        "remedy: give a directory on a disk",
    ] {
        assert!(text.contains(part) && text.lines().count() <= 13, "{part} in {text}");
    }
    assert!(String::from_utf8_lossy(&output.stderr).contains("writing as Graven and etcd do"));
    let report: Value = serde_json::from_slice(&fs::read(dir.path().join("a.json")).unwrap()).unwrap();
    let fitness = ["fit", "unfit", "could-not-tell"][output.status.code().unwrap() as usize];
    assert_eq!(report["verdict"]["etcd"]["fitness"], fitness);
    assert!(fs::read_to_string(dir.path().join("a.html")).unwrap().contains("Latency over time"));
    assert_eq!(run(dir.path(), "report a.json").stdout, output.stdout);
    assert!(
        String::from_utf8_lossy(&run(dir.path(), "compare a.json a.json").stdout)
            .contains("p99 of a write, etcd")
    );
}

#[test]
fn ctrl_c_leaves_nothing_and_the_next_run_cleans_up_after_a_kill() {
    let dir = memory_dir();
    for (name, code, left) in [("KILL", None, 1), ("INT", Some(130), 0)] {
        let mut child =
            disk(&["check", "--allow-tmpfs"]).arg(dir.path()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("writing as Graven")));
        assert_rejected(&run(dir.path(), "check . --allow-tmpfs"), "is in use by another graven-disk");
        signal(&child, name);
        assert_eq!((child.wait().unwrap().code(), entries(dir.path()).len()), (code, left));
    }
}

#[test]
fn rejects_what_cannot_be_judged() {
    let dir = memory_dir();
    for (line, expected) in [
        ("check", "<DIR>"),
        ("check missing", "give an existing directory"),
        ("check . --nodes 0", "--nodes"),
        ("check . --nodes 1,000", "with digits only"),
        ("check --from file:///metrics", "--from takes a file, not a URL"),
        ("check . --find-nodes --nodes 49", "give 50 or more"),
        ("check --from - --find-nodes", "cannot be used with"),
        ("check . --for consul", "graven, etcd"),
        ("check . --duration 2h", "between 1s and 1h"),
        ("check . --from -", "cannot be used with"),
        ("check --from - --nodes 5", "cannot be used with"),
        ("check --from .", ". cannot be read"),
        ("check --from -", "standard input is empty"),
        ("check --from /dev/zero", "is larger than 64 MiB"),
        ("qualify . --phases time --p99 1ms", "--p99 cannot be judged: --phases must include time,verdict"),
        ("qualify . --phases verdict --p999 1ms", "--p999 cannot be judged"),
        ("qualify . --phases time,verdict --puts 1", "--puts cannot be judged"),
        ("qualify . --phases log --nodes 5", "--nodes cannot be judged"),
        ("qualify . --phases log --for etcd", "--for cannot be judged"),
    ] {
        assert_rejected(&run(dir.path(), line), expected);
    }
    assert_eq!(entries(dir.path()), [""; 0]);
}

#[test]
fn the_exit_code_is_for_graven_unless_etcd_is_named() {
    let dir = memory_dir();
    let sample = &dir.path().join("fio.txt");
    std::fs::write(sample, "sync percentiles (msec): 50.00th=[16], 99.00th=[20]").unwrap();
    let code = |more: &[&str]| {
        disk(&["check", "--from", "-"])
            .args(more)
            .stdin(File::open(sample).unwrap())
            .output()
            .unwrap()
            .status
            .code()
    };
    assert_eq!([code(&[]), code(&["--for", "etcd"])], [Some(0), Some(1)]);
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn reads_the_output_of_the_installed_fio() {
        let dir = memory_dir();
        let judge = |format: &str, options: &str| {
            let job = format!(
                "--output=out --output-format={format} --name=a --rw=write --bs=4k --size=800k {options}"
            );
            assert!(
                Command::new("fio").args(job.split(' ')).current_dir(dir.path()).status().unwrap().success()
            );
            run(dir.path(), "check --from out")
        };
        for format in ["normal", "json", "json+,normal"] {
            assert!(
                judge(format, "--fdatasync=1 --iodepth=2").stdout.starts_with(b"From fio, 1 job: 199 syncs")
            );
            assert!(
                judge(format, "--fsync=1 --numjobs=2").stdout.starts_with(b"From fio, 2 jobs: 398 syncs")
            );
            assert_rejected(&judge(format, "--iodepth=1"), "has no latencies of syncs");
            assert_rejected(&judge(format, "--fdatasync=32"), "more than 64 KiB of writes for each sync");
        }
        assert!(judge("json", "--sync=dsync").stdout.starts_with(b"From fio, 1 job: 200 syncs"));
    }
}
