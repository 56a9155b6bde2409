//! Routes each RPC to its validation and its handler. `access_table.rs` says in which states and to whom it is served.
//!
//! A new RPC also needs its messages in `engine/api/proto/` and its name in `server/net/src/front/call/method.rs`.
//! The RPCs that only Graven has are in `dispatch_admin`.

use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use features::{console, usage};
use net::front::grpc::{
    self, Call, CallId, ConnectionObserver, Frame, Method, NewConnection, Outcome, Services, Status, Stream,
    StreamWaker,
};
use net::front::http::{GatewayRpc, HttpOutcome, HttpRequest, HttpResponse};
use net::front::loops::LoopId;
use server_base::admin_api::gravenpb::{ReplicaStatusRequest, VersionRequest, VersionResponse};
use state::auth::{Access, check_name};
use state::kv::{check_delete, check_put, check_range, check_range_stream, check_txn};

use super::access_table::{Page, check_state, listed_access};
use super::admission::{Admission, Admitted, Attempt, Decode, Flat, StreamAdmission, no_validation};
use super::auth::{self, check_password_change, check_user_add};
use super::auth_retry::{BufferedStream, lags_behind_token};
use super::cluster::{self, check_member_add};
use super::concurrency::{self, Begin, MultiStepCall};
use super::health::{self, HealthWatch};
use super::http::{self, METRICS_TAG};
use super::key_queries::{self, KeyHistory};
use super::lease::{self, KeepAlive};
use super::range_stream::RangeStream;
use super::snapshot_stream::SnapshotStream;
use super::usage::{usage_clients, usage_revision_times, usage_slow_requests, usage_space, usage_traffic};
use super::while_available::WhileAvailable;
use super::{
    diagnostic_record, doctor, kv, limit_admin, limit_dry_run, maintenance, probes, watch, witness_admin,
};
use crate::Member;
use crate::config::HttpOptions;

/// A member's services, as the front end calls them.
#[derive(Clone)]
pub(crate) struct Router {
    pub(super) member: Arc<Member>,
    pub(super) http_options: Arc<HttpOptions>,
    pub(crate) console: Option<Arc<features::console::Site>>,
    pub(crate) call_log: Option<grpc::CallLog>,
}

impl Router {
    pub(crate) fn new(member: Arc<Member>, http_options: HttpOptions) -> Router {
        probes::begin(member.metrics());
        Router { member, http_options: Arc::new(http_options), console: None, call_log: None }
    }

    /// The checks of etcd's gRPC interceptors.
    fn admit(&self, call: &Call<'_>) -> Result<(), Status> {
        let member = &self.member;
        member.handles.activity.record();
        check_state(member, call)?;
        call.metadata.client_api_version()?;
        if call.metadata.require_leader && !member.status.expects_leader() {
            return Err(grpc::NO_LEADER);
        }
        Ok(())
    }

    fn stream(&self, call: Call<'_>, waker: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        let member = &self.member;
        let admission = || StreamAdmission::new(member, &call);
        let span = call.metadata.span().cloned();
        match call.method {
            Method::Watch => {
                let handler = member.hub.open(waker).traced(span).with_client_address(call.address);
                Ok(admission().guard(no_validation, watch::access, handler))
            }
            Method::LeaseKeepAlive => {
                let handler = KeepAlive::new(Arc::clone(member), waker, span);
                Ok(admission().guard(no_validation, |r| Access::Lease(r.id), handler))
            }
            Method::RangeStream => {
                let handler = RangeStream::new(Arc::clone(member), &call, waker, span);
                Ok(admission().guard(|r| Ok(check_range_stream(r)?), |r| Access::Range(r), handler))
            }
            Method::Lock => Ok(self.steps(&call, waker, concurrency::lock)),
            Method::Unlock => Ok(self.steps(&call, waker, concurrency::unlock)),
            Method::Campaign => Ok(self.steps(&call, waker, concurrency::campaign)),
            Method::Proclaim => Ok(self.steps(&call, waker, concurrency::proclaim)),
            Method::Leader => Ok(self.steps(&call, waker, concurrency::leader)),
            Method::Observe => Ok(self.steps(&call, waker, concurrency::observe)),
            Method::Resign => Ok(self.steps(&call, waker, concurrency::resign)),
            Method::Snapshot => {
                let handler = SnapshotStream::new(Arc::clone(member), waker);
                Ok(admission().guard(no_validation, |_| listed_access(Method::Snapshot, None), handler))
            }
            Method::HealthWatch => {
                let handler = HealthWatch::new(member, waker);
                Ok(admission().guard(no_validation, |_| listed_access(Method::HealthWatch, None), handler))
            }
            method => Err(Status::unknown_method(method.service(), method.name())),
        }
    }

