//! The status of a member that runs raft. The driver of `graven-replication` writes it, and any thread may read it.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::witness::WitnessStatus;

/// Shared counters and gauges. Each is read independently of the others. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Status {
    cells: Arc<Cells>,
}

/// The leader's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    /// Member ID.
    pub id: u64,
    /// The last index that it has acknowledged in this term.
    pub matched: u64,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// It has responded within an election timeout, and has not been reported unreachable since.
    pub is_active: bool,
    /// A snapshot is being sent to it.
    pub gets_snapshot: bool,
}

/// Why a member cannot keep up with its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lag {
    /// The disk of the log or of the state has no space for committed entries.
    #[error("this member is behind the leader because its disk is full")]
    DiskFull = 1,
    /// Committed entries are not applied within two election timeouts, for any other reason.
    #[error("this member is more than two election timeouts behind the leader")]
    Slow = 2,
}

/// The estimated CPU time of a serial stage; see [`Status::stage_cpu_times`].
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct StageTime {
    pub total_nanos: AtomicU64,
    /// The mean of the recent measurements; 0 before the first.
    pub mean_nanos: AtomicU64,
}

/// The values behind a [`Status`].
///
/// The order of the fields matters. Each `StageTime` has its own cache line, so the times separate the values that each
/// request reads from those that each batch writes.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Cells {
    pub member_id: AtomicU64,
    pub cluster_id: AtomicU64,
    pub term: AtomicU64,
    pub leader: AtomicU64,
    pub apply_backlog: AtomicU64,
    pub last_index_at_start: AtomicU64,
    pub expects_leader: AtomicBool,
    pub is_learner: AtomicBool,
    pub is_recovering: AtomicBool,
    pub is_out_of_space: AtomicBool,
    /// A `Lag`, or 0.
    lag: AtomicU8,
    pub raft_time: StageTime,
    pub log_time: StageTime,
    pub apply_time: StageTime,
    pub finish_time: StageTime,
    pub send_time: StageTime,
    pub commit: AtomicU64,
    pub applied: AtomicU64,
    pub applied_term: AtomicU64,
    pub leader_changes: AtomicU64,
    pub proposals_applied: AtomicU64,
    pub proposals_pending: AtomicU64,
    pub proposals_failed: AtomicU64,
    pub proposals_resent: AtomicU64,
    pub inline_iterations: AtomicU64,
    #[cfg(feature = "testing")]
    pub steps: AtomicU64,
    pub late_heartbeats: AtomicU64,
    pub reads_pending: AtomicU64,
    pub messages_dropped: AtomicU64,
    pub last_index: AtomicU64,
    pub successor: AtomicU64,
    peers: Mutex<Vec<PeerProgress>>,
    wal: Mutex<Option<wal::Stats>>,
    witness: Mutex<WitnessStatus>,
}

/// Writes only a new value, so that the readers keep the cell in their caches.
#[inline]
pub fn set_flag(cell: &AtomicBool, value: bool) {
    if cell.load(Ordering::Relaxed) != value {
        cell.store(value, Ordering::Release);
    }
}

/// Like `set_flag`, for a number.
#[inline]
pub fn set_number(cell: &AtomicU64, value: u64) {
    if cell.load(Ordering::Relaxed) != value {
        cell.store(value, Ordering::Release);
    }
}

impl Status {
    #[inline]
    pub fn cells(&self) -> &Cells {
        &self.cells
    }

