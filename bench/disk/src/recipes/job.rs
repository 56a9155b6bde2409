//! Executes one recipe as fio does.

use std::fs::{self, OpenOptions};
use std::path::Path;
use std::time::{Duration, Instant};

use bench::measure::{Error, Latencies, Result, Stop};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, fdatasync};
use rustix::io::write;

use crate::matrix::scramble;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Job {
    /// The file size. A remainder smaller than one write is not written.
    pub(super) total: u64,
    pub(super) bytes: usize,
}

#[derive(Clone, Debug)]
pub(super) struct JobResult {
    pub(super) sync: Latencies,
    /// The time from the first write to the end of the last sync.
    pub(super) took: Duration,
    /// Whether all writes finished within the time limit.
    pub(super) complete: bool,
}

pub(super) fn run_job(job: Job, dir: &Path, time_limit: Duration, stop: &Stop) -> Result<JobResult> {
    let path = dir.join("recipe");
    let io = |what| Error::io(what, &path);
    let file =
        OpenOptions::new().read(true).write(true).create_new(true).open(&path).map_err(io("create"))?;
    // fio also ignores a failure here.
    let _ = fallocate(&file, FallocateFlags::empty(), 0, job.total);
    let _ = fadvise(&file, 0, None, Advice::Sequential);
    let mut bytes = vec![0_u8; job.bytes];
    let mut sync = Latencies::new();
    let started = Instant::now();
    let mut complete = true;
    for number in 0..job.total / job.bytes as u64 {
        stop.check()?;
        if started.elapsed() > time_limit {
            complete = false;
            break;
        }
        // Make every write different, to defeat deduplication.
        scramble(&mut bytes, number);
        let written = write(&file, &bytes).map_err(|error| io("write")(error.into()))?;
        if written != bytes.len() {
            return Err(Error::Wrong(format!(
                "a write to {} wrote {written} of {} bytes",
                path.display(),
                bytes.len()
            )));
        }
        let before = Instant::now();
        fdatasync(&file).map_err(|error| io("sync")(error.into()))?;
        sync.record(before.elapsed());
    }
    let took = started.elapsed();
    drop(file);
    fs::remove_file(&path).map_err(Error::io("remove", &path))?;
    Ok(JobResult { sync, took, complete })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_every_write_and_removes_the_file() {
        let dir = harness::test_support::memory_dir();
        let job = Job { total: 50_000, bytes: 2300 };
        let result = run_job(job, dir.path(), Duration::from_secs(60), &Stop::default()).unwrap();
        assert_eq!((result.sync.count(), result.complete), (21, true));
        assert!(result.took >= result.sync.quantile(1.0));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn stops_at_the_time_limit() {
        let dir = harness::test_support::memory_dir();
        let job = Job { total: 1 << 30, bytes: 512 };
        let result = run_job(job, dir.path(), Duration::from_millis(3), &Stop::default()).unwrap();
        assert!(!result.complete);
    }
}
