//! The log entry that grants a lease, and the minimum TTL.

use std::time::Duration;

/// A `LeaseGrantRequest` in the log.
///
/// etcd proposes the client's TTL, and each member raises it to its own minimum during apply. Graven raises it before
/// it proposes, so that the stored TTL does not depend on the settings of the member that applies or replays the entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// The requested TTL in seconds.
    pub ttl: i64,
    /// The lease's id.
    pub id: i64,
    /// The proposer has raised the TTL. etcd ignores this field.
    pub is_final: bool,
}

api::message!(Grant { 1 => ttl: int64, 2 => id: int64, 20001 => is_final: bool });

/// One and a half election timeouts, rounded up, as in etcd.
pub fn min_ttl_seconds(election_timeout: Duration) -> i64 {
    super::seconds_rounded_up(election_timeout + election_timeout / 2)
}
