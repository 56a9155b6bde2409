//! Names the other processes that write to a disk. Only those that `/proc` shows to this user are found.
//!
//! The disk's own counters cannot tell them from the file system, whose metadata can be many times a program's writes.
//! The counters of a process do not tell the device. So a process is named for the bytes that both agree on, and only
//! if it changes a file on this disk.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant, SystemTime};

use base::host::{self, Io};
use bench::measure::disks::DeviceStack;
use bench::measure::{DirLocation, printable, read_trimmed, units};
use rustix::fs::{major, minor};

const INTERVAL: Duration = Duration::from_millis(500);
const MIN_BYTES_PER_SECOND: u64 = 100 << 10;
const MAX_NAMED: usize = 3;
/// A process that also writes elsewhere is named only if this device's counters explain this share of its bytes.
const MIN_EXPLAINED_SHARE: f64 = 0.8;

/// Samples the processes until it is dropped.
pub(crate) struct Neighbors {
    samples: Receiver<Sample>,
    started: Instant,
}

/// The writes of one interval.
struct Sample {
    writers: Vec<Writer>,
    /// What the device got, less the bytes of this process. `None` if it has no counters.
    other_bytes: Option<f64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Writer {
    name: String,
    /// Known to be for this disk.
    bytes: u64,
    /// For this disk or for another one.
    unassigned_bytes: u64,
}

/// A process at the last sample.
#[derive(Default)]
struct Process {
    /// The bytes of each thread. The counter of the whole process includes its finished children.
    threads: HashMap<PathBuf, u64>,
    total_bytes: u64,
    /// The size and the modification time of its writable files, by device and inode.
    files: HashMap<(u64, u64), (u64, Option<SystemTime>)>,
}

impl Neighbors {
    pub(crate) fn watch(dir: &Path) -> Neighbors {
        let (own_device, devices) = (DirLocation::of(dir).device, DeviceStack::below(dir));
        let own = devices.disks.clone();
        let counters = move || {
            let all: u64 = devices.counts()?.iter().map(|counts| counts.written_bytes).sum();
            // With large pages in the cache, `write_bytes` can exceed what the device gets.
            let own: Io = host::read("/proc/self/io")?;
            Some([all, own.write_bytes, own.wchar].map(|bytes| bytes as f64))
        };
        let is_shared = move |device| {
            let disks = || DeviceStack::of(Path::new("/"), device, None).disks;
            device == own_device || disks().iter().any(|disk| own.iter().any(|own| own.name == disk.name))
        };
        let (sender, samples) = channel();
        // The thread is not joined, because a file of another process may be on a mount that hangs.
        std::thread::spawn(move || {
            let (mut processes, mut before) = (HashMap::new(), counters());
            sample(Path::new("/proc"), &mut processes, &|_| false);
            loop {
                std::thread::sleep(INTERVAL);
                let (writers, after) = (sample(Path::new("/proc"), &mut processes, &is_shared), counters());
                let increases =
                    after.zip(before).map(|(after, before)| [0, 1, 2].map(|at| after[at] - before[at]));
                let other_bytes = increases.map(|[all, stored, passed]| all - stored.min(passed));
                before = after;
                if sender.send(Sample { writers, other_bytes }).is_err() {
                    return;
                }
            }
        });
        Neighbors { samples, started: Instant::now() }
    }

    /// The busiest writers, such as `dd (20 MiB/s)`.
    pub(crate) fn finish(self) -> Vec<String> {
        busiest(&Vec::from_iter(self.samples.try_iter()), self.started.elapsed().as_secs_f64())
    }
}

fn busiest(samples: &[Sample], seconds: f64) -> Vec<String> {
    let mut totals: HashMap<&str, [f64; 3]> = HashMap::new();
    for Sample { writers, other_bytes } in samples {
        for writer in writers {
            let [known, unassigned, explained] = totals.entry(&writer.name).or_default();
            *known += writer.bytes as f64;
            *unassigned += writer.unassigned_bytes as f64;
            *explained += other_bytes.unwrap_or(0.0).clamp(0.0, writer.unassigned_bytes as f64);
        }
    }
    let most = samples.iter().map(|sample| sample.other_bytes).sum::<Option<f64>>().unwrap_or(f64::INFINITY);
    let mut rates = Vec::from_iter(totals.into_iter().map(|(name, [known, unassigned, explained])| {
        let bytes = known + if explained >= unassigned * MIN_EXPLAINED_SHARE { explained } else { 0.0 };
        ((bytes.min(most) / seconds) as u64, name)
    }));
    rates.sort_unstable();
    let busy = rates.iter().rev().filter(|(rate, _)| *rate >= MIN_BYTES_PER_SECOND).take(MAX_NAMED);
    busy.map(|(rate, name)| format!("{name} ({}/s)", units::bytes(*rate))).collect()
}

/// The bytes that the process or the thread of this directory has written to storage.
fn written_bytes(dir: &Path) -> Option<u64> {
    host::read::<Io>(dir.join("io")).map(|io| io.write_bytes)
}

/// The processes that have written since the last sample, and have changed a file on a shared device.
fn sample(
    proc: &Path,
    processes: &mut HashMap<u32, Process>,
    is_shared: &dyn Fn((u32, u32)) -> bool,
) -> Vec<Writer> {
    let mut before = std::mem::take(processes);
    let writer = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok().filter(|pid| *pid != std::process::id())?;
        processes
            .entry(pid)
            .or_insert(before.remove(&pid).unwrap_or_default())
            .update(&entry.path(), is_shared)
    };
    fs::read_dir(proc).into_iter().flatten().flatten().filter_map(writer).collect()
}

