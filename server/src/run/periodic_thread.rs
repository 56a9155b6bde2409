//! One of the two threads `graven-watchdog`. It has the only short timer of an idle member, so these jobs share it:
//!
//! - It stops a member whose directory was moved or deleted.
//! - It advances the usage statistics.
//! - It logs the states of a witness, and takes the requests to force.
//! - It stores the age of a replica's data.
//! - It detects the pauses of an idle member.
//! - It retries the starts of threads that have failed, and warns of them.
//! - It measures whether a core is free for compression.
//! - It returns freed memory to the system.
//!
//! A disk can block it, so the other one reports stalled writes (`maintenance/disk_watchdog.rs`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use anyhow::{Context as _, Result};
use base::host::Cgroups;
use base::threads::CoreCount;
use features::usage::StatisticsUpdater;
use net::front::loops::MachineMeter;
use rustix::time::{ClockId, clock_gettime};
use server_base::allocator::Trimmer;
use state::data_dir::DataDir;

use super::force_requests::ForceRequests;
use super::replica_file::ReplicaFile;
use super::required_threads::FailedStarts;
use crate::Member;
use crate::apply::FailStop;
use crate::logging::events::WitnessLog;
use crate::maintenance::Watchdog;

const INTERVAL: Duration = StatisticsUpdater::TICK;
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// A sole member needs no polls for the times of revisions, and its next call wakes this thread.
const SOLE_IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// A part of the data directory is no longer at its path.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct DirectoryGone(pub(super) io::Error);

/// Dropping it ends the thread.
pub(super) struct PeriodicThread {
    watchdog: Watchdog,
    attach: mpsc::Sender<Attached>,
}

/// What the thread gets once the log is replayed.
struct Attached {
    updater: StatisticsUpdater,
    member: Arc<Member>,
    witness_log: WitnessLog,
    force: ForceRequests,
    replica_file: ReplicaFile,
    cpu_monitor: CpuMonitor,
    failed_starts: FailedStarts,
    trimmer: Trimmer,
}

impl PeriodicThread {
    pub(super) fn start(data_dir: Arc<DataDir>, fail_stop: FailStop) -> Result<PeriodicThread> {
        data_dir.check()?;
        let (attach, inbox) = mpsc::channel();
        let watchdog = Watchdog::spawn(move |stopped| {
            let mut attached: Option<Attached> = None;
            while !stopped.load(Ordering::Acquire) {
                base::threads::retry_starts();
                if let Err(error) = data_dir.check() {
                    return fail_stop(&DirectoryGone(error));
                }
                attached = attached.or_else(|| inbox.try_recv().ok());
                match &mut attached {
                    Some(attached) => attached.step_and_sleep(stopped),
                    None => thread::park_timeout(INTERVAL),
                }
            }
        });
        let watchdog = watchdog.context("cannot start the thread that checks the data directory")?;
        Ok(PeriodicThread { watchdog, attach })
    }

    /// From now on the thread advances the statistics, and wakes less often while `member` is idle.
    pub(super) fn attach(
        &self,
        member: &Arc<Member>,
        updater: StatisticsUpdater,
        force: ForceRequests,
        replica_file: ReplicaFile,
        cpu_monitor: CpuMonitor,
    ) {
        self.watchdog
            .thread
            .iter()
            .for_each(|thread| member.handles.activity.register(thread.thread().clone()));
        // The thread may have ended already, and has then reported why.
        let _ = self.attach.send(Attached {
            updater,
            member: Arc::clone(member),
            witness_log: WitnessLog::default(),
            force,
            replica_file,
            cpu_monitor,
            failed_starts: FailedStarts::default(),
            trimmer: Trimmer::default(),
        });
    }
}

impl Attached {
    fn step_and_sleep(&mut self, stopped: &AtomicBool) {
        self.updater.step();
        self.member.reads.space.follow(self.member.reader(), self.member.metrics().front());
        self.cpu_monitor.step();
        self.failed_starts.warn();
        self.trimmer.step(self.member.handles.activity.is_idle());
        self.witness_log.observe(self.member.witness_view().as_ref(), Instant::now());
        self.replica_file.save_if_due(&self.member);
        self.force.poll(&self.member, Instant::now());
        if !self.member.handles.activity.is_idle() {
            return thread::park_timeout(INTERVAL);
        }
        let mut left = if self.member.is_sole_member() { SOLE_IDLE_INTERVAL } else { IDLE_INTERVAL };
        if self.updater.is_confirming() {
            self.sleep_while_idle(INTERVAL, stopped);
            self.updater.take_confirmation();
            left -= INTERVAL;
        }
        self.sleep_while_idle(left, stopped);
    }

