//! How a witness appears in the log and in a member's status.
//!
//! A witness is the third voter of a cluster of two members. It is no process, only a small record in another store. Its
//! ID is in the membership like any other, so a store that opens a log must recognize it. The rules for its votes are in
//! `graven-replication`.

/// The upper 48 bits of every witness's ID.
const ID_PREFIX: u64 = 0xffff_ffff_ffff;

/// The context with which forcing removes a witness, or one that never existed, if committed entries may be lost. The ID of
/// that change is the next revision; 0.6.0 writes none.
pub const FORCED_REMOVAL: &[u8] = b"forced";

/// Whether this raft ID is reserved for a witness.
#[inline]
pub const fn is_witness(id: u64) -> bool {
    id >> 16 == ID_PREFIX
}

/// The raft ID of a witness. Its number must differ from those of the cluster's earlier witnesses.
pub const fn witness_id(number: u16) -> u64 {
    (ID_PREFIX << 16) | number as u64
}

/// This member's view of the witness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WitnessStatus {
    /// The raft ID of the witness; 0 if there is none.
    pub witness: u64,
    /// This member leads and commits without its peer, or has done so and the peer still lacks those entries.
    pub is_alone: bool,
    /// While `is_alone`, the first index that the peer may lack, or 1 if that is unknown; otherwise 0.
    pub alone_from_index: u64,
    /// How often this process has gone alone.
    pub times_alone: u64,
    /// This member has no leader, and the witness refuses its vote because the other member may have later entries.
    pub is_locked_out: bool,
    /// This member reaches its peer, and the witness refuses both.
    pub refuses_both: bool,
    /// This member leads, and its peer may be unable to take over.
    pub is_unsettled: bool,
    /// This leader's peer lacks nothing, and the record does not say so yet.
    pub can_return: bool,
    /// This member follows and reaches the witness, but has not seen that it could take over.
    pub awaits_return: bool,
}
