//! What the driver tells the rest of the process about itself.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Shared counters and gauges: always current, each read on its own. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Status {
    cells: Arc<Cells>,
}

/// How far another member is, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    /// The member.
    pub id: u64,
    /// It has acknowledged the log up to here in this term.
    pub matched: u64,
    /// It has no vote.
    pub is_learner: bool,
    /// It has answered within an election timeout, and was not called unreachable since.
    pub is_active: bool,
    /// A snapshot is on its way to it.
    pub gets_snapshot: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Cells {
    pub(crate) member_id: AtomicU64,
    pub(crate) cluster_id: AtomicU64,
    pub(crate) term: AtomicU64,
    pub(crate) leader: AtomicU64,
    pub(crate) is_learner: AtomicBool,
    pub(crate) commit: AtomicU64,
    pub(crate) applied: AtomicU64,
    pub(crate) applied_term: AtomicU64,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) proposals_applied: AtomicU64,
    pub(crate) proposals_pending: AtomicU64,
    pub(crate) proposals_failed: AtomicU64,
    pub(crate) inline_iterations: AtomicU64,
    pub(crate) late_heartbeats: AtomicU64,
    pub(crate) reads_pending: AtomicU64,
    pub(crate) messages_dropped: AtomicU64,
    pub(crate) last_index: AtomicU64,
    pub(crate) is_recovering: AtomicBool,
    pub(crate) successor: AtomicU64,
    peers: Mutex<Vec<PeerProgress>>,
    wal: Mutex<Option<wal::Stats>>,
}

impl Status {
    pub(crate) fn cells(&self) -> &Cells {
        &self.cells
    }

    pub(crate) fn wal_cell(&self) -> MutexGuard<'_, Option<wal::Stats>> {
        self.cells.wal.lock().expect("nobody panics while it holds the counters")
    }

    pub(crate) fn peers_cell(&self) -> MutexGuard<'_, Vec<PeerProgress>> {
        self.cells.peers.lock().expect("nobody panics while it holds the peers")
    }

    pub(crate) fn record_late_tick(&self) {
        self.cells.late_heartbeats.fetch_add(self.peers_cell().len() as u64, Ordering::Relaxed);
    }

    /// Counters of the write-ahead log, as of the last tick.
    pub fn wal(&self) -> Option<wal::Stats> {
        self.wal_cell().clone()
    }

    /// This member.
    pub fn member_id(&self) -> u64 {
        self.cells.member_id.load(Ordering::Relaxed)
    }

    /// Its cluster.
    pub fn cluster_id(&self) -> u64 {
        self.cells.cluster_id.load(Ordering::Relaxed)
    }

    /// Current term.
    pub fn term(&self) -> u64 {
        self.cells.term.load(Ordering::Acquire)
    }

    /// Member id of the leader; 0 while there is none.
    pub fn leader(&self) -> u64 {
        self.cells.leader.load(Ordering::Acquire)
    }

    /// Whether this member leads.
    pub fn is_leader(&self) -> bool {
        let leader = self.leader();
        leader != 0 && leader == self.member_id()
    }

    /// Whether this member receives the log without a vote.
    pub fn is_learner(&self) -> bool {
        self.cells.is_learner.load(Ordering::Acquire)
    }

    /// Whether this member lacks something that it may have acknowledged. Its state may be older than one it has shown.
    pub fn is_recovering(&self) -> bool {
        self.cells.is_recovering.load(Ordering::Acquire)
    }

    /// The other members; none unless this one leads.
    pub fn peers(&self) -> Vec<PeerProgress> {
        self.peers_cell().clone()
    }

    /// How far the log of a member is, this one's too; none unless this one leads.
    pub fn matched(&self, member: u64) -> Option<u64> {
        if member == self.member_id() {
            return self.is_leader().then(|| self.last_index());
        }
        self.peers_cell().iter().find(|peer| peer.id == member).map(|peer| peer.matched)
    }

    /// The active voter that could take over soonest; none unless this member leads.
    pub fn successor(&self) -> Option<u64> {
        Some(self.cells.successor.load(Ordering::Acquire)).filter(|member| *member != 0)
    }

    /// Index of the last entry in the log.
    pub fn last_index(&self) -> u64 {
        self.cells.last_index.load(Ordering::Acquire)
    }

    /// Commit index.
    pub fn commit(&self) -> u64 {
        self.cells.commit.load(Ordering::Acquire)
    }

    /// Applied index, published.
    pub fn applied(&self) -> u64 {
        self.cells.applied.load(Ordering::Acquire)
    }

    /// Term of the entry at the applied index.
    pub fn applied_term(&self) -> u64 {
        self.cells.applied_term.load(Ordering::Acquire)
    }

    /// How often a leader was seen where there was none or another before (etcd: `leader_changes_seen_total`).
    pub fn leader_changes(&self) -> u64 {
        self.cells.leader_changes.load(Ordering::Relaxed)
    }

    /// Proposals and membership changes executed since the start, whoever made them.
    pub fn proposals_applied(&self) -> u64 {
        self.cells.proposals_applied.load(Ordering::Relaxed)
    }

    /// Proposals of this process that wait for an answer.
    pub fn proposals_pending(&self) -> u64 {
        self.cells.proposals_pending.load(Ordering::Relaxed)
    }

    /// Proposals of this process that were refused.
    pub fn proposals_failed(&self) -> u64 {
        self.cells.proposals_failed.load(Ordering::Relaxed)
    }

    /// Turns that a caller carried out in the driver's stead; see [`Proposer::settle`](crate::Proposer::settle).
    pub fn inline_iterations(&self) -> u64 {
        self.cells.inline_iterations.load(Ordering::Relaxed)
    }

    /// Heartbeats to followers that left more than a tick late: the disk or the machine is too slow for the heartbeat interval.
    pub fn late_heartbeats(&self) -> u64 {
        self.cells.late_heartbeats.load(Ordering::Relaxed)
    }

    /// Messages of peers that did not stand up to inspection.
    pub fn messages_dropped(&self) -> u64 {
        self.cells.messages_dropped.load(Ordering::Relaxed)
    }

    /// Linearizable reads that wait for a confirmed leader.
    pub fn reads_pending(&self) -> u64 {
        self.cells.reads_pending.load(Ordering::Relaxed)
    }
}