    /// A lock or election call. Its inner requests are authorized individually.
    fn steps<M: Decode + 'static, F: Future<Output = Result<(), Status>> + 'static>(
        &self,
        call: &Call<'_>,
        waker: StreamWaker,
        begin: Begin<M, F>,
    ) -> Box<dyn Stream> {
        let handler = MultiStepCall::new(self, call, waker, begin);
        StreamAdmission::new(&self.member, call).guard(no_validation, |_| Access::Open, handler)
    }
}

/// Admits a call again after a wait, during which the member's state may have changed.
pub(super) fn dispatch(admission: Admission<'_>) -> Outcome {
    match check_state(admission.member, &admission.call) {
        Ok(()) => route(admission),
        Err(status) => status.into(),
    }
}

fn route(admission: Admission<'_>) -> Outcome {
    if let Some(path) = admission.call.metadata.extension() {
        return dispatch_admin(path, admission);
    }
    let max_ops = admission.member.limits.max_txn_ops;
    match admission.call.method {
        Method::Range => admission.admit_in_place(|r| Ok(check_range(r)?), |r| Access::Range(r), kv::range),
        Method::Put => admission.admit_in_place(|r| Ok(check_put(r)?), |r| Access::Put(r), kv::put),
        Method::DeleteRange => admission.admit_unary::<_, Flat>(
            |r| Ok(check_delete(r)?),
            |r| Access::DeleteRange(r),
            kv::delete_range,
        ),
        Method::Txn => {
            admission.admit_with_quota(|r| Ok(check_txn(r, max_ops)?), |r| Access::Txn(r), kv::txn)
        }
        Method::Compact => admission.admit_listed(no_validation, kv::compact),
        Method::LeaseGrant => admission.admit_with_quota(
            no_validation,
            |_| listed_access(Method::LeaseGrant, None),
            lease::grant,
        ),
        Method::LeaseRevoke => admission.admit_unary(no_validation, |r| Access::Lease(r.id), lease::revoke),
        Method::LeaseTimeToLive => {
            admission.admit_unary(no_validation, lease::time_to_live_access, lease::time_to_live)
        }
        Method::LeaseLeases => admission.admit_unary(no_validation, |_| Access::AllLeases, lease::leases),
        Method::MemberAdd => admission.admit_task(check_member_add, cluster::member_add),
        Method::MemberRemove => admission.admit_task(no_validation, cluster::member_remove),
        Method::MemberUpdate => admission.admit_task(no_validation, cluster::member_update),
        Method::MemberPromote => admission.admit_task(no_validation, cluster::member_promote),
        Method::MemberList => admission.admit_listed(no_validation, cluster::member_list),
        Method::Alarm => admission.admit_unary(no_validation, Access::alarm, maintenance::alarm),
        Method::Status => admission.admit_listed(no_validation, maintenance::status),
        Method::Defragment => admission.admit_listed(no_validation, maintenance::defragment),
        Method::Hash => admission.admit_listed(no_validation, maintenance::hash),
        Method::HashKv => admission.admit_listed(no_validation, maintenance::hash_kv),
        Method::MoveLeader => admission.admit_task(no_validation, maintenance::move_leader),
        Method::Downgrade => admission.admit_listed(no_validation, maintenance::downgrade),
        Method::AuthEnable => admission.admit_listed(no_validation, auth::auth_enable),
        Method::AuthDisable => admission.admit_listed(no_validation, auth::auth_disable),
        Method::AuthStatus => admission.admit_listed(no_validation, auth::auth_status),
        Method::Authenticate => admission.admit_listed(no_validation, auth::authenticate),
        Method::UserAdd => admission.admit_listed(check_user_add, auth::user_add),
        Method::UserGet => admission.admit_unary(no_validation, |r| Access::User(&r.name), auth::user_get),
        Method::UserList => admission.admit_listed(no_validation, auth::user_list),
        Method::UserDelete => admission.admit_listed(no_validation, auth::user_delete),
        Method::UserChangePassword => {
            admission.admit_listed(check_password_change, auth::user_change_password)
        }
        Method::UserGrantRole => admission.admit_listed(no_validation, auth::user_grant_role),
        Method::UserRevokeRole => admission.admit_listed(no_validation, auth::user_revoke_role),
        Method::RoleAdd => admission.admit_listed(|r| Ok(check_name(&r.name)?), auth::role_add),
        Method::RoleGet => admission.admit_unary(no_validation, |r| Access::Role(&r.role), auth::role_get),
        Method::RoleList => admission.admit_listed(no_validation, auth::role_list),
        Method::RoleDelete => admission.admit_listed(no_validation, auth::role_delete),
        Method::RoleGrantPermission => admission.admit_listed(no_validation, auth::role_grant_permission),
        Method::RoleRevokePermission => admission.admit_listed(no_validation, auth::role_revoke_permission),
        Method::HealthCheck => admission.admit_listed(no_validation, health::check),
        Method::HealthList => admission.admit_listed(no_validation, health::list),
        method => Status::unknown_method(method.service(), method.name()).into(),
    }
}

