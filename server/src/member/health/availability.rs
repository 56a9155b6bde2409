//! A member that cannot serve sends its clients to other members.
//!
//! It rejects writes and linearizable reads, fails its readiness probes, and ends its watch streams. It still serves
//! serializable reads, lease renewals and maintenance, and it passes its liveness probes: a restart would not help.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base::threads::lock;
use net::front::grpc::{self, Code, Status, StreamWaker};
use replication::Lag;
use state::cluster::Membership;

use super::StartPhase;
use super::log_disk::{LogDisk, STALL_THRESHOLD};
use crate::Member;
use crate::logging::events;
use crate::member::writes::memory_overload;

/// The error for a write that was not proposed. etcd's Go client sends a write to another endpoint only after this
/// text, with which gRPC reports that a request was not sent.
pub(crate) const NOT_PROPOSED: Status = Status::fixed(Code::Unavailable, "there is no connection available");

/// The error for the reads that a learner serves once it is ready.
pub(crate) const LEARNER_NOT_READY: Status = Status::fixed(
    Code::Unavailable,
    "etcdserver: this learner is not ready: it is receiving the leader's data; use another member",
);

/// The error for Graven's own methods while a member with a witness waits for its peer after a start.
pub(crate) const WAITS_FOR_PEER: Status = Status::fixed(
    Code::Unavailable,
    "etcdserver: this member is not ready: it has no leader yet; see `gravenctl witness status`",
);

/// The state is sampled this many times per election timeout.
const SAMPLES_PER_ELECTION: u32 = 4;

/// Why this member cannot serve, although other members may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error("this member was removed from the cluster")]
    Removed,
    #[error("a write of this member's log hangs")]
    DiskStalled,
    #[error("this replica's data differs from the leader's; remove it and add it again without data")]
    Diverged,
    #[error(transparent)]
    Lagging(Lag),
}

impl Unavailable {
    /// The error for requests that clients retry after any `Unavailable`.
    pub(crate) fn status(self) -> Status {
        match self {
            Unavailable::Removed => grpc::STOPPED,
            Unavailable::Diverged => Status::new(Code::DataLoss, format!("etcdserver: {self}")),
            why => Status::new(Code::Unavailable, format!("etcdserver: {why}; use another member")),
        }
    }

    /// How long the state must last before watch streams end. A slow member may catch up soon, and a watch without
    /// `require-leader` accepts a delay.
    fn watch_grace(self, requires_leader: bool, election: Duration) -> Duration {
        match self {
            Unavailable::Removed | Unavailable::Diverged => Duration::ZERO,
            Unavailable::Lagging(Lag::Slow) if !requires_leader => 10 * election,
            _ => election,
        }
    }
}

#[derive(Default)]
pub(crate) struct Availability {
    is_removed: AtomicBool,
    is_stalled: AtomicBool,
    /// The default is [`StartPhase::Serving`], for a member that is assembled without a start.
    start_phase: AtomicU8,
    /// Whether the watch streams without `require-leader` end.
    ends_plain_watches: AtomicBool,
    /// Whether those with it end.
    ends_leader_watches: AtomicBool,
    /// How often the member has had no leader for a while.
    leader_losses: AtomicU64,
    /// The streams that are woken after a change.
    listeners: Mutex<HashMap<u64, StreamWaker>>,
}

impl Availability {
    pub(crate) fn listen(&self, id: u64, waker: StreamWaker) {
        lock(&self.listeners).insert(id, waker);
    }

    pub(crate) fn forget(&self, id: u64) {
        lock(&self.listeners).remove(&id);
    }

    fn wake_listeners(&self) {
        lock(&self.listeners).values().for_each(StreamWaker::wake);
    }

    /// A stream with `require-leader` ends when this count changes.
    pub(crate) fn leader_losses(&self) -> u64 {
        self.leader_losses.load(Ordering::Acquire)
    }

    pub(in crate::member) fn report_leader_loss(&self) {
        self.leader_losses.fetch_add(1, Ordering::Release);
        self.wake_listeners();
    }

    pub(crate) fn set_start_phase(&self, phase: StartPhase) {
        self.start_phase.store(phase as u8, Ordering::Release);
    }

    #[inline]
    pub(crate) fn start_phase(&self) -> StartPhase {
        use StartPhase::*;
        const BY_NUMBER: [StartPhase; 5] =
            [Serving, Starting, ReceivesSnapshot, WaitsForPeer, WaitsToEnableAuth];
        BY_NUMBER[usize::from(self.start_phase.load(Ordering::Acquire))]
    }

    pub(crate) fn is_unready_learner(&self) -> bool {
        self.start_phase() == StartPhase::ReceivesSnapshot
    }

    /// Until its start is complete, a member may have outdated permissions. So it names prefixes and clients to nobody.
    pub(crate) fn may_show_names(&self) -> bool {
        self.start_phase() == StartPhase::Serving
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    fn ends_watches(&self, requires_leader: bool) -> &AtomicBool {
        if requires_leader { &self.ends_leader_watches } else { &self.ends_plain_watches }
    }

    /// Decides which watch streams end. `outage` is why the member is unavailable and for how long, if it is. Returns
    /// whether the decision has changed.
    fn update_watches(&self, outage: Option<(Unavailable, Duration)>, election: Duration) -> bool {
        let mut has_changed = false;
        for requires_leader in [false, true] {
            let ends = outage.is_some_and(|(why, time)| time >= why.watch_grace(requires_leader, election));
            let ended = self.ends_watches(requires_leader).swap(ends, Ordering::AcqRel);
            has_changed |= ended != ends;
        }
        has_changed
    }
}

impl Member {
    /// Why this member rejects writes and linearizable reads, if it does. Takes no lock and reads no clock.
    pub(crate) fn unavailable(&self) -> Option<Unavailable> {
        let availability = &self.health.availability;
        if availability.is_removed() {
            Some(Unavailable::Removed)
        } else if self.is_diverged() {
            Some(Unavailable::Diverged)
        } else if availability.is_stalled.load(Ordering::Relaxed) {
            Some(Unavailable::DiskStalled)
        } else {
            self.status.lag().map(Unavailable::Lagging)
        }
    }

