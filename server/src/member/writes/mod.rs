//! The write path of a member: from an admitted request to raft's queue. `propose.rs` shows the steps.
//!
//! A write first meets the limits of `gravenctl limit` (`limit_checks.rs`) and the quota (`quota.rs`).
//! One that returns many keys also reserves memory.
//!
//! A write that is rejected here never reaches the log. Nothing here is durable, and nothing here acknowledges a
//! write: apply does that, after the commit. So a crash loses only writes whose clients have no result yet.
//!
//! These are all bounds of a client's write. At a bound the write waits (`waiting_writes.rs`), and gets
//! `too many requests` only if it finds no room in time, or no memory to wait in.
//!
//! | [`Overload`] | bound | measured in |
//! |---|---|---|
//! | `Checkpoint` | changes in memory: four times `--checkpoint-bytes` | `engine/src/maintenance/checkpoint_policy.rs` |
//! | `Checkpoint` | new extents that wait to be written | `engine/src/maintenance/backpressure.rs` |
//! | `Compaction` | the history that the sweep has yet to remove | `engine/src/maintenance/sweep_schedule.rs` |
//! | `Apply` | [`MAX_UNAPPLIED_ENTRIES`], if they exceed one batch | [`replication::Status::apply_backlog`] |
//! | `Log` | the number and the bytes of pending proposals | [`replication::Limits`], as raft's queue takes them |
//!
//! A write's [`Class`] lets it exceed some of them. The member's own proposals meet only the last. A leader
//! with a backlog holds proposals (`replication/src/raft_core/propose.rs`), which then count as pending on each member.

mod limit_checks;
mod loop_batches;
mod propose;
mod quota;
mod waiting_writes;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use features::diagnosis::Overload;
pub(crate) use limit_checks::Puts;
use loop_batches::LoopBatches;
use net::front::loops::LoopId;
use quota::QuotaCompaction;
use replication::{LARGE_PROPOSAL_BYTES, Proposer, SpaceEffect};
use state::kv::{Operation, RequestIds};
use state::maintenance::{MemoryEffect, MemoryPressure};
use waiting_writes::WaitingWrites;

use crate::apply::Waiter;

/// The writes that are on their way to raft's queue.
pub(crate) struct WriteState {
    /// Raft's queue.
    pub(crate) proposer: Proposer<Waiter>,
    /// Generates ids for proposals and leases.
    pub(crate) ids: RequestIds,
    batches: LoopBatches,
    bounds: WriteBounds,
    waiting: WaitingWrites,
    quota_compaction: QuotaCompaction,
}

impl WriteState {
    /// `loops` is the number of event loops.
    pub(crate) fn new(proposer: Proposer<Waiter>, ids: RequestIds, loops: usize) -> WriteState {
        WriteState {
            batches: LoopBatches::new(loops, &proposer),
            proposer,
            ids,
            bounds: WriteBounds::default(),
            waiting: WaitingWrites::default(),
            quota_compaction: QuotaCompaction::default(),
        }
    }

    /// Collects the loop's proposals and linearizable reads until [`Member::end_batch`](crate::Member::end_batch).
    #[inline]
    pub(crate) fn begin_batch(&self, id: LoopId) {
        self.batches.begin(id);
    }

    /// When the oldest write arrived that waits for room.
    pub(crate) fn waiting_since(&self) -> Option<Instant> {
        self.waiting.oldest_arrival()
    }
}

/// Entries that are committed but not applied, as in etcd.
const MAX_UNAPPLIED_ENTRIES: u64 = 5000;
const MAX_SMALL_BYTES: usize = 1 << 10;
/// A flood of small writes uses this up at once, and then waits too.
const RESERVED_SMALL_WRITES: u32 = 1024;
/// What a waiting call takes beside its proposal.
const CALL_BYTES: usize = 2 << 10;
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Writes of one class meet the same bounds, and keep their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    /// Like `Freeing`. It releases locks, so it has twice the unapplied entries, as with etcd's gate `PriorityRequest`.
    Revocation,
    /// Has twice the memory for changes, and never waits for a compaction.
    Freeing,
    /// Like `Freeing` for [`RESERVED_SMALL_WRITES`] each time that other writes are stopped.
    Small,
    Medium,
    /// Leaves an eighth of the pending bytes to the others.
    Large,
}

impl Class {
    const COUNT: usize = Class::Large as usize + 1;

