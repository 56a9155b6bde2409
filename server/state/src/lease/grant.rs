//! The log entry that grants a lease, and the minimum TTL.

use std::time::Duration;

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
    let half_more = election_timeout + election_timeout / 2;
    (half_more.as_secs() + u64::from(half_more.subsec_nanos() > 0)).cast_signed()
}
