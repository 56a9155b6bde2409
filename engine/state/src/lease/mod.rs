//! Leases: keys that are deleted unless a client keeps them alive.
//!
//! Which leases exist, and which keys they have, is replicated state that changes only through the log. Expiry depends
//! on the leader's clock: the [`Lessor`] tracks the deadlines, and `tasks/lease_expiry.rs` proposes the revocations.
//! `member/lease_renewal.rs` handles keep-alives.

mod checkpoint;
mod deadlines;
mod grant;
mod lessor;
mod pacer;

pub use checkpoint::{CheckpointMode, checkpoint_interval};
pub use deadlines::Renewal;
pub use grant::{Grant, min_ttl_seconds};
pub use lessor::{Clock, ExpiredLease, Lessor};
pub use pacer::RevocationPacer;

/// The maximum TTL in seconds: 285 years.
pub const MAX_TTL_SECONDS: i64 = 9_000_000_000;
