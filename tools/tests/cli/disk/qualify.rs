//! `graven-disk qualify` end to end, from the log phase to the verdict, in ten seconds. No test asserts a speed.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::process::{Output, Stdio};

use anyhow::ensure;
use tempfile::TempDir;

use super::{disk, ensure_puts_were_measured, entries, repeat_until_plausible, signal};

const PHASES: &str = "log,disturbance,time,prediction,verdict";

fn run(arguments: &[&str]) -> Output {
    disk(arguments).output().unwrap()
}

fn run_to_the_verdict() -> anyhow::Result<()> {
    let dir = TempDir::new().unwrap();
    let measured = dir.path().join("disk");
    fs::create_dir(&measured).unwrap();
    let (json, html, hdr) =
        (dir.path().join("disk.json"), dir.path().join("disk.html"), dir.path().join("disk.hdr"));
    let (json, html, hdr) = (json.to_str().unwrap(), html.to_str().unwrap(), hdr.to_str().unwrap());
    let output = run(&[
        "qualify",
        "--phases",
        PHASES,
        "--duration",
        "10s",
        "--allow-tmpfs",
        "--p99",
        "1h",
        "--json",
        json,
        "--html",
        html,
        "--hdr",
        hdr,
        measured.to_str().unwrap(),
    ]);
    let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure_puts_were_measured(&errors)?;
    // No sync takes an hour, but on a busy machine there may be too few samples for a verdict. The machine's file
    // system may be unfit at any speed.
    let outcome = match output.status.code() {
        Some(0) => "fit",
        Some(1) if text.contains("has no journal") => "unfit",
        Some(2) => "could not tell",
        other => panic!("{other:?}: {errors}\n{text}"),
    };
    assert!(errors.contains("or twice as long or more on a slow disk"), "{errors}");
    assert_eq!(fs::read_dir(&measured).unwrap().count(), 0, "nothing is left behind");
    for part in [
        "Graven's own log",
        "1,024 writers",
        "Under disturbance",
        "neighbor",
        "Over time",
        "64",
        &format!("Verdict: {outcome}"),
        "Graven, 1,000 nodes",
        "etcd, 1,000 nodes",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
    // Stalls can leave the log phase without a knee, or with one so low that the time phase has no record to sync.
    for part in ["\nKnee: ", "--heartbeat-interval"] {
        ensure!(text.contains(part), "{part} in {text}");
    }

    let document: serde_json::Value = serde_json::from_slice(&fs::read(json).unwrap()).unwrap();
    assert_eq!(document["ending"], "complete");
    assert_eq!(document["commit"]["closed"].as_array().unwrap().len(), 6);
    assert!(document["commit"]["open"].as_array().unwrap().len() >= 2);
    assert_eq!(document["disturbance"]["beside"].as_array().unwrap().len(), 3);
    assert!(document["over_time"]["seconds"].as_array().unwrap().len() >= 5);
    assert_eq!(document["prediction"]["puts"].as_array().unwrap().len(), 3);
    assert_eq!(document["verdict"]["outcome"], outcome.replace(' ', "-"));

    // Tables and HTML page are derived only from the JSON report.
    let again = run(&["report", json]);
    assert_eq!(String::from_utf8_lossy(&again.stdout), text);
    let page = fs::read_to_string(html).unwrap();
    let other = dir.path().join("again.html");
    run(&["report", json, "--html", other.to_str().unwrap()]);
    assert_eq!(fs::read_to_string(other).unwrap(), page);
    let log = dir.path().join("again.hdr");
    run(&["report", json, "--hdr", log.to_str().unwrap()]);
    let text = fs::read_to_string(&log).unwrap();
    assert!(text.lines().any(|line| line.starts_with("Tag=sync,")), "{text}");
    assert_eq!(fs::read_to_string(hdr).unwrap(), text);
    for section in ["log", "disturbance", "time", "prediction", "verdict"] {
        assert!(page.contains(&format!("id=\"{section}\"")), "{section}");
    }
    Ok(())
}

/// After Ctrl-C in the second phase, the results of the first are shown, saved and marked as incomplete.
#[test]
fn stdout_gets_one_document_for_all_phases() {
    let dir = TempDir::new().unwrap();
    let output = super::quick(dir.path(), &["--allow-tmpfs", "--phases", "environment", "--json", "-"]);
    assert!(output.status.success(), "{output:?}");
    let document: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(document["ending"], "complete");
}

#[test]
fn every_output_marks_an_interrupted_run() {
    let dir = TempDir::new().unwrap();
    let measured = dir.path().join("disk");
    fs::create_dir(&measured).unwrap();
    let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (json, html, hdr) = (file("disk.json"), file("disk.html"), file("disk.hdr"));
    let mut child =
        disk(&["qualify", "--duration", "1h", "--phases", "environment,log,time", "--allow-tmpfs"])
            .args(["--json", &json, "--html", &html, "--hdr", &hdr])
            .arg(&measured)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
    let mut errors = BufReader::new(child.stderr.take().unwrap());
    let mut line = String::new();
    while !line.starts_with("log: ") {
        line.clear();
        assert_ne!(errors.read_line(&mut line).unwrap(), 0, "the process exited early");
    }
    // The report at this point is what a kill would leave behind.
    let killed = String::from_utf8(run(&["report", &json]).stdout).unwrap();
    assert!(killed.starts_with("The run failed or was killed: "), "{killed}");

    signal(&child, "INT");
    let (mut rest, mut text) = (String::new(), String::new());
    errors.read_to_string(&mut rest).unwrap();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130), "{rest}");
    assert!(text.starts_with("The run was interrupted: ") && text.contains("file_system"), "{text}");
    for part in [
        "interrupted in the phase log; the phases before it are shown",
        &format!(" and written to {json} and {html};"),
        &format!("the temporary files in {} were removed", measured.display()),
    ] {
        assert!(rest.contains(part), "{part} in {rest}");
    }
    assert_eq!(entries(&measured), Vec::<String>::new());
    assert!(!fs::exists(&hdr).unwrap(), "there are no latencies over time");

    let document: serde_json::Value = serde_json::from_slice(&fs::read(&json).unwrap()).unwrap();
    assert_eq!(document["ending"], "interrupted");
    assert_eq!(String::from_utf8(run(&["report", &json]).stdout).unwrap(), text);
    let page = fs::read_to_string(&html).unwrap();
    assert!(page.contains("The run was interrupted: "), "{page}");
    let beside = file("beside.html");
    let compared = run(&["compare", "--html", &beside, &json, &json]);
    let compared = String::from_utf8(compared.stdout).unwrap();
    let row = compared.lines().find(|line| line.contains("| run ")).unwrap_or_default();
    assert_eq!(row.matches("interrupted").count(), 2, "{compared}");
    assert!(fs::read_to_string(beside).unwrap().contains("did not finish"));
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn runs_from_the_log_phase_to_the_verdict() {
        repeat_until_plausible(run_to_the_verdict);
    }
}
