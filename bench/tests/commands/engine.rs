//! The loads of keys with `--engine`.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use harness::test_support::memory_dir;

use crate::{assert_error, command, counts, entries, json, measured, send_ctrl_c, text};

pub(crate) fn on_engine(dir: &Path, line: &str) -> Command {
    let mut command = command(&Vec::from_iter(line.split(' ')));
    command.args(["--seed=1", "--warm-up=0", "--allow-tmpfs", "--engine"]).arg(dir);
    command
}

#[test]
fn runs_each_load_of_keys_and_leaves_only_the_files_of_others() {
    let dir = memory_dir();
    fs::write(dir.path().join("other"), "content").unwrap();
    for (line, kinds, keys_per_request) in [
        ("put --clients 3 --distribution latest", &["put"][..], 1.0),
        ("put --batch 7 --fill --key-size 40 --value-size 0-300", &["put"], 7.0),
        ("range --threads 2 --keys kubernetes", &["range"], 1.0),
        ("range key- --prefix --limit 9", &["range"], 9.0),
        ("mixed --batch 3 --rate 10000 --clients 2 --value-size 4KiB", &["range", "put"], 3.0),
        ("txn-put --operations 5 --distribution sequential", &["txn put"], 5.0),
        ("txn-mixed --operations 2 --distribution zipf", &["txn range", "txn put"], 2.0),
    ] {
        let (document, output) =
            measured(on_engine(dir.path(), &format!("{line} --total 100 --key-space 50")), 0);
        let (names, counts): (Vec<String>, Vec<u64>) = counts(&document).into_iter().unzip();
        assert_eq!(
            (&names[..], counts.iter().sum::<u64>()),
            (&Vec::from_iter(kinds.iter().map(|it| it.to_string()))[..], 100),
            "{line}"
        );
        let series = document["results"]["engine"]["series"].as_array().unwrap();
        let keys: f64 = series.iter().map(|second| second["keys"].as_f64().unwrap()).sum();
        assert_eq!(keys, 100.0 * keys_per_request, "{line}");
        let stdout = text(&output.stdout);
        assert!(stdout.contains("\nlimit: ") && stdout.contains("no drive was measured"), "{stdout}");
        assert_eq!(stdout.contains("\nkeys: "), keys_per_request > 1.0, "{stdout}");
        assert!(line.starts_with("range") || stdout.contains("fullest stage: "), "{stdout}");
        assert_eq!(entries(dir.path()), ["other"]);
    }
}

#[test]
fn a_saved_run_is_shown_again_with_its_stages_and_beside_another() {
    let (dir, out) = (memory_dir(), memory_dir());
    let [first, second, page] = ["1.json", "2.json", "1.html"].map(|name| out.path().join(name));
    let outputs = [(&first, "put --total 50"), (&second, "put --total 50 --batch 2")]
        .map(|(path, line)| on_engine(dir.path(), line).arg("--json").arg(path).output().unwrap());
    let again = command(&["report"]).arg(&first).output().unwrap();
    assert_eq!(text(&again.stdout), text(&outputs[0].stdout));
    assert!(command(&["report"]).arg(&first).arg("--html").arg(&page).status().unwrap().success());
    assert!(fs::read_to_string(page).unwrap().contains("each stage is busy"));
    let both = command(&["report"]).args([first, second]).output().unwrap();
    assert!(both.status.success() && text(&both.stdout).contains("batches of 2"), "{both:?}");
}

#[test]
fn what_the_engine_cannot_honor_is_rejected_before_anything_is_written() {
    let dir = memory_dir();
    for (line, expected) in [
        ("watch", "--engine cannot be used with watch"),
        ("put --endpoints 127.0.0.1:1", "--endpoints"),
        ("put --connections 2", "--connections"),
        ("put --part 1/2", "--part"),
        ("put --value-size pods", "--value-size pods"),
        ("put --clients 5000", "--clients"),
        ("put --batch 1000000", "--batch"),
        ("put --fill --key-space 1000000000000", "--key-space"),
        ("range --write 1MiB", "--write"),
        ("range --count-only", "--count-only"),
        ("txn-put --batch 2", "--operations"),
        ("ycsb a -p deleteproportion=1", "deleteproportion"),
        ("ycsb a --key-size 16", "--key-size"),
        ("ycsb g", "a letter from a to f"),
    ] {
        assert_error(&on_engine(dir.path(), line).output().unwrap(), expected);
        assert_eq!(entries(dir.path()), [""; 0], "{line}");
    }
    assert_error(&command(&["put", "--engine"]).arg(dir.path()).output().unwrap(), "--allow-tmpfs");
}

#[test]
fn a_load_ends_when_its_budget_of_writes_is_spent() {
    let dir = tempfile::tempdir().unwrap();
    let (_, output) = measured(on_engine(dir.path(), "put --duration 1h --value-size 64KiB --write 4MiB"), 0);
    assert!(text(&output.stdout).contains("the budget of --write was spent"), "{output:?}");
}

#[test]
fn ctrl_c_gives_the_results_so_far_and_leaves_no_file() {
    let (dir, out) = (memory_dir(), memory_dir());
    let path = out.path().join("put.json");
    let mut command = on_engine(dir.path(), "put --duration 1h --rate 100");
    command.arg("--json").arg(&path);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let (mut pipe, mut stderr) = (BufReader::new(child.stderr.take().unwrap()), String::new());
    while !stderr.contains(" written, ") {
        assert_ne!(pipe.read_line(&mut stderr).unwrap(), 0, "{stderr}");
    }
    send_ctrl_c(&child);
    pipe.read_to_string(&mut stderr).unwrap();
    assert_eq!((child.wait().unwrap().code(), entries(dir.path())), (Some(130), vec![]), "{stderr}");
    assert_eq!(json(&path)["ending"], "interrupted");
}