impl Services for Router {
    fn begin_batch(&self, id: LoopId) {
        self.member.writes.begin_batch(id);
    }

    fn end_batch(&self, id: LoopId) {
        self.member.end_batch(id);
    }

    fn work_alone(&self, here: bool) -> bool {
        self.member.writes.proposer.run_inline_or_wake(here)
    }

    /// Only a member without peers writes on a loop. Any other just steps raft there.
    fn may_block_alone(&self) -> bool {
        self.member.can_read_locally()
    }

    fn find_extension(&self, path: &[u8]) -> Option<&'static str> {
        server_base::admin_api::find(path).map(|call| call.path)
    }

    fn observe(&self, connection: NewConnection<'_>) -> Option<Rc<dyn ConnectionObserver>> {
        self.member.metrics().statistics.observe(&connection)
    }

    fn call_log(&self) -> Option<grpc::CallLog> {
        self.call_log.clone()
    }

    fn staleness_ms(&self) -> Option<NonZeroU64> {
        self.member.is_replica().then(|| NonZeroU64::new(self.member.staleness_ms().unwrap_or(u64::MAX)))?
    }

    fn unary(&self, call: Call<'_>, request: Bytes) -> Outcome {
        if let Err(status) = self.admit(&call) {
            return status.into();
        }
        // A call without an id has no event loop on which its admission could start again.
        let attempt = if call.id == CallId::none() { Attempt::Last } else { Attempt::First };
        route(Admission { member: &self.member, call, request, attempt, resumed: None })
    }

    fn abandoned(&self, method: Method, id: CallId) {
        self.member.abandon(method, id);
    }

    fn is_running(&self, id: CallId) -> bool {
        self.member.is_long_read_running(id)
            || self.member.is_waiting_for_turn(id)
            || self.member.is_waiting_for_room(id)
    }

    fn open_stream(&self, call: Call<'_>, waker: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        self.admit(&call)?;
        let (member, method, metadata) = (&self.member, call.method, call.metadata);
        let mut stream = self.stream(call, waker.clone())?;
        if lags_behind_token(member, metadata) {
            stream = Box::new(BufferedStream::new(member, stream, waker.clone()));
        }
        WhileAvailable::wrap(member, stream, waker, method, metadata.require_leader)
    }

    fn reject_page(&self, head: &HttpRequest) -> Option<HttpResponse> {
        self.page_rejection(head)
    }

    fn http(&self, request: HttpRequest) -> HttpOutcome {
        let page = Page::of(&request.path);
        if request.listener == METRICS_TAG {
            return http::for_metrics_listener(&self.member, page, &request);
        }
        if let Err(status) = page.check_state(&self.member) {
            return http::plain_text(503, &status.message).into();
        }
        match page {
            Page::Console if let Some(response) = self.console_response(&request) => response.into(),
            _ => http::for_clients(&self.member, &self.http_options, page, &request),
        }
    }

    fn rpc(&self, head: &HttpRequest) -> Option<GatewayRpc> {
        let mut rpc = match head.listener {
            METRICS_TAG => return None,
            _ => self.console_rpc(head).or_else(|| http::rpc(&self.http_options, head))?,
        };
        if self.member.is_replica() {
            let age = self.member.staleness_ms().map_or_else(|| "unknown".to_owned(), |ms| ms.to_string());
            rpc.headers.push(("Grpc-Metadata-Graven-Staleness-Ms", age));
        }
        Some(rpc)
    }

    fn drain_posts(&self, id: LoopId, arena: &mut BytesMut) {
        self.member.drain_posts(id, arena);
    }
}

