//! A keyspace's methods for keys that expire.

use std::time::Duration;

use super::Keyspace;
use crate::{Result, Revision};

impl Keyspace {
    /// See [`Store::put_with_ttl`](crate::Store::put_with_ttl).
    pub fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Revision> {
        self.store.put_with_ttl(self.key(key), value, ttl)
    }

    /// See [`Store::put_keeping_lease`](crate::Store::put_keeping_lease).
    pub fn put_keeping_lease(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision> {
        self.store.put_keeping_lease(self.key(key), value)
    }
}
