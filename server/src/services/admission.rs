//! Admission: every client message, unary or on a stream, is decoded, validated and authorized here before a handler
//! sees it.

mod stream;

use std::mem;
use std::ops::{ControlFlow, Deref};
use std::sync::Arc;

use api::DecodeFlat;
use api::etcdserverpb::{AlarmType, PutRequest, RangeRequest};
use bytes::Bytes;
use engine::{NotCached, Reader, View};
use features::usage;
use net::front::grpc::{self, Call, Method, Outcome, Status};
use prost::Message;
use state::auth::Access;
use state::kv::{QuotaCost, Txn};
use state::space::Deletions;

pub(super) use self::stream::{Handler, PermissionCheck, StreamAdmission};
use super::access_table::listed_access;
use super::auth_retry::{lags_behind_token, may_lag, retry_after, retry_after_catch_up, retry_after_fetch};
use crate::Member;
use crate::apply::{fetch_write, uncached_write};
use crate::auth::{Caller, Credentials};
use crate::member::{Puts, ReadLimits};

/// Each fetch loads one page, and admission starts again after it.
const MAX_FETCHES: u8 = 64;
/// A write that waits for its pages is not yet counted as pending. So a larger one is proposed at once.
const MAX_FETCHED_WRITE_BYTES: usize = 128 << 10;

/// `Kind` selects the decoder. It is inferred for a message that has only one.
pub(super) trait Decode<Kind = Generated>: Sized {
    fn decode(bytes: &Bytes) -> Result<Self, Status>;
}

pub(super) enum Generated {}
pub(super) enum Flat {}
pub(super) enum Nested {}

impl<M: Message + Default> Decode for M {
    fn decode(bytes: &Bytes) -> Result<M, Status> {
        <M as Message>::decode(bytes.clone()).map_err(|error| Status::undecodable(&error))
    }
}

impl<M: DecodeFlat> Decode<Flat> for M {
    #[inline]
    fn decode(bytes: &Bytes) -> Result<M, Status> {
        M::decode_flat(bytes).map_err(|error| Status::undecodable(&error))
    }
}

impl Decode<Nested> for Txn {
    fn decode(bytes: &Bytes) -> Result<Txn, Status> {
        Txn::decode_request(bytes.clone()).map_err(Status::from)
    }
}

pub(crate) struct Admitted<M> {
    pub(super) request: M,
    /// As received. It enters the log only through [`Canonical`](state::kv::Canonical).
    pub(super) bytes: Bytes,
    pub(super) caller: Caller,
    /// See [`Admission::resumed`].
    pub(super) resumed: ReadLimits,
}

impl<M> Admitted<M> {
    /// [`Admission::admit`] sets the other fields.
    #[inline]
    fn of(request: M) -> Admitted<M> {
        Admitted { request, bytes: Bytes::new(), caller: Caller::default(), resumed: None }
    }
}

/// An admitted call whose handler is a task, and enforces its own timeouts.
pub(super) struct TaskCall<M> {
    pub(super) member: Arc<Member>,
    pub(super) request: M,
    pub(super) caller: Caller,
    /// For the peers that the task asks on the caller's behalf.
    pub(super) token: Option<String>,
    pub(super) has_common_name: bool,
}

/// For requests that etcd does not validate before it reads data.
pub(super) fn no_validation<M>(_: &M) -> Result<(), Status> {
    Ok(())
}

pub(super) struct Admission<'a> {
    pub(super) member: &'a Arc<Member>,
    pub(super) call: Call<'a>,
    pub(super) request: Bytes,
    pub(super) attempt: Attempt,
    /// Set if the call has waited under a limit on reads.
    pub(super) resumed: ReadLimits,
}

/// Whether an authorization error is final.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// Retry if the member may be lagging.
    First,
    /// Like `First`, after this many waits for pages from the device.
    AfterFetch(u8),
    /// The member has caught up.
    Last,
    /// Like `Last`, and the request may exceed the quota: see [`Member::make_room`].
    AfterQuota,
}