    fn sleep_while_idle(&self, time: Duration, stopped: &AtomicBool) {
        if self.member.handles.activity.is_idle() && !stopped.load(Ordering::Acquire) {
            let started = Instant::now();
            thread::park_timeout(time);
            self.member.record_delay(started.elapsed().saturating_sub(time));
        }
    }
}

/// The compression of fewer bytes takes a few percent of a core. A saturated machine must reach this rate while it
/// compresses, or it never skips: three members that share two slow cores reach 13 MB a second.
const MIN_BYTES_PER_SECOND: f64 = 10e6;
/// The kernel counts idle time in steps of 10 ms.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// Decides whether a member lacks the CPU time to compress its log and its streams to peers.
///
/// Bytes on a disk and between zones cost money, and an idle core costs nothing. So compression may be skipped only
/// while it has much work and no core is free. Whether skipping is also faster is measured for each disk and link.
pub(super) struct CpuMonitor {
    log: wal::SyncMonitor,
    machine: MachineMeter,
    load: Load,
    last: Totals,
}

struct Totals {
    at: Instant,
    /// Before compression.
    log_bytes: u64,
    cpu_time: Duration,
}

struct Load {
    /// Those that the member may use.
    cores: f64,
    /// A moving average, so that one stall or burst decides nothing.
    bytes_per_second: f64,
}

impl CpuMonitor {
    pub(super) fn new(log: wal::SyncMonitor, cores: CoreCount) -> CpuMonitor {
        let counted = cores.get().min(CoreCount::detected().get()) as f64;
        // The count rounds a quota up, but the member gets no more time than the quota.
        let cores = counted.min(Cgroups::own().cpu_quota().map_or(counted, |quota| quota.cpus));
        let load = Load { cores, bytes_per_second: 0.0 };
        CpuMonitor { last: Totals::now(&log), log, machine: MachineMeter::default(), load }
    }

    /// Call it several times a second under load.
    pub(super) fn step(&mut self) {
        if self.last.at.elapsed() < MIN_INTERVAL {
            return;
        }
        let now = Totals::now(&self.log);
        let seconds = (now.at - self.last.at).as_secs_f64();
        let bytes_per_second = (now.log_bytes - self.last.log_bytes) as f64 / seconds;
        let used_cores = now.cpu_time.saturating_sub(self.last.cpu_time).as_secs_f64() / seconds;
        let lacks_cpu = self.load.lacks_cpu(bytes_per_second, used_cores, || self.machine.idle_cores());
        self.log.cpu_shortage().set(lacks_cpu);
        self.last = now;
    }
}

impl Totals {
    fn now(log: &wal::SyncMonitor) -> Totals {
        let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        Totals { at: Instant::now(), log_bytes: log.frame_bytes().0, cpu_time }
    }
}

impl Load {
    /// It asks for the machine's `idle_cores` only at a high rate. The first result only starts their measurement.
    fn lacks_cpu(
        &mut self,
        bytes_per_second: f64,
        used_cores: f64,
        idle_cores: impl FnOnce() -> Option<f64>,
    ) -> bool {
        let average = self.bytes_per_second.midpoint(bytes_per_second);
        let previous = mem::replace(&mut self.bytes_per_second, average);
        if average < MIN_BYTES_PER_SECOND {
            return false;
        }
        let free_cores = idle_cores().unwrap_or(self.cores).min(self.cores - used_cores);
        previous >= MIN_BYTES_PER_SECOND && free_cores < 1.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_lacks_cpu_only_at_a_high_rate_without_a_free_core() {
        for (cores, rate, used, idle, expected) in [
            (2.0, 50e6, 0.6, Some(0.4), true),
            (2.0, 13e6, 0.6, Some(0.0), true),
            (2.0, 7e6, 0.6, Some(0.0), false),
            (64.0, 300e6, 9.0, Some(55.0), false),
            // A quota on a large machine.
            (4.0, 300e6, 3.5, Some(60.0), true),
            (4.0, 300e6, 3.5, None, true),
            (4.0, 300e6, 2.5, None, false),
        ] {
            let mut load = Load { cores, bytes_per_second: rate };
            assert_eq!(load.lacks_cpu(rate, used, || idle), expected, "{cores}, {rate}, {used}, {idle:?}");
        }
    }

    #[test]
    fn one_burst_or_stall_decides_nothing() {
        let mut load = Load { cores: 2.0, bytes_per_second: 0.0 };
        let results = [25e6, 0.0, 40e6, 40e6, 0.0, 0.0].map(|rate| load.lacks_cpu(rate, 2.0, || Some(0.0)));
        assert_eq!(results, [false, false, false, true, true, false]);
    }
}