    #[inline]
    fn of(waiter: &Waiter, effect: SpaceEffect, bytes: usize) -> Class {
        match effect {
            SpaceEffect::Needs if bytes <= MAX_SMALL_BYTES => Class::Small,
            SpaceEffect::Needs if bytes < LARGE_PROPOSAL_BYTES => Class::Medium,
            SpaceEffect::Needs => Class::Large,
            SpaceEffect::Frees if waiter.kind == Operation::LeaseRevoke.kind() => Class::Revocation,
            SpaceEffect::Frees => Class::Freeing,
        }
    }

    fn space_effect(self) -> SpaceEffect {
        if matches!(self, Class::Revocation | Class::Freeing) {
            SpaceEffect::Frees
        } else {
            SpaceEffect::Needs
        }
    }

    /// Waiting writes may take as much memory as pending ones. Each class leaves a 16th of it to those above.
    fn max_waiting_bytes(self, max_pending_bytes: usize) -> usize {
        max_pending_bytes / 16 * (16 - self as usize)
    }
}

/// The last fifth of the client's time is for the write itself, or for the error to reach the client.
fn max_wait(now: Instant, deadline: Option<Instant>, request_timeout: Duration) -> Duration {
    let Some(deadline) = deadline else { return request_timeout };
    MAX_WAIT.min(deadline.saturating_duration_since(now) / 5 * 4)
}

/// Why writes that add data are stopped, if they are.
#[inline]
pub(in crate::member) fn memory_overload(memory: &MemoryPressure) -> Option<Overload> {
    if !memory.rejects(MemoryEffect::Grows) {
        return None;
    }
    Some(if memory.is_due_to_compaction() { Overload::Compaction } else { Overload::Checkpoint })
}

#[derive(Default)]
struct WriteBounds {
    /// Those that were admitted since other writes were stopped.
    small_writes: AtomicU32,
}

impl WriteBounds {
    /// Checks the bounds that come before raft's queue. Below them it only reads, so event loops do not contend.
    #[inline]
    fn admit(&self, class: Class, unapplied: u64, memory: &MemoryPressure) -> Result<(), Overload> {
        let max_unapplied =
            if class == Class::Revocation { 2 * MAX_UNAPPLIED_ENTRIES } else { MAX_UNAPPLIED_ENTRIES };
        if unapplied > max_unapplied {
            return Err(Overload::Apply);
        }
        let Some(cause) = memory_overload(memory) else {
            if self.small_writes.load(Ordering::Relaxed) != 0 {
                self.small_writes.store(0, Ordering::Relaxed);
            }
            return Ok(());
        };
        if memory.rejects(MemoryEffect::Frees) {
            return Err(cause);
        }
        match class {
            Class::Revocation | Class::Freeing => Ok(()),
            Class::Small if self.take_reserved_write() => Ok(()),
            _ => Err(cause),
        }
    }

    /// False if all [`RESERVED_SMALL_WRITES`] are used up.
    fn take_reserved_write(&self) -> bool {
        let one_more = |used| (used < RESERVED_SMALL_WRITES).then(|| used + 1);
        self.small_writes.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use engine::MemoryPressure::{Full, Overfull, Urgent};

    use super::*;

    #[test]
    fn a_limited_number_of_small_writes_is_accepted_each_time_the_memory_is_full() {
        let (bounds, memory) = (WriteBounds::default(), MemoryPressure::default());
        let accepted = |level, class| {
            memory.set(level, false);
            (0..2000).filter(|_| bounds.admit(class, 0, &memory).is_ok()).count()
        };
        for _ in 0..2 {
            assert_eq!(accepted(Urgent, Class::Medium), 2000);
            assert_eq!(accepted(Overfull, Class::Small), 0);
            assert_eq!(accepted(Full, Class::Freeing), 2000);
            assert_eq!(accepted(Full, Class::Medium), 0);
            assert_eq!(accepted(Full, Class::Small), 1024);
        }
    }

    #[test]
    fn a_lagging_member_stops_revocations_last() {
        let (bounds, memory) = (WriteBounds::default(), MemoryPressure::default());
        let first =
            |class| (0..20_000).find(|count| bounds.admit(class, *count, &memory) == Err(Overload::Apply));
        assert_eq!([Class::Small, Class::Revocation].map(first), [Some(5001), Some(10_001)]);
    }

    #[test]
    fn a_wait_ends_before_the_deadline() {
        let (now, seconds) = (Instant::now(), Duration::from_secs);
        let wait = |left: Option<u64>| max_wait(now, left.map(|left| now + seconds(left)), seconds(7));
        assert_eq!([None, Some(0), Some(5), Some(30), Some(9999)].map(wait), [7, 0, 4, 24, 60].map(seconds));
    }
}
