//! Finds stalls of the disk at any moment of a run, also in calls that no load times.
//!
//! A thread polls the bytes that this process and the device have written. If they stop rising, the process is idle or
//! waits for the disk. One small sync, the test sync, then tells which. So a running load gets no additional I/O.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{self, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use base::host::{self, Io};
use base::threads::lock;
use bench::measure::machine::Device;
use bench::measure::units::seconds;
use bench::measure::{BLOCK, Error, PauseMonitor, Result, WorkDir, cpu, read_trimmed};

use crate::OWNER;
use crate::document::{Kind, Measurement, Verdict};
use crate::verdict::rules::STALL_US;

const TEST_FILE: &str = "test-sync";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// In seconds. A shorter gap is not recorded.
const MIN_GAP: f64 = 0.075;
/// The seconds without progress after which the test sync starts.
const TEST_AFTER: f64 = 0.2;
/// Less than this from the process is a line of output, and from the device it may be the test sync itself.
const MIN_PROGRESS_BYTES: [u64; 2] = [256, 64 << 10];
/// The writes of this many polls may still be in a queue.
const QUEUED_POLLS: usize = 2;
/// The seconds before a gap in which a cache may have taken writes faster than the disk does.
const CACHE_WINDOWS: [f64; 4] = [0.1, 0.5, 2.0, 8.0];
/// The most unsynced bytes that a cache is assumed to hold.
const MAX_CACHED_BYTES: f64 = (128 << 20) as f64;
/// With more CPU time, the process was computing and not waiting.
const MAX_CPU_SHARE: f64 = 0.25;
/// In seconds. A shorter stall may be mostly the idle time before the test sync.
const MIN_LONGEST_STALL: f64 = 0.5;
/// One call can need several syncs, so a gap must exceed this multiple of a put.
const MIN_PUT_RATIO: f64 = 4.0;

/// A time in which no write completed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Gap {
    /// Seconds since the start of the monitor.
    pub(crate) from: f64,
    /// Without the pauses of the machine.
    pub(crate) seconds: f64,
    /// Whether a small call is known to have waited for the disk. Otherwise the process may have been idle.
    pub(crate) is_stall: bool,
    /// The bytes of the writes just before and just after the gap.
    pub(crate) queued_bytes: f64,
    /// The bytes in each of `CACHE_WINDOWS`.
    pub(crate) recent_bytes: [f64; 4],
    /// The bytes a second of the load that was running, or 0. Large writes can be much faster than the burst.
    pub(crate) load_rate: f64,
    /// The usual seconds of one of its writes. They can also be much slower than a burst that had credit.
    pub(crate) load_latency: f64,
}

impl Gap {
    /// The time for the bytes that were pending, on a disk with at least this rate.
    fn transfer_seconds(&self, rate: f64) -> f64 {
        let windows = CACHE_WINDOWS.into_iter().zip(self.recent_bytes);
        // What exceeds the cache has reached the disk.
        let bulk_rate =
            windows.clone().map(|(seconds, bytes)| (bytes - MAX_CACHED_BYTES) / seconds).fold(rate, f64::max);
        let cached = windows.map(|(seconds, bytes)| bytes.min(MAX_CACHED_BYTES) / bulk_rate - seconds);
        cached.fold(self.queued_bytes / rate, f64::max)
    }

    /// Whether the disk's ordinary latency or throughput explains most of the gap.
    fn is_expected(&self, disk: &Measurement) -> bool {
        let transfer =
            disk.burst_bytes_per_second.map_or(0.0, |rate| self.transfer_seconds(rate.max(self.load_rate)));
        let transfer = transfer.max(self.load_latency);
        self.seconds < (2.0 * transfer).max(MIN_PUT_RATIO * disk.graven.put_us / 1e6).max(MIN_GAP)
    }
}

/// Watches the disk until its last clone is dropped.
#[derive(Clone)]
pub(crate) struct StallMonitor {
    record: Arc<Record>,
}

struct Record {
    started: Instant,
    pauses: PauseMonitor,
    /// The thread holds this lock during a test sync, and does nothing while another thread holds it.
    gaps: Mutex<Vec<Gap>>,
    /// The thread also does nothing while this is set.
    is_idle: AtomicBool,
    /// A sentence for each long wait that may or may not have been a stall.
    doubts: Mutex<Vec<String>>,
}

