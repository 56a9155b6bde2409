//! Linearizable reads by the ReadIndex protocol (Raft thesis, section 6.4).
//!
//! 1. A caller checks the `gate`. The leader of a single-member cluster may read at once; any other read is queued.
//! 2. The driver keeps queued reads in `pending`. It starts one request for all of them when their pacing allows that.
//! 3. The node's `tracker` runs the request. A leader confirms its leadership with one round of heartbeats and returns its
//!    commit index. A follower sends `MsgReadIndex` to the leader, which does the same for it. Among three voters, that
//!    follower and the leader are a quorum already, so the leader responds at once. `Node::confirms_leadership` in
//!    `node/inbound.rs` decides this, before the tracker sees the request.
//!    Either way, the index also covers the entries that followers may have committed themselves (`node/announce.rs`).
//! 4. The reads complete once that index is applied and published here.

pub(crate) mod gate;
pub(crate) mod pending;
pub(crate) mod tracker;

use entries::RejectReason;

/// The result of a ReadIndex request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexResult {
    /// The ID passed to `Node::read_index`.
    pub round: u64,
    /// The index that must be applied before reading.
    pub index: Result<u64, RejectReason>,
}
