//! `graven-disk endure`. `bench/scripts/disk/endure` holds its figures to simulated credits and to real members.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use harness::test_support::{memory_dir, wait_until};
use serde_json::Value;

use super::bad_input::in_namespace;
use super::{assert_rejected, disk, entries, signal};

const SHORT: &str = "--allow-tmpfs --nodes 100 --round 100ms";

fn endure(dir: &Path, flags: &str) -> Command {
    let mut command = disk(&["endure"]);
    command.arg(dir).args(SHORT.split(' ')).args(flags.split(' '));
    command
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// A run that has begun to write, and that does not end by itself.
fn started(dir: &Path, flags: &str) -> Child {
    let mut command = endure(dir, &format!("--write 48MiB --rest 1h {flags}"));
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("a test file exists", || dir.join("graven-disk.work/Bytes-0").exists());
    child
}

#[test]
fn rejects_bad_requests_and_writes_nothing() {
    let dir = memory_dir();
    for (flags, expected) in [
        ("--tbw 600", "--write"),
        ("--write 200", "such as 200GiB"),
        ("--write -1GiB", "such as 200GiB"),
        ("--write NaNGiB", "such as 200GiB"),
        ("--write 8MiB", "too little for a verdict"),
        ("--write 1000TiB", "has too little space"),
        ("--write 1GiB --space 1MiB", "from 4MiB"),
        ("--write 1GiB --tbw 0", "such as 600"),
        ("--write 1GiB --max-time 400ms", "longer --max-time"),
        ("--fill 0", "--fill"),
        ("--fill 91", "--fill"),
        ("--fill -5", "--fill"),
        ("--fill NaN", "--fill"),
        ("--write 1G --depth 0", "--depth"),
        ("--write 1G --depth 257", "--depth"),
        ("--write 1G --block-size 0", "--block-size"),
        ("--write 1G --block-size 6k", "--block-size"),
        ("--write 1G --block-size 16M", "--block-size times --depth"),
        ("--write 1G --block-size 8M --space 4M", "--space is too small"),
        ("--write 1G --depth 4 --only syncs", "leave out --only"),
        ("--write 8M --fill 1 --space 4M", "--fill and --space"),
        ("--write 1GiB --json /missing/report.json", "cannot be written"),
    ] {
        assert_rejected(&endure(dir.path(), flags).output().unwrap(), expected);
        assert_eq!(entries(dir.path()), [""; 0]);
    }
}

#[test]
fn a_saved_report_shows_the_fall_and_the_recovery() {
    let saved = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reports/endure-2.json");
    let output = disk(&["report", saved]).output().unwrap();
    for expected in
        ["The rate fell after ", "Steady state: ", "a rest of 15 s restored ", "; all would take "]
    {
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}

#[test]
fn a_tenth_of_the_file_system_stays_free() {
    let script =
        format!(r#"mount -t tmpfs -o size=1000m none "$1"; exec "$2" endure "$1" {SHORT} --write 880MiB"#);
    assert_rejected(&in_namespace(&script), "100 MiB stay free for others");
}

#[test]
fn a_fill_that_is_too_small_is_explained_in_bytes() {
    let script = format!(r#"mount -t tmpfs -o size=200m none "$1"; exec "$2" endure "$1" {SHORT} --fill 1"#);
    assert_rejected(&in_namespace(&script), "reaches that level after 1.99 MiB, and they need 4 MiB");
}

#[test]
fn stops_when_others_need_the_space() {
    // The other file is created while the program is stopped, and leaves less than a tenth.
    let script = r#"mount -t tmpfs -o size=200m none "$1"
        "$2" endure "$1" --allow-tmpfs --nodes 100 --write 1TiB --space 4MiB & pid=$!
        until [ -s "$1/graven-disk.work/Bytes-3" ]; do kill -0 $pid; sleep 0.01; done
        kill -STOP $pid; fallocate -l 180MiB "$1/other"; kill -CONT $pid
        wait $pid || echo "code $?"; ls -A "$1""#;
    let output = in_namespace(script);
    assert!(String::from_utf8_lossy(&output.stderr).contains("to leave room for others"), "{output:?}");
    assert!(output.stdout.ends_with(b"code 2\nother\n"), "{output:?}");
}

#[test]
fn a_run_under_nohup_survives_a_logout() {
    let output = in_namespace(&format!(
        r#"mount -t tmpfs -o size=200m none "$1"
        nohup "$2" endure "$1" {SHORT} --write 48MiB --rest 1h & pid=$!
        until [ -e "$1/graven-disk.work/Bytes-0" ]; do kill -0 $pid; sleep 0.01; done
        echo $((0x$(sed -n 's/SigIgn:.//p' /proc/$pid/status) & 1)); kill -KILL $pid; wait $pid || true"#
    ));
    assert_eq!(output.stdout, b"1\n", "SIGHUP is still ignored: {output:?}");
}

#[test]
fn ctrl_c_leaves_only_the_report() {
    let dir = memory_dir();
    let json = dir.path().join("report.json");
    let mut child = started(dir.path(), &format!("--json {}", json.display()));
    signal(&child, "INT");
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(entries(dir.path()), ["report.json"]);
    assert_eq!(read_json(&json)["ending"], "interrupted");
    assert!(disk(&["report"]).arg(&json).output().unwrap().status.success());
}

#[test]
fn the_run_after_a_kill_removes_its_files_and_reports() {
    let (dir, out) = (memory_dir(), memory_dir());
    fs::write(dir.path().join("other"), "kept").unwrap();
    let mut killed = started(dir.path(), "--space 4MiB");
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert_eq!(entries(dir.path()), ["graven-disk.work", "other"]);

    let mut command = endure(dir.path(), "--write 48MiB --rest 1ms --tbw 0.73PB --json r.json --html r.html");
    let output = command.current_dir(out.path()).output().unwrap();
    assert_eq!(entries(dir.path()), ["other"]);
    let text = String::from_utf8_lossy(&output.stdout);
    for expected in ["writes of 1 MiB", "writes of 4 KiB", "\nGraven: ", "\netcd: ", "GB a day"] {
        assert!(text.contains(expected), "{expected} in {output:?}");
    }
    assert!(!text.contains("graven-disk endure)"), "{text}");
    assert_eq!(disk(&["report"]).arg(out.path().join("r.json")).output().unwrap().stdout, output.stdout);
    assert!(fs::read_to_string(out.path().join("r.html")).unwrap().contains("MiB written"));
}

#[test]
fn the_fill_after_a_kill_reaches_its_level_within_the_budget() {
    let out = memory_dir();
    let script = format!(
        r#"mount -t tmpfs -o size=200m none "$1"; fallocate -l 10MiB "$1/other"; cd {}
        "$2" endure "$1" {SHORT} --fill 15 --only syncs --rest 1h 2>killed & pid=$!
        until grep -qs resting killed; do kill -0 $pid; sleep 0.01; done
        kill -KILL $pid; wait $pid || true; cat "$1"/graven-disk.work/Fill-* >data
        sh -c '"$@" >text; sed -n "s/wchar: //p" /proc/$$/io >written' sh \
            "$2" endure "$1" {SHORT} --fill 10 --write 80M --block-size 12k --depth 3 --json r.json
        ls -A "$1""#,
        out.path().display()
    );
    let output = in_namespace(&script);
    assert_eq!(output.stdout, b"other\n", "{output:?}");
    let text = |name| fs::read_to_string(out.path().join(name)).unwrap();
    assert!(text("written").trim().parse::<u64>().unwrap() <= 80 << 20);
    for expected in
        ["was then 10 % full", "of 12 KiB, 3 at a time", "may begin only after", "a larger --write."]
    {
        assert!(text("text").contains(expected), "{expected} in {}", text("text"));
    }
    assert!(!text("text").contains("--max-time"));
    let found = &read_json(&out.path().join("r.json"))["endurance"];
    assert_eq!(found["loads"][0]["latencies"]["count"], 9);
    // A tmpfs accepts direct I/O since Linux 6.6.
    let steps = if found["loads"][1]["direct"] == true { 5 } else { 0 };
    assert_eq!(found["reads"].as_array().unwrap().len(), steps);

    let data = fs::read(out.path().join("data")).unwrap();
    let distinct: BTreeSet<_> = data.chunks(4096).collect();
    assert_eq!(distinct.len() * 4096, 19 << 20);
}

#[test]
fn a_fill_is_removed_after_ctrl_c_and_on_a_full_disk() {
    let fill_the_disk = r#"kill -STOP $pid; cat /dev/zero >>"$1/other" || true; kill -CONT $pid"#;
    for (event, code) in [("kill -INT $pid", 130), (fill_the_disk, 2)] {
        let output = in_namespace(&format!(
            r#"mount -t tmpfs -o size=140m none "$1"; touch "$1/other"
            "$2" endure "$1" {SHORT} --fill 10 --only syncs --rest 1h & pid=$!
            until [ -s "$1/graven-disk.work/Fill-0" ]; do kill -0 $pid; sleep 0.01; done
            {event}; wait $pid || echo "code $?"; ls -A "$1""#
        ));
        assert!(output.stdout.ends_with(format!("code {code}\nother\n").as_bytes()), "{output:?}");
    }
}

#[test]
fn a_failed_write_ends_the_fill_and_leaves_no_file() {
    let output = in_namespace(&format!(
        r#"mount -t tmpfs -o size=200m none "$1"; trap "" XFSZ; ulimit -f 2048
        "$2" endure "$1" {SHORT} --fill 20 --depth 1 || echo "code $?"; ls -A "$1""#
    ));
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot write in"), "{output:?}");
    assert!(output.stdout.ends_with(b"code 2\n"), "{output:?}");
}

#[test]
fn says_that_direct_io_is_missing_and_that_the_time_ended_the_load() {
    let output = in_namespace(
        r#"mount -t ramfs none "$1"
        "$2" endure "$1" --allow-tmpfs --nodes 100 --round 1ms --max-time 5ms --write 1T --space 16M --depth 1"#,
    );
    for expected in ["no direct I/O", "reads were not measured", "The time limit ended the load"] {
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{expected} in {output:?}");
    }
}

#[test]
fn writes_most_of_the_budget_and_no_more() {
    // The shell's counters include its children's. The budget is larger than the file system.
    let script = format!(
        r#"mount -t tmpfs -o size=110m none "$1"
        "$2" endure "$1" {SHORT} --write 128MiB --space 8MiB --rest 1ms >&2 || true; sed -n 's/wchar: //p' /proc/$$/io"#
    );
    let output = in_namespace(&script);
    let written: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
    let fell = String::from_utf8_lossy(&output.stderr).contains("The rate fell");
    assert!(written <= 128 << 20 && (fell || written > 80 << 20), "{output:?}");
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_stall_in_the_removal_of_small_files_counts() {
        let output = in_namespace(&format!(
            r#"strace -f --seccomp-bpf -o /dev/null -P "$1/graven-disk.work/Syncs-0" -e trace=/^unlink \
                -e inject=/^unlink:delay_enter=5s "$2" endure "$1" {SHORT} --write 48M --only syncs --max-time 1s \
                --rest 1ms --json "$1/r.json" >&2 || true; cat "$1/r.json""#
        ));
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(report["verdict"]["graven"]["longest_us"].as_f64().unwrap() > 2e6, "{}", report["verdict"]);
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn every_load_must_fit_below_a_sparse_image() {
        for (flags, expected) in [
            ("--fill 60", "give a smaller --fill"),
            ("--write 600MiB --rest 1ms", "give a smaller --space"),
            ("--write 600MiB --only random", "give a smaller --space"),
        ] {
            let output = in_namespace(&format!(
                r#"mount -t tmpfs -o size=100m none "$1"; cd "$1"; truncate -s 1G image; mkdir disk
                mkfs.ext4 -q -O ^has_journal image; mount -o loop image disk; exec "$2" endure disk {SHORT} {flags}"#
            ));
            assert_rejected(&output, expected);
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn overwrites_on_btrfs_must_fit_below_a_sparse_image() {
        for dir in ["disk", "overlay"] {
            let output = in_namespace(&format!(
                r#"mount -t tmpfs -o size=300m none "$1"; cd "$1"; truncate -s 4G image; mkdir disk overlay
                mkfs.btrfs -q image >/dev/null; mount -o loop image disk; mkdir disk/lower disk/upper disk/work
                mount -t overlay -o "lowerdir=$1/disk/lower,upperdir=$1/disk/upper,workdir=$1/disk/work" none overlay
                exec "$2" endure {dir} {SHORT} --write 900MiB --space 32MiB --only bytes --rest 1ms"#
            ));
            assert_rejected(&output, "give a smaller --write");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn overwrites_take_no_more_space_on_btrfs() {
        let output = in_namespace(
            r#"cd "$1"; truncate -s 400M image; mkfs.btrfs -q image >&2; mkdir disk
            mount -o loop,compress-force image disk
            "$2" endure disk --nodes 100 --round 100ms --fill 50 --write 700M --block-size 256k --json r.json >&2 || true
            ls -A disk; cat r.json"#,
        );
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["ending"], "complete");
        assert_eq!(report["endurance"]["files"]["fill_percent"].as_f64().unwrap().round(), 50.0);
    }
}