/// The validation and the handler of each of Graven's own RPCs. Their messages are in `server/base/proto/`.
///
/// `path` is one of [`server_base::admin_api::calls`].
fn dispatch_admin(path: &str, admission: Admission<'_>) -> Outcome {
    match path.trim_start_matches("/gravenpb.").split_once('/').unwrap_or_default() {
        ("Doctor", "Diagnose") => admission.admit_task(no_validation, doctor::diagnose),
        ("Doctor", "Examine") => admission.admit_task(no_validation, doctor::examine),
        ("Doctor", "Explain") => admission.admit_task(no_validation, doctor::explain),
        ("Keys", "Search") => admission.admit_listed(console::check_search, key_queries::search),
        ("Keys", "History") => admission.admit_unary(
            |r: &KeyHistory| console::check_history(&r.request),
            |r| Access::Range(&r.read),
            key_queries::key_history,
        ),
        ("Keys", "Changes") => admission.admit_listed(console::check_changes, key_queries::changes),
        ("Keys", "Deletions") => admission.admit_listed(console::check_deletions, key_queries::deletions),
        ("Kubernetes", "Decode") => admission.admit_listed(no_validation, key_queries::decode_object),
        ("Limits", "Set") => admission.admit_task(no_validation, limit_admin::set),
        ("Limits", "SetExpiring") => admission.admit_task(no_validation, limit_admin::set_expiring),
        ("Limits", "Expiries") => admission.admit_task(no_validation, limit_admin::expiries),
        ("Limits", "DryRun") => admission.admit_task(no_validation, limit_dry_run::dry_run),
        ("Limits", "Remove") => admission.admit_task(no_validation, limit_admin::remove),
        ("Limits", "List") => admission.admit_listed(no_validation, limit_admin::list),
        ("Usage", "Space") => admission.admit_listed(usage::check_space, usage_space),
        ("Usage", "Traffic") => admission.admit_listed(usage::check_traffic, usage_traffic),
        ("Usage", "Clients") => admission.admit_listed(usage::check_clients, usage_clients),
        ("Usage", "SlowRequests") => admission.admit_listed(no_validation, usage_slow_requests),
        ("Usage", "RevisionTimes") => admission.admit_listed(usage::check_times, usage_revision_times),
        ("Recorder", "Read") => admission.admit_task(usage::check_record, diagnostic_record::read),
        ("Witness", "Add") => admission.admit_listed(no_validation, witness_admin::add),
        ("Witness", "Status") => admission.admit_task(no_validation, witness_admin::status),
        ("Witness", "Failover") => admission.admit_listed(no_validation, witness_admin::failover),
        ("Witness", "Remove") => admission.admit_listed(no_validation, witness_admin::remove),
        ("Replica", "Status") => admission.admit_listed(no_validation, replica_status),
        ("About", "Version") => admission.admit_listed(no_validation, about_version),
        (service, method) => Status::unknown_method(service, method).into(),
    }
}

/// How far this member or its learners are behind.
fn replica_status(member: &Arc<Member>, call: Call<'_>, _: Admitted<ReplicaStatusRequest>) -> Outcome {
    Frame::encode(&member.replica_status(), call.buffer).into()
}

fn about_version(_: &Arc<Member>, call: Call<'_>, _: Admitted<VersionRequest>) -> Outcome {
    Frame::encode(&VersionResponse { version: env!("CARGO_PKG_VERSION").to_owned() }, call.buffer).into()
}