    #[inline]
    pub fn wal_cell(&self) -> MutexGuard<'_, Option<wal::Stats>> {
        self.cells.wal.lock().expect("no thread panics under this lock")
    }

    #[inline]
    pub fn peers_cell(&self) -> MutexGuard<'_, Vec<PeerProgress>> {
        self.cells.peers.lock().expect("no thread panics under this lock")
    }

    pub fn witness_cell(&self) -> MutexGuard<'_, WitnessStatus> {
        self.cells.witness.lock().expect("no thread panics under this lock")
    }

    pub fn record_late_tick(&self) {
        // A tick sends one heartbeat to each peer.
        let peers = self.peers_cell();
        self.cells.late_heartbeats.fetch_add(peers.len() as u64, Ordering::Relaxed);
    }

    #[inline]
    pub fn record_inline_iteration(&self) {
        self.cells.inline_iterations.fetch_add(1, Ordering::Relaxed);
    }

    pub fn set_lag(&self, lag: Option<Lag>) {
        self.cells.lag.store(lag.map_or(0, |lag| lag as u8), Ordering::Relaxed);
    }

    /// Set while this member cannot keep up with its leader. It then rejects all proposals and linearizable reads.
    #[inline]
    pub fn lag(&self) -> Option<Lag> {
        match self.cells.lag.load(Ordering::Relaxed) {
            stored if stored == Lag::DiskFull as u8 => Some(Lag::DiskFull),
            stored if stored == Lag::Slow as u8 => Some(Lag::Slow),
            _ => None,
        }
    }

    /// Whether the leader rejects proposals that need space, because no quorum has any left.
    #[inline]
    pub fn is_out_of_space(&self) -> bool {
        self.cells.is_out_of_space.load(Ordering::Relaxed)
    }

    /// Counters of the write-ahead log, as of the last tick.
    pub fn wal(&self) -> Option<wal::Stats> {
        self.wal_cell().clone()
    }

    /// The estimated CPU time of the serial stages on the driver's threads: `raft` (under its lock), `log` (encoding and
    /// writing it), `apply` (with its maintenance), `finish` (the part of `apply` that sends the responses and events
    /// of large batches) and `send` (messages to peers). `log` and `send` include the parts that can overlap. All stay
    /// zero for a member that is stepped without threads, as in a simulation.
    pub fn stage_cpu_times(&self) -> Vec<(&'static str, Duration)> {
        let cells = self.cells();
        let total = |time: &StageTime| Duration::from_nanos(time.total_nanos.load(Ordering::Relaxed));
        vec![
            ("raft", total(&cells.raft_time)),
            ("log", total(&cells.log_time)),
            ("apply", total(&cells.apply_time)),
            ("finish", total(&cells.finish_time)),
            ("send", total(&cells.send_time)),
        ]
    }

    /// This member's ID.
    #[inline]
    pub fn member_id(&self) -> u64 {
        self.cells.member_id.load(Ordering::Relaxed)
    }

    /// The cluster ID.
    #[inline]
    pub fn cluster_id(&self) -> u64 {
        self.cells.cluster_id.load(Ordering::Relaxed)
    }

    /// Current term.
    #[inline]
    pub fn term(&self) -> u64 {
        self.cells.term.load(Ordering::Acquire)
    }

    /// Member ID of the leader; 0 if there is none.
    #[inline]
    pub fn leader(&self) -> u64 {
        self.cells.leader.load(Ordering::Acquire)
    }

    /// Whether this member has a leader, or lost it to an election less than half an election timeout ago.
    #[inline]
    pub fn expects_leader(&self) -> bool {
        self.cells.expects_leader.load(Ordering::Acquire)
    }

    /// Whether this member leads.
    #[inline]
    pub fn is_leader(&self) -> bool {
        let leader = self.leader();
        leader != 0 && leader == self.member_id()
    }

    /// Whether this member is a learner.
    #[inline]
    pub fn is_learner(&self) -> bool {
        self.cells.is_learner.load(Ordering::Acquire)
    }

    /// Whether this member lacks data that it may have acknowledged. Its state may be older than one it has served.
    #[inline]
    pub fn is_recovering(&self) -> bool {
        self.cells.is_recovering.load(Ordering::Acquire)
    }

    /// Whether the applied index has reached the end of the log that this member started with.
    #[inline]
    pub fn has_applied_initial_log(&self) -> bool {
        self.applied() >= self.cells.last_index_at_start.load(Ordering::Relaxed)
    }

    /// The progress of the other members. Empty unless this member leads.
    pub fn peers(&self) -> Vec<PeerProgress> {
        self.peers_cell().clone()
    }

    /// This member's view of the witness. It takes a lock.
    pub fn witness(&self) -> WitnessStatus {
        *self.witness_cell()
    }

    /// The match index of a member, including this one. `None` unless this member leads.
    pub fn matched(&self, member: u64) -> Option<u64> {
        if member == self.member_id() {
            return self.is_leader().then(|| self.last_index());
        }
        self.peers_cell().iter().find(|peer| peer.id == member).map(|peer| peer.matched)
    }

    /// The best target for a leader transfer. `None` unless this member leads.
    pub fn successor(&self) -> Option<u64> {
        let member = self.cells.successor.load(Ordering::Acquire);
        (member != 0).then_some(member)
    }

    /// Index of the last entry in the log.
    pub fn last_index(&self) -> u64 {
        self.cells.last_index.load(Ordering::Acquire)
    }

    /// Commit index.
    #[inline]
    pub fn commit(&self) -> u64 {
        self.cells.commit.load(Ordering::Acquire)
    }

    /// The applied index of the published state.
    #[inline]
    pub fn applied(&self) -> u64 {
        self.cells.applied.load(Ordering::Acquire)
    }

    /// Term of the entry at the applied index.
    pub fn applied_term(&self) -> u64 {
        self.cells.applied_term.load(Ordering::Acquire)
    }

    /// Committed entries that wait to be applied, if they are more than one batch; otherwise 0.
    #[inline]
    pub fn apply_backlog(&self) -> u64 {
        self.cells.apply_backlog.load(Ordering::Relaxed)
    }

    /// The number of leader changes seen (etcd: `leader_changes_seen_total`).
    pub fn leader_changes(&self) -> u64 {
        self.cells.leader_changes.load(Ordering::Relaxed)
    }

    /// Proposals and membership changes from any member applied since the start.
    pub fn proposals_applied(&self) -> u64 {
        self.cells.proposals_applied.load(Ordering::Relaxed)
    }

    /// Local proposals that wait for a response.
    pub fn proposals_pending(&self) -> u64 {
        self.cells.proposals_pending.load(Ordering::Relaxed)
    }

    /// Local proposals that were rejected.
    pub fn proposals_failed(&self) -> u64 {
        self.cells.proposals_failed.load(Ordering::Relaxed)
    }

    /// Local proposals that were lost in a change of leader, and proposed again.
    pub fn proposals_resent(&self) -> u64 {
        self.cells.proposals_resent.load(Ordering::Relaxed)
    }

    /// Proposals that were written and applied on their caller's thread.
    pub fn inline_iterations(&self) -> u64 {
        self.cells.inline_iterations.load(Ordering::Relaxed)
    }

    /// Heartbeats sent more than a tick late, because the machine is too slow.
    pub fn late_heartbeats(&self) -> u64 {
        self.cells.late_heartbeats.load(Ordering::Relaxed)
    }

    /// Peer messages that were dropped.
    pub fn messages_dropped(&self) -> u64 {
        self.cells.messages_dropped.load(Ordering::Relaxed)
    }

    /// Linearizable reads that wait for a read index.
    pub fn reads_pending(&self) -> u64 {
        self.cells.reads_pending.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::mem::offset_of;

    use super::*;

    #[test]
    fn the_cells_that_requests_read_have_their_own_cache_line() {
        assert!(align_of::<Cells>() == 64 && offset_of!(Cells, raft_time) == 64);
    }
}
