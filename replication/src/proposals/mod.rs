//! The containers that hold this member's proposals: batched in the queue (`batch`), or waiting to be applied
//! (`pending`). `raft_core/propose.rs` moves proposals between them.

pub(crate) mod batch;
pub(crate) mod pending;
