//! Every RPC of a member, and where it goes.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use front::grpc::{self, Call, Method, Outcome, Services, Status, Stream, StreamWaker};
use front::http::{HttpOutcome, HttpRequest, Rpc};
use front::loops::LoopId;

use super::auth::{check_change, check_user_add};
use super::cluster::check_member_add;
use super::gate::{Attempt, Decode, Gate, StreamGate, anything};
use super::health::HealthWatch;
use super::keep_alive::KeepAlive;
use super::lagging::Held;
use super::pages::{self, METRICS_TAG};
use super::probes;
use super::range_stream::RangeStream;
use super::recipes::{self, Begin, Recipe};
use super::require_leader::RequireLeader;
use super::snapshot::SnapshotStream;
use super::{lease, watch};
use crate::auth::Access;
use crate::config::Browsers;
use crate::kv::{check_delete, check_put, check_range, check_range_stream, check_txn};
use crate::member::{Later, Member, Parked};

/// A member's services as the front end sees them.
#[derive(Clone)]
pub struct Router {
    member: Arc<Member>,
    browsers: Arc<Browsers>,
}

impl Router {
    /// Services over what they share.
    pub fn new(member: Arc<Member>, browsers: Browsers) -> Router {
        probes::begin(&member.metrics);
        Router { member, browsers: Arc::new(browsers) }
    }

    /// What etcd's interceptors refuse before a handler sees the call.
    fn admit(&self, call: &Call<'_>) -> Result<(), Status> {
        let member = &self.member;
        let for_learners = matches!(
            call.method,
            Method::Range
                | Method::Status
                | Method::Snapshot
                | Method::HealthCheck
                | Method::HealthList
                | Method::HealthWatch
        );
        if member.status.is_learner() && !for_learners {
            return Err(grpc::NOT_SUPPORTED_FOR_LEARNER);
        }
        call.metadata.client_api_version()?;
        if call.metadata.require_leader() && member.status.leader() == 0 {
            return Err(grpc::NO_LEADER);
        }
        Ok(())
    }

    /// The table of streaming methods.
    fn stream(&self, call: Call<'_>, waker: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        let member = &self.member;
        let gate = StreamGate::new(member, &call);
        let span = call.metadata.span().cloned();
        match call.method {
            Method::Watch => Ok(gate.guard(anything, watch::access, member.hub.open(waker).traced(span))),
            Method::LeaseKeepAlive => {
                let handler = KeepAlive::new(Arc::clone(member), waker, span);
                Ok(gate.guard(anything, |r| Access::Lease(r.id), handler))
            }
            Method::RangeStream => {
                let handler = RangeStream::new(Arc::clone(member), call.id, span);
                Ok(gate.guard(check_range_stream, |r| Access::Range(r), handler))
            }
            Method::Lock => self.steps(gate, &call, waker, recipes::lock),
            Method::Unlock => self.steps(gate, &call, waker, recipes::unlock),
            Method::Campaign => self.steps(gate, &call, waker, recipes::campaign),
            Method::Proclaim => self.steps(gate, &call, waker, recipes::proclaim),
            Method::Leader => self.steps(gate, &call, waker, recipes::leader),
            Method::Observe => self.steps(gate, &call, waker, recipes::observe),
            Method::Resign => self.steps(gate, &call, waker, recipes::resign),
            Method::Snapshot => {
                let handler = SnapshotStream::new(Arc::clone(member), waker);
                Ok(gate.guard(anything, |_| Access::Admin, handler))
            }
            Method::HealthWatch => Ok(gate.guard(anything, |_| Access::Open, HealthWatch::default())),
            method => Err(Status::unknown_method(method.service(), method.name())),
        }
    }

    /// A call that asks other services for what it does. They ask for the rights.
    fn steps<M: Decode + 'static>(
        &self,
        gate: StreamGate,
        call: &Call<'_>,
        waker: StreamWaker,
        begin: Begin<M>,
    ) -> Result<Box<dyn Stream>, Status> {
        Ok(gate.guard(anything, |_| Access::Open, Recipe::new(self, call, waker, begin)))
    }
}

