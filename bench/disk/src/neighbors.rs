//! Names the other processes that write to a disk. Only those that `/proc` shows to this user are found.
//!
//! The disk's own counters cannot tell them from the file system, whose metadata can be many times a program's writes.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use measure::disks::DeviceStack;
use measure::{DirLocation, read_trimmed, units};
use rustix::fs::{major, minor};

const INTERVAL: Duration = Duration::from_millis(500);
const MIN_BYTES_PER_SECOND: u64 = 100 << 10;
const MAX_NAMED: usize = 3;

/// Samples the processes until it is dropped.
pub(crate) struct Neighbors {
    /// Names of processes, each with the bytes that it wrote in one interval.
    samples: Receiver<Vec<(String, u64)>>,
    started: Instant,
}

impl Neighbors {
    pub(crate) fn watch(dir: &Path) -> Neighbors {
        let (own_device, own) = (DirLocation::of(dir).device, DeviceStack::below(dir).disks);
        let is_shared = move |device| {
            let disks = || DeviceStack::of(Path::new("/"), device, None).disks;
            device == own_device || disks().iter().any(|disk| own.iter().any(|own| own.name == disk.name))
        };
        let (sender, samples) = channel();
        // The thread is not joined, because a file of another process may be on a mount that hangs.
        std::thread::spawn(move || {
            let mut totals = HashMap::new();
            sample(Path::new("/proc"), &mut totals, &|_| false);
            while sender.send(sample(Path::new("/proc"), &mut totals, &is_shared)).is_ok() {
                std::thread::sleep(INTERVAL);
            }
        });
        Neighbors { samples, started: Instant::now() }
    }

    /// The busiest writers, such as `dd (20 MiB/s)`.
    pub(crate) fn finish(self) -> Vec<String> {
        let mut rates: HashMap<String, f64> = HashMap::new();
        for (name, bytes) in self.samples.try_iter().flatten() {
            *rates.entry(name).or_default() += bytes as f64 / self.started.elapsed().as_secs_f64();
        }
        let mut rates: Vec<_> = rates.into_iter().map(|(name, rate)| (rate as u64, name)).collect();
        rates.sort();
        let busy = rates.iter().rev().filter(|(rate, _)| *rate >= MIN_BYTES_PER_SECOND).take(MAX_NAMED);
        busy.map(|(rate, name)| format!("{name} ({}/s)", units::bytes(*rate))).collect()
    }
}

/// The processes that have written since `totals`, and have a file on a shared device open for writing.
fn sample(
    proc: &Path,
    totals: &mut HashMap<u32, u64>,
    is_shared: &dyn Fn((u32, u32)) -> bool,
) -> Vec<(String, u64)> {
    let before = std::mem::take(totals);
    let writes_here = |link: fs::DirEntry| {
        link.metadata().is_ok_and(|link| !link.permissions().readonly())
            && fs::metadata(link.path())
                .is_ok_and(|file| file.is_file() && is_shared((major(file.dev()), minor(file.dev()))))
    };
    let writer = |process: fs::DirEntry| {
        let pid = process.file_name().to_str()?.parse().ok().filter(|pid| *pid != std::process::id())?;
        let io = read_trimmed(&process.path().join("io"))?;
        let total: u64 = io.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()?;
        totals.insert(pid, total);
        let bytes = total.checked_sub(*before.get(&pid).unwrap_or(&0)).filter(|bytes| *bytes > 0)?;
        let name = read_trimmed(&process.path().join("comm"))?.replace(char::is_control, "?");
        fs::read_dir(process.path().join("fd")).ok()?.flatten().any(writes_here).then_some((name, bytes))
    };
    fs::read_dir(proc).into_iter().flatten().flatten().filter_map(writer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_only_other_processes_that_write_to_this_device() {
        let proc = tempfile::tempdir().unwrap();
        let process = |pid: u32, name: &str, bytes: u64| {
            let dir = proc.path().join(pid.to_string());
            fs::create_dir_all(dir.join("fd")).unwrap();
            fs::write(dir.join("fd/3"), "").unwrap();
            fs::write(dir.join("comm"), name).unwrap();
            fs::write(dir.join("io"), format!("wchar: 1\nwrite_bytes: {bytes}\n")).unwrap();
        };
        let (own, mut totals) = (std::process::id(), HashMap::new());
        process(own + 1, "dd", 100);
        process(own + 2, "idle", 900);
        assert_eq!(sample(proc.path(), &mut totals, &|_| false), []);
        process(own + 1, "dd", 500);
        process(own, "graven-disk", 700);
        let device = DirLocation::of(proc.path()).device;
        assert_eq!(sample(proc.path(), &mut totals, &|other| other == device), [("dd".to_owned(), 400)]);
    }
}