impl Attempt {
    /// `None` if the request must not wait for another fetch. Its loop then waits for the device.
    fn after_fetch(self) -> Option<Attempt> {
        match self {
            Attempt::First => Some(Attempt::AfterFetch(1)),
            Attempt::AfterFetch(fetches) if fetches < MAX_FETCHES => Some(Attempt::AfterFetch(fetches + 1)),
            Attempt::AfterFetch(_) | Attempt::Last | Attempt::AfterQuota => None,
        }
    }
}

/// Reads the pages that the handler needs to check a range deletion. The handler also reports any error.
fn count_deleted_keys(view: &dyn Deref<Target = View>, access: Access<'_>) {
    let view = || &**view;
    let _ = match access {
        Access::DeleteRange(delete) => delete.check_room(view),
        Access::Txn(txn) => txn.check_room(view),
        _ => Ok(()),
    };
}

impl Admission<'_> {
    /// Admits the request and calls `handler`. `check` is etcd's stateless validation, and `access` names the
    /// permission that the request needs.
    pub(super) fn admit_unary<M: Decode<Kind>, Kind>(
        self,
        check: impl FnOnce(&M) -> Result<(), Status>,
        access: impl FnOnce(&M) -> Access<'_>,
        handler: impl FnOnce(&Arc<Member>, Call<'_>, Admitted<M>) -> Outcome,
    ) -> Outcome {
        match M::decode(&self.request) {
            Ok(request) => self.admit_and_move(request, check, access, handler),
            Err(status) => status.into(),
        }
    }

    /// Like [`Admission::admit_unary`], for a method whose permission is in `access_table.rs`.
    pub(super) fn admit_listed<M: Decode<Kind>, Kind>(
        self,
        check: impl FnOnce(&M) -> Result<(), Status>,
        handler: impl FnOnce(&Arc<Member>, Call<'_>, Admitted<M>) -> Outcome,
    ) -> Outcome {
        let access = listed_access(self.call.method, self.call.metadata.extension());
        self.admit_unary(check, |_| access, handler)
    }

    /// Like [`Admission::admit_listed`], for a handler that is a task.
    pub(super) fn admit_task<M: Decode, R: Message, F>(
        self,
        check: impl FnOnce(&M) -> Result<(), Status>,
        handler: impl FnOnce(TaskCall<M>) -> F,
    ) -> Outcome
    where
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        self.admit_listed(check, |member, call, Admitted { request, caller, .. }| {
            let token = call.metadata.token().map(|token| String::from_utf8_lossy(token).into_owned());
            let has_common_name = call.common_name.is_some();
            let task = |member| handler(TaskCall { member, request, caller, token, has_common_name });
            member.respond_from_task(call.id, task)
        })
    }

    /// Like [`Admission::admit_unary`], for a request that may add data. As in etcd, the quota is checked before
    /// validity and permissions.
    pub(super) fn admit_with_quota<M: Decode<Kind> + QuotaCost + Puts + Send + 'static, Kind>(
        self,
        check: impl FnOnce(&M) -> Result<(), Status>,
        access: impl FnOnce(&M) -> Access<'_>,
        handler: impl FnOnce(&Arc<Member>, Call<'_>, Admitted<M>) -> Outcome,
    ) -> Outcome {
        match M::decode(&self.request) {
            Ok(request) if self.exceeds_quota(&request) => self.make_room_or_reject(request, access),
            Ok(request) => self.admit_and_move(request, check, access, handler),
            Err(status) => status.into(),
        }
    }

    /// Like the two above, for the most frequent requests. Moving them costs as much as all their checks, so the
    /// handler borrows them.
    #[inline]
    pub(super) fn admit_in_place<M: InPlace>(
        mut self,
        check: impl FnOnce(&M) -> Result<(), Status>,
        access: impl FnOnce(&M) -> Access<'_>,
        handler: impl FnOnce(&Arc<Member>, &mut Call<'_>, &mut Admitted<M>) -> Outcome,
    ) -> Outcome {
        let mut admitted = Admitted::of(M::default());
        if let Err(error) = admitted.request.merge_part(&self.request, &self.request) {
            return Status::undecodable(&error).into();
        }
        if let ControlFlow::Break(outcome) = admitted.request.check_quota(&self) {
            return outcome;
        }
        if let ControlFlow::Break(outcome) = self.admit(&mut admitted, check, access) {
            return outcome;
        }
        handler(self.member, &mut self.call, &mut admitted)
    }

    #[inline]
    fn exceeds_quota(&self, request: &(impl QuotaCost + Puts)) -> bool {
        !self.member.handles.quota.has_capacity(self.member.quota_cost(request))
            && self.attempt != Attempt::AfterQuota
    }

    #[cold]
    fn make_room_or_reject<M: QuotaCost + Puts + Send + 'static>(
        &self,
        request: M,
        access: impl FnOnce(&M) -> Access<'_>,
    ) -> Outcome {
        if let Err(status) = self.check_limits(&request, access) {
            return status.into();
        }
        if !self.member.may_make_room() {
            return self.member.reject_over_quota(self.call.id);
        }
        let wait = async move |member: Arc<Member>| {
            member.catch_up().await?;
            member.make_room(member.quota_cost(&request), request).await
        };
        retry_after(self.member, &self.call, self.request.clone(), Attempt::AfterQuota, wait)
    }

    /// A write that a limit rejects must cause neither NOSPACE nor a compaction.
    fn check_limits<M: Puts>(
        &self,
        request: &M,
        access: impl FnOnce(&M) -> Access<'_>,
    ) -> Result<(), Status> {
        let Admission { member, call, .. } = self;
        if member.limiter.is_active()
            && let Ok(caller) =
                member.authorizer().admit(Credentials::of(call), access(request), member.reader())
        {
            return member.check_write(call, &caller, request);
        }
        Ok(())
    }

    fn admit_and_move<M>(
        mut self,
        request: M,
        check: impl FnOnce(&M) -> Result<(), Status>,
        access: impl FnOnce(&M) -> Access<'_>,
        handler: impl FnOnce(&Arc<Member>, Call<'_>, Admitted<M>) -> Outcome,
    ) -> Outcome {
        let mut admitted = Admitted::of(request);
        match self.admit(&mut admitted, check, access) {
            ControlFlow::Continue(()) => handler(self.member, self.call, admitted),
            ControlFlow::Break(outcome) => outcome,
        }
    }

    /// Breaks if the call is rejected, or is admitted again after a wait.
    #[inline(always)]
    fn admit<M>(
        &mut self,
        admitted: &mut Admitted<M>,
        check: impl FnOnce(&M) -> Result<(), Status>,
        access: impl FnOnce(&M) -> Access<'_>,
    ) -> ControlFlow<Outcome> {
        if let Err(status) = check(&admitted.request) {
            return ControlFlow::Break(status.into());
        }
        let access = access(&admitted.request);
        // A token may date from after authentication was enabled, which this member does not know yet.
        if self.member.authorizer().is_enabled() || self.call.metadata.token().is_some() {
            admitted.caller = self.authorize(access)?;
        }
        if matches!(access, Access::DeleteRange(_) | Access::Txn(_)) {
            self.fetch_deleted_keys(access)?;
        }
        if !matches!(access, Access::Range(_)) && self.member.reader().is_cold() {
            self.fetch_written_keys(access)?;
        }
        mem::swap(&mut admitted.bytes, &mut self.request);
        admitted.resumed = self.resumed.take();
        ControlFlow::Continue(())
    }

    fn authorize(&self, access: Access<'_>) -> ControlFlow<Outcome, Caller> {
        let Admission { member, ref call, request: ref bytes, attempt, .. } = *self;
        let credentials = Credentials::of(call);
        let admitted = match member
            .reader()
            .if_cached(|view| member.authorizer().admit_in_view(credentials, access, view))
        {
            Ok(admitted) => admitted,
            Err(not_cached) => {
                self.fetch_pages(not_cached)?;
                member.authorizer().admit(credentials, access, member.reader())
            }
        };
        let admitted = admitted.map_err(|failure| member.status_of(failure));
        let may_be_stale = match &admitted {
            Ok(caller) => !caller.is_authenticated() && lags_behind_token(member, call.metadata),
            Err(_) => may_lag(member) || lags_behind_token(member, call.metadata),
        };
        if may_be_stale && !matches!(attempt, Attempt::Last | Attempt::AfterQuota) {
            return ControlFlow::Break(retry_after_catch_up(member, call, bytes.clone()));
        }
        match admitted {
            Ok(caller) => {
                if caller.is_authenticated() {
                    usage::note_user(call.id, caller.name());
                }
                ControlFlow::Continue(caller)
            }
            Err(status) => {
                let method = call.metadata.extension().unwrap_or(call.method.name());
                if let Some(caller) = member.authorizer().caller(credentials) {
                    usage::note_user(call.id, caller.name());
                }
                member.authorizer().log_denial(credentials, method, call.address, &status);
                ControlFlow::Break(alarm_error_or(member, call.method, bytes.clone(), status).into())
            }
        }
    }

    fn fetch_deleted_keys(&self, access: Access<'_>) -> ControlFlow<Outcome> {
        match self.member.reader().if_cached(|view| count_deleted_keys(view, access)) {
            Ok(()) => ControlFlow::Continue(()),
            Err(not_cached) => self.fetch_pages(not_cached),
        }
    }

    /// Continues if the request must not wait for another fetch.
    fn fetch_pages(&self, not_cached: NotCached) -> ControlFlow<Outcome> {
        let Some(next) = self.attempt.after_fetch() else { return ControlFlow::Continue(()) };
        let mut pages = not_cached.pages();
        let fetch = move |reader: &Reader| while reader.view().warm_up(&mut pages) {};
        ControlFlow::Break(retry_after_fetch(self.member, &self.call, self.request.clone(), next, fetch))
    }

    fn fetch_written_keys(&self, access: Access<'_>) -> ControlFlow<Outcome> {
        let Admission { member, ref call, request: ref bytes, attempt, .. } = *self;
        if attempt == Attempt::First
            && bytes.len() <= MAX_FETCHED_WRITE_BYTES
            && let Some(operation) = uncached_write(member.reader(), access)
            && member.handles.fetch.has_idle_thread()
        {
            let (body, next) = (bytes.clone(), Attempt::AfterFetch(1));
            let fetch = move |reader: &Reader| fetch_write(reader, operation, body);
            return ControlFlow::Break(retry_after_fetch(member, call, bytes.clone(), next, fetch));
        }
        ControlFlow::Continue(())
    }
}

/// A request for [`Admission::admit_in_place`].
pub(super) trait InPlace: DecodeFlat {
    #[inline]
    fn check_quota(&self, _: &Admission<'_>) -> ControlFlow<Outcome> {
        ControlFlow::Continue(())
    }
}

impl InPlace for RangeRequest {}

impl InPlace for PutRequest {
    #[inline]
    fn check_quota(&self, admission: &Admission<'_>) -> ControlFlow<Outcome> {
        if admission.exceeds_quota(self) {
            return ControlFlow::Break(admission.make_room_or_reject(self.clone(), |put| Access::Put(put)));
        }
        ControlFlow::Continue(())
    }
}

/// Alarm errors precede permission errors.
///
/// etcd checks key permissions only during apply, after the alarms. Graven rejects such a request before proposing it,
/// but returns the same error.
///
/// Returns the error of an active alarm if etcd would return that first, and otherwise `rejection`.
fn alarm_error_or(member: &Member, method: Method, request: Bytes, rejection: Status) -> Status {
    let active = member.handles.alarms.get();
    let permission_errors = [grpc::USER_EMPTY, grpc::PERMISSION_DENIED, grpc::AUTH_OLD_REVISION];
    if active.all().is_empty() || !permission_errors.contains(&rejection) {
        return rejection;
    }
    let adds = match method {
        Method::Put => true,
        Method::DeleteRange => false,
        Method::LeaseRevoke if rejection != grpc::USER_EMPTY => false,
        Method::Txn => match Txn::decode_request(request) {
            Ok(txn) if !txn.is_read_only() => txn.cost() > 0,
            _ => return rejection,
        },
        _ => return rejection,
    };
    if active.any(AlarmType::Corrupt) {
        grpc::CORRUPT
    } else if adds && active.any(AlarmType::Nospace) {
        grpc::NO_SPACE
    } else {
        rejection
    }
}
