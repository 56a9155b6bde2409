//! The ids of leases.

use std::fmt;
use std::num::NonZeroI64;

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
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
