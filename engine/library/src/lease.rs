//! The ids of leases, and their TTLs.

use std::fmt;
use std::num::NonZeroI64;
use std::time::Duration;

use state::lease::{MAX_TTL_SECONDS, provisional_lease};

use crate::{Error, Result};

const NANOS_PER_MILLISECOND: u128 = 1_000_000;

/// The id of a lease, from [`Store::grant_lease`](crate::Store::grant_lease) or an [`Entry`](crate::Entry). It stays
/// valid when the store is opened again. It is displayed in hexadecimal, as `etcdctl` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(NonZeroI64);

impl LeaseId {
    /// The id with this number. `None` for 0, which means "no lease" in etcd's API.
    #[inline]
    pub fn new(id: i64) -> Option<LeaseId> {
        NonZeroI64::new(id).map(LeaseId)
    }

    /// The id as a number, to store it or to pass it to a client of etcd's API.
    pub fn get(self) -> i64 {
        self.0.get()
    }

    /// The id that a put with this TTL has until its commit grants its lease.
    pub(crate) fn provisional(ttl: Duration) -> Result<LeaseId> {
        Ok(LeaseId::new(provisional_lease(rounded_ttl(ttl)?)).expect("a provisional id is not 0"))
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Rounds a TTL up to milliseconds, and checks its limit.
pub(crate) fn rounded_ttl(ttl: Duration) -> Result<Duration> {
    if ttl > Duration::from_secs(MAX_TTL_SECONDS.unsigned_abs()) {
        let reason = format!("the TTL is {ttl:?}, and the limit is {MAX_TTL_SECONDS}s");
        return Err(Error::InvalidArgument { reason });
    }
    Ok(Duration::from_millis(ttl.as_nanos().div_ceil(NANOS_PER_MILLISECOND) as u64))
}