impl Process {
    fn update(&mut self, dir: &Path, is_shared: &dyn Fn((u32, u32)) -> bool) -> Option<Writer> {
        self.total_bytes = written_bytes(dir).filter(|total| *total != self.total_bytes)?;
        let (threads, mut written) = (std::mem::take(&mut self.threads), 0);
        for thread in fs::read_dir(dir.join("task")).ok()?.flatten().map(|entry| entry.path()) {
            let total = written_bytes(&thread).unwrap_or(0);
            written += total.saturating_sub(*threads.get(&thread).unwrap_or(&0));
            self.threads.insert(thread, total);
        }
        let files = std::mem::take(&mut self.files);
        // Each has the other disks, and then this one.
        let (mut grown, mut is_overwritten) = ([0; 2], [false; 2]);
        for file in writable_files(dir) {
            let (key, modified) = ((file.dev(), file.ino()), file.modified().ok());
            let is_duplicate = self.files.insert(key, (file.len(), modified)).is_some();
            let size_before = match files.get(&key) {
                Some(before) => (*before != (file.len(), modified)).then_some(before.0),
                None => modified.filter(|time| time.elapsed().unwrap_or_default() < 2 * INTERVAL).map(|_| 0),
            };
            if let Some(size) = size_before.filter(|_| !is_duplicate && file.len() > 0) {
                let disk = usize::from(is_shared((major(file.dev()), minor(file.dev()))));
                grown[disk] += file.len().saturating_sub(size);
                is_overwritten[disk] |= file.len() <= size;
            }
        }
        let appended = written.min(grown[1]);
        let rest = if is_overwritten[1] { (written - appended).saturating_sub(grown[0]) } else { 0 };
        let (bytes, unassigned_bytes) =
            if is_overwritten[0] { (appended, rest) } else { (appended + rest, 0) };
        let name = printable(&read_trimmed(&dir.join("comm"))?);
        (appended + rest > 0).then_some(Writer { name, bytes, unassigned_bytes })
    }
}

fn writable_files(process: &Path) -> impl Iterator<Item = fs::Metadata> {
    let links = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let links = links.filter(|link| link.metadata().is_ok_and(|link| !link.permissions().readonly()));
    links.filter_map(|link| fs::metadata(link.path()).ok()).filter(fs::Metadata::is_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_only_the_own_bytes_of_other_processes_that_change_files_here() {
        let proc = tempfile::tempdir().unwrap();
        // The bytes of the process and of its thread, and the size and the time of its file.
        let process = |number: u32, name: &str, [total, own, size, time]: [u64; 4]| {
            let dir = proc.path().join((std::process::id() + number).to_string());
            ["fd", "task/1"].iter().for_each(|name| fs::create_dir_all(dir.join(name)).unwrap());
            let file = fs::File::create(dir.join("fd/3")).unwrap();
            file.set_len(size).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(time)).unwrap();
            fs::write(dir.join("comm"), name).unwrap();
            for (name, bytes) in [("io", total), ("task/1/io", own)] {
                let others =
                    "rchar: 1\nwchar: 1\nsyscr: 1\nsyscw: 1\nread_bytes: 1\ncancelled_write_bytes: 1";
                fs::write(dir.join(name), format!("{others}\nwrite_bytes: {bytes}\n")).unwrap();
            }
        };
        let mut processes = HashMap::new();
        (0..5).for_each(|number| process(number, "any", [100, 100, 50, 1]));
        assert_eq!(sample(proc.path(), &mut processes, &|_| false), []);
        process(0, "graven-disk", [500, 500, 50, 2]);
        process(1, "overwrites", [500, 500, 50, 2]);
        process(2, "logs", [500, 500, 57, 2]);
        process(3, "writes elsewhere", [500, 500, 50, 1]);
        process(4, "shell", [500, 100, 450, 2]);
        let device = DirLocation::of(proc.path()).device;
        let writers = sample(proc.path(), &mut processes, &|other| other == device);
        let mut found = Vec::from_iter(writers.iter().map(|writer| (writer.name.as_str(), writer.bytes)));
        found.sort_unstable();
        assert_eq!(found, [("logs", 7), ("overwrites", 400)]);
    }

    #[test]
    fn names_a_process_only_if_the_device_got_its_bytes() {
        for (bytes, unassigned_bytes, other_bytes, expected) in [
            (2 << 20, 0, Some(3e6), "dd (2 MiB/s)"),
            (2 << 20, 0, None, "dd (2 MiB/s)"),
            (2 << 20, 0, Some(9e3), ""),
            (0, 2 << 20, Some(3e6), "dd (2 MiB/s)"),
            (0, 2 << 20, Some(1e6), ""),
            (0, 2 << 20, None, ""),
        ] {
            let writers = vec![Writer { name: "dd".to_owned(), bytes, unassigned_bytes }];
            assert_eq!(busiest(&[Sample { writers, other_bytes }], 1.0).concat(), expected);
        }
    }
}
