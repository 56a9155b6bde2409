//! Checks requests against the limits of `gravenctl limit`. Without a limit, each check is one atomic load.

use std::cmp::Reverse;
use std::time::Instant;

use front::grpc::{Call, Status};
use limiter::{ClientLimit, Put, Write, limit_roles};
use state::kv::{Op, Txn};

use crate::Member;
use crate::auth::Caller;
use crate::kv::KeyRead;

/// The limits of one read. `None` if there were none when it arrived.
pub(super) type ReadLimits = Option<ClientLimit>;

impl Member {
    /// A client is its user, or without authentication the name in its certificate.
    pub(crate) fn client_limit(&self, caller: &Caller, common_name: Option<&str>) -> ClientLimit {
        self.limiter.client(if caller.is_authenticated() {
            caller.name()
        } else {
            common_name.unwrap_or_default()
        })
    }

    #[inline]
    pub(crate) fn admit_puts(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        puts: &[Put<'_>],
    ) -> Result<(), Status> {
        if !self.limiter.is_active() {
            return Ok(());
        }
        let client = &self.client_limit(caller, call.common_name);
        let members = &|| self.members.get().voters().count();
        let write = Write { puts, client, reader: &self.reader, members, now: call.now };
        self.limiter.admit_write(&write).map_err(|failure| self.status_of(failure))
    }

    /// The branch is not known before apply, so each key counts with its largest value in any branch.
    pub(crate) fn admit_txn(&self, call: &Call<'_>, caller: &Caller, txn: &Txn) -> Result<(), Status> {
        if !self.limiter.is_active() {
            return Ok(());
        }
        let puts = txn.operations().filter_map(|op| match op {
            Op::Put(put) => Some((&put.key[..], &put.value[..])),
            _ => None,
        });
        let mut puts: Vec<_> = puts.collect();
        puts.sort_unstable_by_key(|(key, value)| (*key, Reverse(value.len())));
        puts.dedup_by_key(|(key, _)| *key);
        self.admit_puts(call, caller, &puts)
    }

    /// Rejects a range before it is read. A single key is cheap to read, and is checked only with its response.
    #[inline]
    pub(super) fn admit_read(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        request: &impl KeyRead,
    ) -> Result<ReadLimits, Status> {
        let limits = self.limiter.is_active().then(|| self.client_limit(caller, call.common_name));
        if !request.is_single_key() {
            self.admit_response(&limits, request, 0, call.now)?;
        }
        Ok(limits)
    }

    /// Checks again, because concurrent reads may have used up the rate, and counts the response.
    #[inline]
    pub(super) fn admit_response(
        &self,
        limits: &ReadLimits,
        request: &impl KeyRead,
        bytes: usize,
        now: Instant,
    ) -> Result<(), Status> {
        let Some(client) = limits else { return Ok(()) };
        let ranges = request.all_ranges().map(|range| (&range.key[..], &range.range_end[..]));
        self.limiter.admit_read(ranges, client, bytes, now)
    }

    /// Puts the limits of the applied roles in force. Call it only from a task.
    pub(crate) fn load_limits(&self) {
        self.limiter.load(limit_roles(&self.authorizer.policy()), self.now());
    }
}