impl Record {
    fn now(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    fn gap_since(&self, from: f64, is_stall: bool) -> Option<Gap> {
        let whole = self.now() - from;
        let paused = self.pauses.paused_since(self.started + Duration::from_secs_f64(from)).as_secs_f64();
        let seconds = if paused > whole / 2.0 || !is_stall { whole - paused } else { whole };
        (seconds >= MIN_GAP).then_some(Gap { from, seconds, is_stall, ..Gap::default() })
    }
}

impl StallMonitor {
    pub(crate) fn start() -> StallMonitor {
        let (started, pauses) = (Instant::now(), PauseMonitor::start());
        let (gaps, is_idle, doubts) = Default::default();
        StallMonitor { record: Arc::new(Record { started, pauses, gaps, is_idle, doubts }) }
    }

    pub(crate) fn started(&self) -> Instant {
        self.record.started
    }

    /// Counts all the time of a short `call` as a wait for the disk.
    pub(crate) fn time<T>(&self, call: impl FnOnce() -> T) -> T {
        let mut gaps = lock(&self.record.gaps);
        let cpu_seconds = || (cpu::of_thread() + cpu::wait_of_thread()).as_secs_f64();
        let (from, cpu_before) = (self.record.now(), cpu_seconds());
        let result = call();
        gaps.extend(self.record.gap_since(from + (cpu_seconds() - cpu_before).max(0.0), true));
        result
    }

    /// Times a `call` that uses `files`, unless one of them is on another file system than `dir`.
    pub(crate) fn time_if_on_disk<'a, T>(
        &self,
        dir: &Path,
        files: impl IntoIterator<Item = &'a Option<PathBuf>>,
        call: impl FnOnce() -> T,
    ) -> T {
        let device = |path: &Path| {
            Some(path::absolute(path).ok()?.ancestors().find_map(|path| path.metadata().ok())?.dev())
        };
        let own = self.time(|| device(dir));
        if files.into_iter().flatten().all(|file| device(file) == own) { self.time(call) } else { call() }
    }

    /// Makes no test sync during `call`, and does not count its time.
    pub(crate) fn while_idle<T>(&self, call: impl FnOnce() -> T) -> T {
        let was_idle = self.record.is_idle.swap(true, Ordering::Relaxed);
        // Waits for a test sync that has already begun.
        drop(lock(&self.record.gaps));
        let result = call();
        self.record.is_idle.store(was_idle, Ordering::Relaxed);
        result
    }

    /// Runs a `call` that can be slow on a good disk. If it lasts as long as a stall, that is only a doubt.
    pub(crate) fn time_bulk<T>(&self, name: &str, call: impl FnOnce() -> T) -> T {
        let from = self.record.now();
        let result = self.while_idle(call);
        if let Some(gap) = self.record.gap_since(from, false).filter(|gap| gap.seconds * 1e6 > STALL_US) {
            let time = seconds(gap.seconds);
            let doubt =
                format!("{name} took {time}; it can be slow on a good disk, so it is not counted as a stall");
            lock(&self.record.doubts).push(doubt);
        }
        result
    }

    /// Names the long waits that were not counted.
    pub(crate) fn with_doubts(&self, mut verdict: Verdict, kind: Kind) -> Verdict {
        let doubts = lock(&self.record.doubts);
        verdict.doubts.extend_from_slice(&doubts);
        // The other commands print only the summary.
        if kind != Kind::Qualify {
            verdict.summary.extend(doubts.iter().map(|doubt| format!("but: {doubt}")));
        }
        verdict
    }

    /// Counts the `latency` of a small call that has just ended.
    pub(crate) fn add_wait(&self, latency: Duration) {
        if latency.as_secs_f64() >= MIN_GAP {
            let gap = self.record.gap_since(self.record.now() - latency.as_secs_f64(), true);
            lock(&self.record.gaps).extend(gap);
        }
    }

    /// Makes a test sync now, and counts its time.
    pub(crate) fn time_test_sync(&self, work: &WorkDir) -> Result<()> {
        self.time(|| test_sync(&work.path().join(TEST_FILE))).map_err(Error::io("write in", work.path()))
    }

    /// Creates the work directory, and watches its disk from then on.
    pub(crate) fn create_work_dir(&self, dir: &Path) -> Result<WorkDir> {
        // A killed run may have left terabytes, whose removal is slow on any disk.
        let has_leftover = self.time(|| dir.join(OWNER.directory()).exists());
        let create = || WorkDir::create(dir, OWNER);
        let work = if has_leftover {
            self.time_bulk("removing the files of an earlier run", create)
        } else {
            self.time(create)
        }?;
        let file = work.path().join(TEST_FILE);
        self.time(|| fs::write(&file, [0; BLOCK])).map_err(Error::io("write", &file))?;
        let device = self.time(|| Device::of(dir));
        let (since, cpu_before) = (self.record.now(), cpu::of_process());
        let mut poller = Poller { device, totals: [0; 2], recent: VecDeque::new(), since, cpu_before };
        poller.totals = poller.read_totals();
        let record = Arc::downgrade(&self.record);
        thread::spawn(move || {
            while let Some(record) = record.upgrade() {
                poller.step(&record, &file);
                thread::sleep(POLL_INTERVAL);
            }
        });
        Ok(work)
    }

