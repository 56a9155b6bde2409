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
use std::{io, thread};

use anyhow::{Context as _, Result};
use features::usage::StatisticsUpdater;
use server_base::allocator::Trimmer;
use state::data_dir::DataDir;

use super::cpu_monitor::CpuMonitor;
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
