//! The prediction phase measures a server process, and stops it however the run ends.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};

use anyhow::ensure;
use harness::test_support::wait_until;
use tempfile::TempDir;

use super::{disk, ensure_puts_were_measured, entries, repeat_until_plausible, signal};

const ARGS: [&str; 4] = ["qualify", "--allow-tmpfs", "--phases", "prediction"];

/// The pids of the servers whose data directory is under `dir`.
fn members(dir: &Path) -> Vec<u32> {
    let dir = dir.to_str().unwrap();
    let running = |pid: &u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let args: Vec<_> = line.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
        args[0] == "graven-disk: member" && args[1].starts_with(&format!("--data-dir={dir}"))
    };
    let pids =
        fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(running).collect()
}

fn measure_server() -> anyhow::Result<()> {
    let (dir, out) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let json = out.path().join("disk.json");
    let output =
        disk(&ARGS).arg(dir.path()).args(["--quick", "--json", json.to_str().unwrap()]).output().unwrap();
    let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure_puts_were_measured(&errors)?;
    assert_eq!(output.status.code(), Some(0), "{errors}");
    assert_eq!(errors.contains("debug build"), cfg!(debug_assertions), "{errors}");
    assert!(text.contains("A Graven member on this disk") && text.contains("with one connection"), "{text}");
    assert_eq!((entries(dir.path()), members(dir.path())), (Vec::new(), Vec::new()));

    let document: serde_json::Value = serde_json::from_slice(&fs::read(&json).unwrap()).unwrap();
    let prediction = &document["prediction"];
    assert_eq!(prediction["connections"], 1, "the default of graven-bench put");
    let puts = prediction["puts"].as_array().unwrap();
    assert_eq!(puts.iter().map(|one| one["clients"].as_u64().unwrap()).collect::<Vec<_>>(), [1, 64, 1000]);
    for one in puts {
        let figure = |name: &str| one[name].as_f64().unwrap();
        ensure!(figure("per_second") > 0.0 && figure("server_cpu_us") > 0.0, "{one}");
        ensure!(figure("client_cpu_us") > 0.0 && figure("sync_us") > 0.0, "{one}");
        let counted: u64 =
            one["by_second"].as_array().unwrap().iter().map(|count| count.as_u64().unwrap()).sum();
        assert_eq!(one["latency"]["count"].as_u64().unwrap(), counted, "{one}");
        // Little's law: in a closed loop, rate times mean latency is the number of clients.
        let clients = figure("per_second") * figure("mean_us") / 1e6;
        ensure!((clients / figure("clients") - 1.0).abs() < 0.2, "{clients} in {one}");
    }
    let batch = |at: usize| puts[at]["batch"].as_f64().unwrap();
    ensure!(
        batch(0) < 1.5 && batch(1) > batch(0),
        "a single client's puts are not batched: {} {}",
        batch(0),
        batch(1)
    );
    Ok(())
}

/// Starts a run and waits until its server is under load.
fn under_load(dir: &Path) -> (Child, BufReader<ChildStderr>, u32) {
    let mut child = disk(&ARGS).arg(dir).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = BufReader::new(child.stderr.take().unwrap());
    let mut line = String::new();
    while !line.contains("a server, 1 client") {
        line.clear();
        assert!(errors.read_line(&mut line).unwrap() > 0, "the process exited before it started a server");
    }
    let members = members(dir);
    assert_eq!(members.len(), 1, "one server");
    (child, errors, members[0])
}

/// Waits for the exit. Returns the exit code and the rest of stderr.
fn end(mut child: Child, mut errors: BufReader<ChildStderr>) -> (Option<i32>, String) {
    let mut text = String::new();
    errors.read_to_string(&mut text).unwrap();
    (child.wait().unwrap().code(), text)
}

#[test]
fn ctrl_c_stops_the_server() {
    let dir = TempDir::new().unwrap();
    let (child, errors, _) = under_load(dir.path());
    signal(&child, "INT");
    let (code, text) = end(child, errors);
    assert_eq!(code, Some(130), "{text}");
    assert_eq!((entries(dir.path()), members(dir.path())), (Vec::new(), Vec::new()));
}

#[test]
fn reports_the_exit_status_of_a_crashed_server() {
    let dir = TempDir::new().unwrap();
    let (child, errors, member) = under_load(dir.path());
    let killed = Command::new("kill").args(["-9", &member.to_string()]).status().unwrap();
    assert!(killed.success());
    let (code, text) = end(child, errors);
    let last = text.lines().last().unwrap();
    assert!(
        code == Some(2) && last.contains("the server on this disk exited under load (signal 9)"),
        "{text}"
    );
    assert!(entries(dir.path()).is_empty());
}

/// No cleanup is possible after `kill -9`, but the server must not keep writing to the disk.
#[test]
fn the_server_exits_when_the_run_is_killed() {
    let dir = TempDir::new().unwrap();
    let (child, errors, _) = under_load(dir.path());
    signal(&child, "KILL");
    end(child, errors);
    wait_until("the server has exited", || members(dir.path()).is_empty());
    // The next run removes the leftover files.
    let output =
        disk(&["qualify", "--quick", "--allow-tmpfs", "--phases", "environment"]).arg(dir.path()).output();
    assert!(output.unwrap().status.success());
    assert!(entries(dir.path()).is_empty());
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn measures_a_server_and_stops_it() {
        repeat_until_plausible(measure_server);
    }
}