    /// Records the speed of a load that has just ended. Durable writes leave nothing in a cache.
    pub(crate) fn describe_load(&self, began: Instant, bytes_in_flight: f64, latency: f64, is_durable: bool) {
        let from = began.saturating_duration_since(self.record.started).as_secs_f64();
        for gap in lock(&self.record.gaps).iter_mut().filter(|gap| gap.from + gap.seconds / 2.0 >= from) {
            gap.load_rate = bytes_in_flight / latency;
            gap.load_latency = latency;
            if is_durable {
                gap.recent_bytes.fill(0.0);
            }
        }
    }

    /// The gaps so far that are too long for a disk of this speed.
    pub(crate) fn gaps(&self, disk: &Measurement) -> Vec<Gap> {
        lock(&self.record.gaps).iter().filter(|gap| !gap.is_expected(disk)).copied().collect()
    }

    /// Raises the longest stall of `measurement` to that of the whole run.
    pub(crate) fn add_to(&self, measurement: &mut Measurement) {
        let stalls =
            self.gaps(measurement).into_iter().filter(|gap| gap.is_stall && gap.seconds >= MIN_LONGEST_STALL);
        let longest = stalls.map(|gap| gap.seconds).fold(0.0, f64::max);
        // A load that met the same stall has timed it more exactly.
        if (longest - TEST_AFTER) * 1e6 > measurement.longest_stall_us {
            measurement.longest_stall_us = (longest * 1e6).round();
        }
    }
}

struct Poller {
    device: Option<Device>,
    /// The bytes that the process and the device have written.
    totals: [u64; 2],
    /// The time and the bytes of the last polls that found progress.
    recent: VecDeque<(f64, u64)>,
    /// The start of the current gap.
    since: f64,
    /// The CPU time of the process at that moment.
    cpu_before: Duration,
}

impl Poller {
    fn read_totals(&self) -> [u64; 2] {
        [written_with_children(), self.device.as_ref().and_then(Device::written_bytes).unwrap_or(0)]
    }

    /// The bytes since the last poll, if they are progress.
    fn poll(&mut self, min_bytes: [u64; 2]) -> Option<u64> {
        let mut totals = self.read_totals();
        // The bytes of a child can be missing while it ends. Their return is no progress.
        totals[0] = totals[0].max(self.totals[0]);
        let before = std::mem::replace(&mut self.totals, totals);
        let increases = [0, 1].map(|at| totals[at].saturating_sub(before[at]));
        increases.into_iter().zip(min_bytes).filter(|(bytes, min)| bytes >= min).map(|(bytes, _)| bytes).max()
    }

    fn begin_gap(&mut self, record: &Record) {
        self.since = record.now();
        self.cpu_before = cpu::of_process();
    }

    fn was_computing(&self, record: &Record) -> bool {
        cpu::of_process().saturating_sub(self.cpu_before).as_secs_f64()
            > (record.now() - self.since) * MAX_CPU_SHARE
    }

    fn end_gap(&mut self, record: &Record, is_stall: bool, bytes: u64) -> Option<Gap> {
        // Some kernels and sandboxes do not count the bytes of a process.
        let counts = is_stall || (self.totals[0] > 0 && !self.was_computing(record));
        let last_bytes =
            |polls| self.recent.iter().rev().take(polls).map(|(_, bytes)| *bytes as f64).sum::<f64>();
        let polls_in =
            |seconds: f64| self.recent.iter().filter(|(at, _)| *at >= self.since - seconds).count();
        let gap = record.gap_since(self.since, is_stall).filter(|_| counts).map(|gap| Gap {
            queued_bytes: last_bytes(QUEUED_POLLS) + bytes as f64,
            recent_bytes: CACHE_WINDOWS.map(polls_in).map(last_bytes),
            ..gap
        });
        self.begin_gap(record);
        self.recent.push_back((self.since, bytes));
        let [.., longest_window] = CACHE_WINDOWS;
        while self.recent.len() > QUEUED_POLLS && self.recent[0].0 < self.since - longest_window {
            self.recent.pop_front();
        }
        gap
    }

