//! Leases: keys that are deleted unless a client keeps them alive.
//!
//! Which leases exist, and which keys they have, is replicated state that changes only through the log. Expiry depends
//! on the leader's clock, so the [`Lessor`] tracks the deadlines only in memory and only on the leader. A keep-alive
//! moves a deadline, and usually needs no log entry. An expired lease exists until its revocation is applied.
//!
//! A crash or a change of leader loses the deadlines. The next leader starts each lease again with its full TTL, or
//! with the remaining TTL of its last lease checkpoint (`checkpoint.rs`). So a lease may live longer than its TTL, but
//! the loss never shortens it. The library also stores exact deadlines (`exact.rs`), on a schedule (`schedule.rs`).
//!
//! This module has only the rules, and proposes nothing. The library handles keep-alives and revocations in
//! `member/leases.rs`. The server handles them in `server/src/member/cluster/lease_renewal.rs` and
//! `server/src/tasks/lease_expiry.rs`.

mod checkpoint;
mod deadlines;
mod exact;
mod expired_list;
mod grant;
mod key_lease;
mod lessor;
mod map;
mod pacer;
mod schedule;

use std::time::Duration;

pub use checkpoint::{CheckpointMode, checkpoint_interval};
pub use deadlines::ExactCheckpoint;
pub use deadlines::Renewal;
pub use exact::CLOCK_KEY;
pub use exact::{ClockReading, ExactDeadline, ExactTimes};
pub use expired_list::ExpiredList;
pub use grant::{Grant, min_ttl_seconds};
pub use key_lease::provisional_lease;
pub use key_lease::{KEY_LEASE_IDS, provisional_ttl};
pub use lessor::{Clock, ExpiredLease, Lessor};
pub use pacer::RevocationPacer;

/// The maximum TTL in seconds: 285 years.
pub const MAX_TTL_SECONDS: i64 = 9_000_000_000;

pub fn seconds_rounded_up(duration: Duration) -> i64 {
    let whole_seconds = duration.as_secs().cast_signed();
    if duration.subsec_nanos() > 0 { whole_seconds + 1 } else { whole_seconds }
}
