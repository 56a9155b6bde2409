//! The service `gravenpb.Limits`. A change proposes etcd's own requests that add and delete roles.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{AuthRoleAddRequest, AuthRoleDeleteRequest};
use features::limiter::{Limit, StoredLimit, Target, limit_roles};
use net::front::grpc::{self, Call, Code, Outcome, Status};
use server_base::admin_api::gravenpb as pb;
use state::auth::Access;
use state::kv::Operation;

use super::admission::{Admitted, TaskCall};
use super::limit_confirmation::check_kubernetes;
use crate::Member;
use crate::auth::Caller;

const MAX_LIMITS: usize = 10_000;
/// `Set` deletes the expired roles of this many targets.
const MAX_DELETED_EXPIRED: usize = 16;
/// `Set` waits this long for the first measurement of a size.
const SCAN_WAIT: Duration = Duration::from_secs(2);
const SCAN_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) async fn set(call: TaskCall<pb::SetLimitRequest>) -> Result<pb::SetLimitResponse, Status> {
    set_for(&call, &call.request, None).await
}

pub(super) async fn set_expiring(
    call: TaskCall<pb::SetExpiringLimitRequest>,
) -> Result<pb::SetLimitResponse, Status> {
    set_for(&call, &call.request.limit.clone().unwrap_or_default(), Some(call.request.seconds)).await
}

async fn set_for<M>(
    call: &TaskCall<M>,
    request: &pb::SetLimitRequest,
    seconds: Option<u64>,
) -> Result<pb::SetLimitResponse, Status> {
    let TaskCall { member, caller, .. } = call;
    let is_unnamed = !caller.is_authenticated() && !call.has_common_name;
    let mut limit = Limit::new(request.target.as_ref(), &request.bounds)?;
    if let Some(seconds) = seconds {
        limit = limit.expiring(seconds, member.environment.unix_time())?;
    }
    let target = limit.target.clone();
    if !request.confirmed {
        check_kubernetes(member, &target).await?;
    }
    member.with_timeout(store(member, caller, limit)).await?;
    let scanned = async {
        while member.limiter.needs_scan() {
            member.sleep(SCAN_POLL_INTERVAL).await;
        }
    };
    member.within(SCAN_WAIT, scanned).await;
    Ok(pb::SetLimitResponse {
        header: Some(member.header_now()),
        limit: member.limiter.status(&target, member.now()),
        may_have_etcd: member.members().may_have_etcd(member.member_id()),
        accepts_unnamed_clients: is_unnamed && target.client().is_some(),
    })
}

pub(super) async fn remove(
    call: TaskCall<pb::RemoveLimitRequest>,
) -> Result<pb::RemoveLimitResponse, Status> {
    let TaskCall { member, request, caller, .. } = call;
    let target = Target::new(request.target.as_ref())?;
    let versions = current_versions(&member, &caller, &target).await?;
    member.with_timeout(delete(&member, &versions)).await?;
    if !versions.is_empty() {
        tracing::info!(user = caller.name(), limit = %target, "removed a limit");
    }
    Ok(pb::RemoveLimitResponse { header: Some(member.header_now()), removed: !versions.is_empty() })
}

pub(super) fn list(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<pb::ListLimitsRequest>,
) -> Outcome {
    super::usage::report(member, call, admitted, |member, _, _| {
        Ok(pb::ListLimitsResponse {
            header: Some(member.header_now()),
            limits: member.limiter.list(member.now()),
        })
    })
}

pub(super) async fn expiries(
    call: TaskCall<pb::LimitExpiriesRequest>,
) -> Result<pb::LimitExpiriesResponse, Status> {
    let TaskCall { member, request, .. } = call;
    if request.linearizable {
        member.catch_up().await?;
        member.load_limits();
    }
    Ok(pb::LimitExpiriesResponse {
        header: Some(member.header_now()),
        expiries: member.limiter.expiries(member.environment.unix_time()),
    })
}

async fn current_versions(
    member: &Member,
    caller: &Caller,
    target: &Target,
) -> Result<Vec<StoredLimit>, Status> {
    member.catch_up().await?;
    // The member proposes as root, so apply does not check the caller.
    member
        .authorizer()
        .recheck(caller, Access::Admin, member.reader())
        .map_err(|failure| member.status_of(failure))?;
    Ok(StoredLimit::versions(&member.authorizer().policy(), target))
}

/// Repeats until the version that holds has the bounds, because a concurrent change may take the same number.
async fn store(member: &Member, caller: &Caller, limit: Limit) -> Result<(), Status> {
    // A change of roles makes clients with a JWT log in again, so expired roles stay until there is one anyway.
    current_versions(member, caller, &limit.target).await?;
    let expired = StoredLimit::expired(&member.authorizer().policy(), member.environment.unix_time());
    for versions in expired.iter().take(MAX_DELETED_EXPIRED) {
        delete(member, versions).await?;
    }
    loop {
        let versions = current_versions(member, caller, &limit.target).await?;
        let Some(next) = StoredLimit::next(&versions, &limit) else {
            return delete(member, &StoredLimit::obsolete(versions, &limit)).await;
        };
        if versions.is_empty() && limit_roles(&member.authorizer().policy()).count() >= MAX_LIMITS {
            return Err(Status::new(
                Code::OutOfRange,
                format!("graven: a cluster has at most {MAX_LIMITS} limits"),
            ));
        }
        let request = AuthRoleAddRequest { name: next.role() };
        match member.propose_and_wait(Operation::AuthRoleAdd, &request, None).await {
            Ok(()) => tracing::info!(user = caller.name(), role = request.name, "set a limit"),
            Err(status) if status == grpc::ROLE_ALREADY_EXIST && !versions.contains(&next) => {}
            Err(status) => return Err(status),
        }
    }
}

/// Oldest first, so that an interruption brings no older version back.
async fn delete(member: &Member, versions: &[StoredLimit]) -> Result<(), Status> {
    for version in versions {
        let request = AuthRoleDeleteRequest { role: version.role() };
        match member.propose_and_wait(Operation::AuthRoleDelete, &request, None).await {
            Err(status) if status != grpc::ROLE_NOT_FOUND => return Err(status),
            _ => {}
        }
    }
    member.load_limits();
    Ok(())
}