/// The table of unary methods.
pub(super) fn dispatch(gate: Gate<'_>) -> Outcome {
    let max_ops = gate.member.limits.max_txn_ops;
    match gate.call.method {
        Method::Range => gate.pass(check_range, |r| Access::Range(r), Member::range),
        Method::Put => gate.pass_with_room(check_put, |r| Access::Put(r), Member::put),
        Method::DeleteRange => gate.pass(check_delete, |r| Access::DeleteRange(r), Member::delete_range),
        Method::Txn => gate.pass_with_room(|r| check_txn(r, max_ops), |r| Access::Txn(r), Member::txn),
        Method::Compact => gate.pass(anything, |_| Access::Admin, Member::compact),
        Method::LeaseGrant => gate.pass_with_room(anything, |_| Access::Identity, Member::lease_grant),
        Method::LeaseRevoke => gate.pass(anything, |r| Access::Lease(r.id), Member::lease_revoke),
        Method::LeaseTimeToLive => {
            gate.pass(anything, lease::time_to_live_access, Member::lease_time_to_live)
        }
        Method::LeaseLeases => gate.pass(anything, |_| Access::AllLeases, Member::lease_leases),
        Method::MemberAdd => gate.pass(check_member_add, |_| Access::Admin, Member::member_add),
        Method::MemberRemove => gate.pass(anything, |_| Access::Admin, Member::member_remove),
        Method::MemberUpdate => gate.pass(anything, |_| Access::Admin, Member::member_update),
        Method::MemberPromote => gate.pass(anything, |_| Access::Admin, Member::member_promote),
        Method::MemberList => gate.pass(anything, |_| Access::Identity, Member::member_list),
        Method::Alarm => gate.pass(anything, Access::alarm, Member::alarm),
        Method::Status => gate.pass(anything, |_| Access::Identity, Member::maintenance_status),
        Method::Defragment => gate.pass(anything, |_| Access::Admin, Member::defragment),
        Method::Hash => gate.pass(anything, |_| Access::Admin, Member::hash),
        Method::HashKv => gate.pass(anything, |_| Access::Admin, Member::hash_kv),
        Method::MoveLeader => gate.pass(anything, |_| Access::Admin, Member::maintenance_move_leader),
        Method::Downgrade => gate.pass(anything, |_| Access::Admin, Member::downgrade),
        Method::AuthEnable => gate.pass(anything, |_| Access::Admin, Member::auth_enable),
        Method::AuthDisable => gate.pass(anything, |_| Access::Admin, Member::auth_disable),
        Method::AuthStatus => gate.pass(anything, |_| Access::Guest, Member::auth_status),
        Method::Authenticate => gate.pass(anything, |_| Access::Open, Member::authenticate),
        Method::UserAdd => gate.pass(check_user_add, |_| Access::Admin, Member::user_add),
        Method::UserGet => gate.pass(anything, |r| Access::User(&r.name), Member::user_get),
        Method::UserList => gate.pass(anything, |_| Access::Admin, Member::user_list),
        Method::UserDelete => gate.pass(anything, |_| Access::Admin, Member::user_delete),
        Method::UserChangePassword => {
            gate.pass(check_change, |_| Access::Admin, Member::user_change_password)
        }
        Method::UserGrantRole => gate.pass(anything, |_| Access::Admin, Member::user_grant_role),
        Method::UserRevokeRole => gate.pass(anything, |_| Access::Admin, Member::user_revoke_role),
        Method::RoleAdd => gate.pass(anything, |_| Access::Admin, Member::role_add),
        Method::RoleGet => gate.pass(anything, |r| Access::Role(&r.role), Member::role_get),
        Method::RoleList => gate.pass(anything, |_| Access::Admin, Member::role_list),
        Method::RoleDelete => gate.pass(anything, |_| Access::Admin, Member::role_delete),
        Method::RoleGrantPermission => gate.pass(anything, |_| Access::Admin, Member::role_grant_permission),
        Method::RoleRevokePermission => {
            gate.pass(anything, |_| Access::Admin, Member::role_revoke_permission)
        }
        Method::HealthCheck => gate.pass(anything, |_| Access::Open, Member::health_check),
        Method::HealthList => gate.pass(anything, |_| Access::Open, Member::health_list),
        method => Status::unknown_method(method.service(), method.name()).into(),
    }
}

impl Services for Router {
    fn work_alone(&self, here: bool) -> bool {
        self.member.proposer.settle(here)
    }

    fn unary(&self, call: Call<'_>, request: Bytes) -> Outcome {
        if let Err(status) = self.admit(&call) {
            return status.into();
        }
        dispatch(Gate { member: &self.member, call, request, attempt: Attempt::First })
    }

    fn open_stream(&self, call: Call<'_>, waker: StreamWaker) -> Result<Box<dyn Stream>, Status> {
        self.admit(&call)?;
        let (member, metadata) = (&self.member, call.metadata);
        let mut stream = self.stream(call, waker.clone())?;
        if member.is_behind_token(metadata) {
            stream = Box::new(Held::new(member, stream, waker.clone()));
        }
        if metadata.require_leader() {
            stream = Box::new(RequireLeader::new(member, stream, waker));
        }
        Ok(stream)
    }

    fn http(&self, request: HttpRequest) -> HttpOutcome {
        match request.listener {
            METRICS_TAG => pages::for_watchers(&self.member, &request),
            _ => pages::for_clients(&self.member, &self.browsers, &request),
        }
    }

    fn rpc(&self, head: &HttpRequest) -> Option<Rpc> {
        match head.listener {
            METRICS_TAG => None,
            _ => pages::rpc(&self.member, &self.browsers, head),
        }
    }

    fn on_post(&self, id: LoopId, item: Arc<dyn Any + Send + Sync>) {
        if let Some(parked) = item.downcast_ref::<Parked>() {
            self.member.resume(parked);
        } else if let Some(later) = item.downcast_ref::<Later>() {
            later.resume(&self.member);
        } else {
            self.member.hub.on_post(id, item);
        }
    }
}
