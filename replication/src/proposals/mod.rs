//! The containers that hold proposals: batched in the queue (`batch`), waiting to be applied (`pending`), or received from a
//! follower (`relay`). `raft_core/propose.rs` and `raft_core/forward.rs` move proposals between them.

pub(crate) mod batch;
pub(crate) mod pending;
pub(crate) mod relay;
