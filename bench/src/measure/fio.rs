//! Runs fio, if it is installed, with the WAL's write pattern: one job, one 4 KiB write at a time, with `O_DIRECT` and
//! `O_DSYNC`, over a prewritten file.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::error::{Error, Result};
use crate::measure::baseline::Probe;

/// Whether `fio` can be run.
pub fn is_installed() -> bool {
    let found = Command::new("fio").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    found.is_ok_and(|status| status.success())
}

/// A fio command on [`FILE`] in `dir`, with JSON output. It runs in `dir`, because colons and other characters have a
/// special meaning in `--filename`.
pub fn command(dir: &Path) -> Command {
    let mut command = Command::new("fio");
    command
        .args(["--output-format=json", &format!("--filename={FILE}")])
        .current_dir(dir)
        .stdin(Stdio::null());
    command
}

/// The file that [`command`] writes.
pub const FILE: &str = "fio";

/// Measures durable overwrites for `duration`, on a file of `bytes` in `dir`.
pub fn durable_writes(dir: &Path, bytes: u64, duration: Duration) -> Result<Probe> {
    let file = dir.join(FILE);
    let fill = job(dir, bytes, &["--rw=write", "--bs=256k", "--end_fsync=1"])?;
    drop(fill);
    let seconds = format!("--runtime={}ms", duration.as_millis().max(1));
    let report = job(
        dir,
        bytes,
        &["--rw=write", "--bs=4k", "--sync=dsync", "--overwrite=1", "--time_based=1", &seconds],
    )?;
    std::fs::remove_file(&file).map_err(Error::io("remove", &file))?;
    let write = &report["jobs"][0]["write"];
    let latency = |share: &str| write["clat_ns"]["percentile"][share].as_f64().map(|nanos| nanos / 1e3);
    match (write["iops"].as_f64(), latency("50.000000"), latency("99.000000")) {
        (Some(per_second), Some(p50_us), Some(p99_us)) => Ok(Probe { per_second, p50_us, p99_us }),
        _ => Err(Error::Wrong("fio's report lacks the expected results".to_owned())),
    }
}

/// A WAL-like load with concurrent background writes.
#[derive(Clone, Copy, Debug)]
pub struct SteadyLoad {
    /// Bytes per durable write.
    pub write_bytes: f64,
    /// Durable writes per second.
    pub per_second: f64,
    /// Bytes per second written to a second file, in writes of 256 KiB.
    pub beside: f64,
}

/// The tail latency of fio's durable writes.
#[derive(Clone, Copy, Debug)]
pub struct TailLatency {
    /// The 99.9th percentile, in microseconds.
    pub p999_us: f64,
    /// The maximum, in microseconds.
    pub longest_us: f64,
}

/// Replays `load` with fio for `duration`, to show the latency that the device alone causes. Uses two files of `bytes`
/// in `dir`.
pub fn steady(dir: &Path, bytes: u64, load: &SteadyLoad, duration: Duration) -> Result<TailLatency> {
    let beside = format!("{FILE}-beside");
    let beside_file = format!("--filename={beside}");
    drop(job(dir, bytes, &["--rw=write", "--bs=256k", "--end_fsync=1"])?);
    drop(job(dir, bytes, &["--rw=write", "--bs=256k", "--end_fsync=1", &beside_file])?);
    let blocks = (load.write_bytes / 4096.0).round().max(1.0) as u64;
    let mut command = command(dir);
    command
        .args(["--ioengine=psync", "--direct=1", "--overwrite=1", "--time_based=1"])
        .arg(format!("--size={bytes}"))
        .arg(format!("--runtime={}ms", duration.as_millis().max(1)))
        .args(["--name=log", "--rw=write", "--sync=dsync"])
        .arg(format!("--bs={}", blocks * 4096))
        .arg(format!("--rate_iops={}", (load.per_second as u64).max(1)))
        .args(["--name=beside", &beside_file, "--rw=write", "--bs=256k"])
        .arg(format!("--rate={}", (load.beside as u64).max(256 << 10)));
    let report = report(&mut command)?;
    for name in [FILE, &beside] {
        let file = dir.join(name);
        std::fs::remove_file(&file).map_err(Error::io("remove", &file))?;
    }
    let latencies = &report["jobs"][0]["write"]["clat_ns"];
    match (latencies["percentile"]["99.900000"].as_f64(), latencies["max"].as_f64()) {
        // A percentile is the upper bound of its bucket, so it may exceed the maximum.
        (Some(p999), Some(longest)) => {
            Ok(TailLatency { p999_us: p999.min(longest) / 1e3, longest_us: longest / 1e3 })
        }
        _ => Err(Error::Wrong("fio's report lacks the tail latencies".to_owned())),
    }
}

fn job(dir: &Path, bytes: u64, options: &[&str]) -> Result<Value> {
    let mut command = command(dir);
    command
        .args(["--name=graven", "--ioengine=psync", "--direct=1"])
        .arg(format!("--size={bytes}"))
        .args(options);
    report(&mut command)
}

/// Runs fio to completion and returns its JSON report.
pub fn report(command: &mut Command) -> Result<Value> {
    let output = command.output().map_err(Error::io("run", Path::new("fio")))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Wrong(format!("fio failed: {}", why.lines().next().unwrap_or_default())));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| Error::Wrong(format!("fio's report is not valid JSON: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_do_not_contain_the_directory_name() {
        let dir = Path::new("/data/on:two disks,%");
        let command = command(dir);
        assert_eq!(command.get_current_dir(), Some(dir));
        assert!(command.get_args().any(|word| word == "--filename=fio"));
        assert!(command.get_args().all(|word| !word.to_string_lossy().contains("data")));
    }
}

#[cfg(test)]
mod timed {
    use super::*;

    /// fio would split such a path into two file names.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn handles_a_colon_in_the_directory_name() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("one:two");
        std::fs::create_dir(&dir).unwrap();
        let probe = durable_writes(&dir, 1 << 20, Duration::from_millis(50)).unwrap();
        assert!(probe.per_second > 0.0, "{probe:?}");
        let load = SteadyLoad { write_bytes: 9000.0, per_second: 500.0, beside: 1e6 };
        let waits = steady(&dir, 1 << 20, &load, Duration::from_millis(50)).unwrap();
        assert!(waits.longest_us >= waits.p999_us && waits.p999_us > 0.0, "{waits:?}");
        let left = |dir: &Path| std::fs::read_dir(dir).unwrap().count();
        assert_eq!((left(&dir), left(parent.path())), (0, 1));
    }
}
