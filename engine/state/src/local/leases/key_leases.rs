//! A put with a TTL: it grants a *key lease*, which only its key needs.
//!
//! The grant and the put are two ordinary entries. They are queued together, so they share a sync. A crash between them
//! leaves a lease without a key.
//!
//! A key lease becomes empty when its key is overwritten or deleted. Each put with a TTL revokes the lease that its key
//! had. Other writes do not pay for that, so it also examines the next two key leases in turn, and revokes the empty
//! ones. It examines more leases than it adds, so the empty ones stay in proportion to the others.

use std::time::Duration;

use api::etcdserverpb::LeaseRevokeRequest;
use engine::{Contents, SystemBucket};
use prost::Message as _;

use super::ids::KEY_LEASE_IDS;
use super::{Leases, revocation_outcome};
use crate::apply::Caller;
use crate::kv::Operation;
use crate::local::request::EncodedRequest;
use crate::local::{Error, LocalMember, Pending, Request, Response};

/// How many key leases a put examines, and how many overdue leases it revokes.
const LEASES_PER_PUT: usize = 2;

/// Puts can be faster than the paced expiry. They help once it is this far behind.
const MAX_EXPIRY_DELAY: Duration = Duration::from_secs(1);

impl LocalMember {
    /// An id for [`LocalMember::put_with_ttl`].
    #[doc(hidden)]
    pub fn next_key_lease(&self) -> i64 {
        self.leases.ids.next_for_key()
    }

    /// Grants `lease`, and writes `put`: an encoded `PutRequest` that attaches `key` to it. The response has only its
    /// revision. [`Error::LeaseNotFound`] means that the lease has expired before the put's turn came.
    #[doc(hidden)]
    pub fn put_with_ttl(
        &self,
        key: &[u8],
        put: &[u8],
        lease: i64,
        ttl_seconds: i64,
    ) -> Result<Response, Error> {
        self.check_writable()?;
        self.leases.put_with_ttl(key, put, lease, ttl_seconds)
    }
}

impl Leases {
    fn put_with_ttl(&self, key: &[u8], put: &[u8], lease: i64, ttl_seconds: i64) -> Result<Response, Error> {
        // The lock keeps the revocations of other puts from coming between this grant and its put.
        let mut last_examined = threads::lock(&self.last_examined);
        let unneeded = self.find_unneeded(key, &mut last_examined);
        let unneeded = unneeded.map_err(|error| self.proposals.shared.read_failed(error))?;
        let grant = self.submit_grant(lease, ttl_seconds)?;
        let put = self.proposals.submit(EncodedRequest::of_library(Request::Put(put)), Caller::None, None)?;
        // A revocation that fails is not the put's failure. A later put finds that lease again.
        let revocations: Vec<_> = unneeded.into_iter().flat_map(|id| self.revoke_if_empty(id)).collect();
        drop(last_examined);
        self.revoke_overdue();

        // Every queued request gets its wait, because no other thread may come to commit it.
        let granted = self.wait_for_grant(grant);
        let response = put.wait();
        for revocation in revocations {
            let _ = revocation.wait();
        }
        granted?;
        Ok(response?.expect("a request without a check is never skipped"))
    }

    /// The key leases that will probably be empty after a put of `key`.
    fn find_unneeded(&self, key: &[u8], last_examined: &mut i64) -> Result<Vec<i64>, engine::Error> {
        let view = self.proposals.shared.reader.view();
        let mut unneeded = Vec::new();
        if let Some(item) = view.get(key, 0)?
            && KEY_LEASE_IDS.contains(&item.head.lease)
        {
            unneeded.push(item.head.lease);
        }

        for _ in 0..LEASES_PER_PUT {
            let Some(id) = self.key_lease_after(*last_examined) else { break };
            *last_examined = id;
            if !unneeded.contains(&id) && is_empty(view.contents(), id)? {
                unneeded.push(id);
            }
        }
        Ok(unneeded)
    }

    /// The first key lease follows the last one.
    fn key_lease_after(&self, id: i64) -> Option<i64> {
        let mut next = None;
        if KEY_LEASE_IDS.contains(&(id + 1)) {
            next = self.lessor.first_id(id + 1..=*KEY_LEASE_IDS.end());
        }
        next.or_else(|| self.lessor.first_id(KEY_LEASE_IDS))
    }

    /// The check runs in the order of the log, so this never deletes a key.
    fn revoke_if_empty(&self, id: i64) -> Result<Pending<'_>, Error> {
        let body = LeaseRevokeRequest { id }.encode_to_vec();
        let request = EncodedRequest::new(Operation::LeaseRevoke, &body);
        self.proposals.submit(request, Caller::None, Some(Box::new(move |contents| is_empty(contents, id))))
    }

    fn revoke_overdue(&self) {
        for _ in 0..LEASES_PER_PUT {
            if !self.lessor.is_behind(MAX_EXPIRY_DELAY) {
                return;
            }
            let Some(expired) = self.lessor.next_expired() else { return };
            if let Err(error) = self.propose_revocation(expired.id) {
                self.lessor.revocation_ended(revocation_outcome(Err(error)));
            }
        }
    }
}

/// Whether the lease exists, and has no key.
fn is_empty(contents: Contents<'_>, id: i64) -> Result<bool, engine::Error> {
    Ok(contents.count_lease_keys(id)? == 0
        && contents.system_get(SystemBucket::Lease, &id.to_be_bytes())?.is_some())
}
