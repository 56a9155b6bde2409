//! Checks requests against the limits of `gravenctl limit`. Without a limit, each check is one atomic load.

use std::cmp::Reverse;
use std::time::Instant;

use api::etcdserverpb::{LeaseGrantRequest, PutRequest};
use front::grpc::{Call, Status};
use limiter::{ClientLimit, Put, Write, limit_roles};
use state::kv::{Op, Txn};

use crate::Member;
use crate::auth::Caller;
use crate::kv::KeyRead;

/// The limits of one read. `None` if there were none when it arrived.
pub(super) type ReadLimits = Option<ClientLimit>;

/// A request that may add data.
pub(crate) trait Puts {
    /// Each key once.
    fn puts(&self) -> impl AsRef<[Put<'_>]>;
}

impl Puts for PutRequest {
    fn puts(&self) -> impl AsRef<[Put<'_>]> {
        [(&self.key[..], &self.value[..])]
    }
}

impl Puts for Txn {
    /// The branch is not known before apply, so each key counts with its largest value in any branch.
    fn puts(&self) -> impl AsRef<[Put<'_>]> {
        let puts = self.operations().filter_map(|op| match op {
            Op::Put(put) => Some((&put.key[..], &put.value[..])),
            _ => None,
        });
        let mut puts: Vec<_> = puts.collect();
        puts.sort_unstable_by_key(|(key, value)| (*key, Reverse(value.len())));
        puts.dedup_by_key(|(key, _)| *key);
        puts
    }
}

impl Puts for LeaseGrantRequest {
    fn puts(&self) -> impl AsRef<[Put<'_>]> {
        []
    }
}

impl Member {
    /// A client is its user, or without authentication the name in its certificate.
    pub(crate) fn client_limit(&self, caller: &Caller, common_name: Option<&str>) -> ClientLimit {
        self.limiter.client(if caller.is_authenticated() {
            caller.name()
        } else {
            common_name.unwrap_or_default()
        })
    }

    /// Counts a write, or returns the error that names its limit.
    #[inline]
    pub(crate) fn admit_write(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        request: &impl Puts,
    ) -> Result<(), Status> {
        if self.limiter.is_active() { self.limit_write(call, caller, request, false) } else { Ok(()) }
    }

    /// Like [`Member::admit_write`], but does not count the write.
    pub(crate) fn check_write(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        request: &impl Puts,
    ) -> Result<(), Status> {
        self.limit_write(call, caller, request, true)
    }

    fn limit_write(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        request: &impl Puts,
        is_dry_run: bool,
    ) -> Result<(), Status> {
        let client = &self.client_limit(caller, call.common_name);
        let members = &|| self.members.get().voters().count();
        let puts = request.puts();
        let write =
            Write { puts: puts.as_ref(), client, reader: &self.reader, members, now: call.now, is_dry_run };
        self.limiter.admit_write(&write).map_err(|failure| self.status_of(failure))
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
