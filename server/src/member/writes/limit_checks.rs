//! Checks writes against the limits of `gravenctl limit`. Without a limit, each check is one atomic load. Reads are in
//! `reads/limited_reads.rs`.

use std::cmp::Reverse;

use api::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest};
use features::limiter::{ClientLimit, Put, Write, limit_roles};
use net::front::grpc::{Call, Status};
use state::kv::{Op, QuotaCost, Txn};

use crate::Member;
use crate::auth::Caller;

/// A request that may add data.
pub(crate) trait Puts {
    /// Each key once.
    fn puts(&self) -> impl AsRef<[Put<'_>]> {
        []
    }

    /// Whether any put has `ignore_value`.
    fn keeps_values(&self) -> bool {
        false
    }
}

fn put_of(request: &PutRequest) -> Put<'_> {
    Put { key: &request.key, value: &request.value, keeps_value: request.ignore_value }
}

impl Puts for PutRequest {
    fn puts(&self) -> impl AsRef<[Put<'_>]> {
        [put_of(self)]
    }

    #[inline]
    fn keeps_values(&self) -> bool {
        self.ignore_value
    }
}

impl Puts for Txn {
    /// The branch is not known before apply, so each key counts with its largest value in any branch.
    fn puts(&self) -> impl AsRef<[Put<'_>]> {
        let puts = self.operations().filter_map(|op| match op {
            Op::Put(put) => Some(put_of(put)),
            _ => None,
        });
        let mut puts: Vec<_> = puts.collect();
        puts.sort_unstable_by_key(|put| (put.key, Reverse(put.value.len())));
        puts.dedup_by(|smaller, largest| {
            let is_same_key = smaller.key == largest.key;
            largest.keeps_value |= is_same_key && smaller.keeps_value;
            is_same_key
        });
        puts
    }

    fn keeps_values(&self) -> bool {
        self.operations().any(|op| matches!(op, Op::Put(put) if put.ignore_value))
    }
}

impl Puts for DeleteRangeRequest {}

impl Puts for LeaseGrantRequest {}

/// Whether a checked write counts toward its limits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Counts,
    DryRun,
}

impl Member {
    /// A client is its user, or without authentication the name in its certificate.
    pub(crate) fn client_limit(&self, caller: &Caller, common_name: Option<&str>) -> ClientLimit {
        let name = if caller.is_authenticated() { caller.name() } else { common_name.unwrap_or_default() };
        self.limiter.client(name)
    }

    /// Counts a write, or returns the error that names its limit.
    #[inline]
    pub(crate) fn admit_write(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        request: &impl Puts,
    ) -> Result<(), Status> {
        if self.limiter.is_active() { self.limit_write(call, caller, request, Check::Counts) } else { Ok(()) }
    }

    /// Like [`Member::admit_write`], but does not count the write.
    pub(crate) fn check_write(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        request: &impl Puts,
    ) -> Result<(), Status> {
        self.limit_write(call, caller, request, Check::DryRun)
    }

    fn limit_write(
        &self,
        call: &Call<'_>,
        caller: &Caller,
        request: &impl Puts,
        check: Check,
    ) -> Result<(), Status> {
        let client = &self.client_limit(caller, call.common_name);
        let members = &|| self.members().get().voters().count();
        let puts = request.puts();
        let is_dry_run = check == Check::DryRun;
        let write =
            Write { puts: puts.as_ref(), client, reader: self.reader(), members, now: call.now, is_dry_run };
        self.limiter.admit_write(&write).map_err(|error| self.status_of(error))?.map_or(Ok(()), Err)
    }

    /// The cost of a request for the quota, with the values that `ignore_value` stores again.
    #[inline]
    pub(crate) fn quota_cost(&self, request: &(impl QuotaCost + Puts)) -> u64 {
        request.cost() + if request.keeps_values() { self.kept_bytes(request.puts().as_ref()) } else { 0 }
    }

    /// A value that is not cached counts once admission has loaded it and starts again. Apply reports any error.
    #[cold]
    fn kept_bytes(&self, puts: &[Put<'_>]) -> u64 {
        let view = self.reader().view();
        let bytes = |put: &Put<'_>| {
            let cached = view.contents().if_cached(|contents| contents.live_bytes(put.key));
            let Ok(Ok(Some(live_bytes))) = cached else { return None };
            Some(live_bytes.unsigned_abs().saturating_sub((put.key.len() + put.value.len()) as u64))
        };
        puts.iter().filter(|put| put.keeps_value).filter_map(bytes).sum()
    }

    /// Puts the limits of the applied roles in force. Call it only from a task.
    pub(crate) fn load_limits(&self) {
        self.limiter.load(limit_roles(&self.authorizer().policy()), self.now(), self.environment.unix_time());
    }
}