    fn step(&mut self, record: &Record, file: &Path) {
        let Some(mut gaps) = record.gaps.try_lock().ok().filter(|_| !record.is_idle.load(Ordering::Relaxed))
        else {
            self.begin_gap(record);
            return;
        };
        if let Some(bytes) = self.poll([MIN_PROGRESS_BYTES[0], 1]) {
            gaps.extend(self.end_gap(record, false, bytes));
        } else if record.now() - self.since >= TEST_AFTER {
            if self.was_computing(record) {
                self.begin_gap(record);
            }
            thread::scope(|scope| {
                let began = record.now();
                // The load reports the errors of the disk.
                let sync = scope.spawn(|| test_sync(file).is_ok());
                let mut has_ended = false;
                while !has_ended {
                    thread::sleep(POLL_INTERVAL);
                    has_ended = sync.is_finished();
                    if let Some(bytes) = self.poll(MIN_PROGRESS_BYTES).or(has_ended.then_some(0)) {
                        let is_stall = record.gap_since(began, true).is_some();
                        gaps.extend(self.end_gap(record, is_stall, bytes));
                    }
                }
            });
        }
    }
}

/// The bytes of this process and of the children of its main thread, such as the member of a prediction. The kernel
/// adds those of a child that has ended to its parent's.
fn written_with_children() -> u64 {
    let list = format!("/proc/self/task/{}/children", std::process::id());
    let children = read_trimmed(Path::new(&list)).unwrap_or_default();
    let processes = ["self"].into_iter().chain(children.split_whitespace());
    processes.filter_map(|process| host::read::<Io>(format!("/proc/{process}/io"))).map(|io| io.wchar).sum()
}

fn test_sync(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.write_all_at(&[1], 0)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_missing_in_one_poll_do_not_count_again() {
        let totals = [1 << 60, 0];
        let mut poller =
            Poller { device: None, totals, recent: VecDeque::new(), since: 0.0, cpu_before: Duration::ZERO };
        assert_eq!(poller.poll(MIN_PROGRESS_BYTES), None);
        assert_eq!(poller.totals, totals);
    }

    #[test]
    fn a_stall_in_a_load_is_judged_by_the_rate_of_that_load() {
        let stall = Gap { from: 10.0, seconds: 4.0, is_stall: true, queued_bytes: 8e6, ..Gap::default() };
        let stall = Gap { recent_bytes: [2e6, 10e6, 120e6, 120e6], ..stall };
        for (began, latency, is_durable, burst_rate, longest_us) in [
            (5, 0.07, false, 2e6, 4e6),
            (5, 0.4, true, 2e6, 4e6),
            (5, 0.4, false, 2e6, 0.0),
            (5, 5.0, true, 1e8, 0.0),
            (15, 0.07, true, 2e6, 0.0),
        ] {
            let monitor = StallMonitor::start();
            lock(&monitor.record.gaps).push(stall);
            monitor.describe_load(monitor.started() + Duration::from_secs(began), 4e6, latency, is_durable);
            let mut disk = Measurement { burst_bytes_per_second: Some(burst_rate), ..Measurement::default() };
            monitor.add_to(&mut disk);
            assert_eq!(disk.longest_stall_us, longest_us);
        }
    }

    #[test]
    fn neither_idle_time_nor_a_large_write_to_a_slow_disk_is_a_stall() {
        let stall = Gap { seconds: 6.0, is_stall: true, ..Gap::default() };
        let steady = |rate: f64| Gap { recent_bytes: CACHE_WINDOWS.map(|seconds| seconds * rate), ..stall };
        for (gap, rate, longest_us) in [
            (stall, 1e6, 6e6),
            (Gap { is_stall: false, ..stall }, 1e6, 0.0),
            (Gap { queued_bytes: 4e6, ..stall }, 1e8, 6e6),
            (Gap { queued_bytes: 4e6, ..stall }, 1e6, 0.0),
            (Gap { recent_bytes: [4e6, 20e6, 32e6, 32e6], ..stall }, 5e6, 0.0),
            (steady(5e6), 5e6, 6e6),
            (steady(500e6), 5e6, 6e6),
        ] {
            let monitor = StallMonitor::start();
            lock(&monitor.record.gaps).push(gap);
            let mut disk = Measurement { burst_bytes_per_second: Some(rate), ..Measurement::default() };
            monitor.add_to(&mut disk);
            assert_eq!(disk.longest_stall_us, longest_us);
        }
    }
}
