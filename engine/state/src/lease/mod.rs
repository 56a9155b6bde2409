//! Leases: keys that are deleted unless a client keeps them alive.
//!
//! Which leases exist, and which keys they have, is replicated state that changes only through the log. Expiry depends
//! on the leader's clock, so the [`Lessor`] tracks the deadlines only in memory and only on the leader. A keep-alive
//! moves a deadline, and usually needs no log entry. An expired lease exists until its revocation is applied.
//!
//! A crash or a change of leader loses the deadlines. The next leader starts each lease again with its full TTL, or
//! with the remaining TTL of its last lease checkpoint (`deadlines.rs`). So a lease may live longer than its TTL, but
//! the loss never shortens it.
//!
//! The library has no leader, so it stores each deadline (`stored.rs`) on a clock that continues while the store is
//! closed (`clock.rs`), and needs no lessor. A server turns those deadlines into remaining TTLs when it starts.
//!
//! This module has only the rules, and proposes nothing. The library handles keep-alives and revocations in
//! `member/leases.rs`. The server handles them in `server/src/member/cluster/lease_renewal.rs` and
//! `server/src/tasks/leases.rs`.

mod clock;
mod clock_file;
mod deadlines;
mod key_leases;
mod lessor;
mod pacer;
mod stored;
mod wall_times;

use std::time::Duration;

pub use clock::{BOOT_ID, CLOCK_KEY, ClockReading, LeaseClock, SystemClock, SystemClocks, micros};
pub use clock_file::ClockFile;
pub use deadlines::{CheckpointMode, Remaining, Renewal, checkpoint_interval};
pub use key_leases::{KEY_LEASE_IDS, provisional_lease, provisional_ttl};
pub use lessor::{Clock, ExpiredLease, Lessor};
pub use pacer::RevocationPacer;
pub use stored::{CheckpointTimes, Due, GrantTimes, StoredLease};

/// The maximum TTL in seconds: 285 years.
pub const MAX_TTL_SECONDS: i64 = 9_000_000_000;

/// Whether the lease is stored. It may have expired.
#[inline]
pub fn lease_exists(contents: engine::Contents<'_>, id: i64) -> Result<bool, engine::Error> {
    Ok(contents.system_get(engine::SystemBucket::Lease, &id.to_be_bytes())?.is_some())
}

pub fn seconds_rounded_up(duration: Duration) -> i64 {
    let whole_seconds = duration.as_secs().cast_signed();
    if duration.subsec_nanos() > 0 { whole_seconds + 1 } else { whole_seconds }
}

/// A `LeaseGrantRequest` in the log.
///
/// etcd proposes the client's TTL, and each member raises it to its own minimum during apply. Graven raises it before
/// it proposes, so that the stored TTL does not depend on the settings of the member that applies or replays the entry.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Grant {
    /// The requested TTL in seconds.
    #[prost(int64, tag = "1")]
    pub ttl: i64,
    /// The lease's id.
    #[prost(int64, tag = "2")]
    pub id: i64,
    /// The proposer has raised the TTL. etcd ignores this field.
    #[prost(bool, tag = "20001")]
    pub is_final: bool,
}

/// One and a half election timeouts, rounded up, as in etcd.
pub fn min_ttl_seconds(election_timeout: Duration) -> i64 {
    seconds_rounded_up(election_timeout + election_timeout / 2)
}