    /// The error with which a watch stream must end now, if any.
    pub(crate) fn watch_rejection(&self, requires_leader: bool) -> Option<Status> {
        if !self.health.availability.ends_watches(requires_leader).load(Ordering::Acquire) {
            return None;
        }
        let why = self.unavailable()?;
        Some(if requires_leader { grpc::NO_LEADER } else { why.status() })
    }

    /// Fails the requests in progress and all later ones. Does not block.
    pub(crate) fn on_removed(&self) {
        self.health.availability.is_removed.store(true, Ordering::Relaxed);
        self.handles.activity.record();
        self.writes.proposer.report_removal();
    }

    pub(crate) async fn wait_until_available(&self) {
        while self.unavailable().is_some() {
            self.sleep(self.election_timeout() / SAMPLES_PER_ELECTION).await;
        }
    }

    /// Detects a hung log disk, samples the lag of learners, and wakes the streams after each change.
    pub(crate) async fn monitor_availability(&self) {
        let availability = &self.health.availability;
        let election = self.election_timeout();
        let mut unavailable_since = None;
        loop {
            let interval = election / SAMPLES_PER_ELECTION;
            // A stall and a lag take several samples to develop, and these show their start.
            let is_waiting = !self.health.log_disk.stall_duration().is_zero()
                || self.status.applied() < self.status.commit();
            if is_waiting || unavailable_since.is_some() {
                self.sleep(interval).await;
            } else {
                self.next_poll(interval, self.idle_interval_with_peers().max(interval)).await;
            }

            let is_stalled = is_stalled(&self.members().get(), &self.health.log_disk);
            availability.is_stalled.store(is_stalled, Ordering::Relaxed);
            // Only the probes need the result.
            let _ = self.check_write_progress();
            self.measure_learners();

            let unavailable = self.unavailable();
            let has_changed = unavailable.is_some() != unavailable_since.is_some();
            if has_changed {
                events::serving_status_changed(unavailable.map(|why| why.to_string()));
            }
            unavailable_since = unavailable.map(|_| unavailable_since.unwrap_or_else(|| self.now()));

            let outage = unavailable.zip(unavailable_since.map(|since| self.elapsed(since)));
            let have_watches_changed = availability.update_watches(outage, election);
            if has_changed || have_watches_changed {
                availability.wake_listeners();
            }
        }
    }
}

/// Whether a hung log disk makes this member unavailable. The clients of the only voter have no alternative to waiting.
fn is_stalled(membership: &Membership, log_disk: &LogDisk) -> bool {
    membership.voters().count() > 1 && log_disk.check().is_err()
}

/// Detects that this member cannot write for a cause of its own, for the probes of readiness and health.
///
/// An overloaded member that makes progress is not stalled. A full disk has its own check, which a probe may exclude.
#[derive(Default)]
pub(super) struct WriteStalls(Mutex<Stalls>);

#[derive(Default)]
struct Stalls {
    apply: Stall,
    memory: Stall,
}

/// One kind of stall: a number that any progress changes, and since when it is the same.
#[derive(Default)]
struct Stall(Option<(u64, Instant)>);

impl Stall {
    /// `progress` is `None` while no write waits. Returns how long the number has been the same, if that is too long.
    fn sample(&mut self, progress: Option<u64>, now: impl Fn() -> Instant) -> Option<Duration> {
        let before = self.0.take();
        let progress = progress?;
        let since = match before {
            Some((old, since)) if old == progress => since,
            _ => now(),
        };
        self.0 = Some((progress, since));
        let time = now().saturating_duration_since(since);
        (time >= STALL_THRESHOLD).then_some(time)
    }
}

impl Member {
    /// Also takes a sample. A stall counts from the first sample that sees it.
    pub(crate) fn check_write_progress(&self) -> Result<(), String> {
        let mut stalls = lock(&self.health.write_stalls.0);
        if self.status.is_out_of_space() {
            *stalls = Stalls::default();
            return Ok(());
        }

        let applied = self.status.applied();
        // With peers, an uncommitted entry may be waiting for them.
        let has_own_work = applied < self.status.commit()
            || (self.can_read_locally()
                && (self.writes.proposer.pending() > 0 || applied < self.status.last_index()));
        let overload = memory_overload(&self.handles.memory);
        let apply_stall = stalls.apply.sample(has_own_work.then_some(applied), || self.now());
        let memory_stall = stalls.memory.sample(overload.map(|_| self.handles.memory.stops()), || self.now());

        let stopped =
            |time: Duration, why| Err(format!("writes have been stopped for {}s: {why}", time.as_secs()));
        if let Some((cause, time)) = overload.zip(memory_stall) {
            return stopped(time, cause.summary());
        }
        if let Some(time) = apply_stall {
            return stopped(time, "no entry is applied");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_hung_disk_makes_a_member_unavailable_only_if_there_is_another_voter() {
        let (log, began) = (wal::SyncMonitor::default(), Instant::now());
        let disk = LogDisk::new(log.clone(), Arc::new(move || began + Duration::from_secs(60)));
        let stalls =
            || ["V", "VL", "VV"].map(|members| is_stalled(&Membership::from_letters(members), &disk));
        assert_eq!(stalls(), [false; 3]);
        log.begin(began);
        assert_eq!(stalls(), [false, false, true]);
    }
}
