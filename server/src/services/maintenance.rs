//! The Maintenance service.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::downgrade_request::DowngradeAction;
use api::etcdserverpb::{
    AlarmRequest, DefragmentRequest, DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest,
    HashRequest, MoveLeaderRequest, MoveLeaderResponse, ResponseHeader, StatusRequest, StatusResponse,
};
use bytes::BytesMut;
use net::front::grpc::{self, Call, Code, Frame, Outcome, Status, Timeout};
use state::alarm::StatusText;
use state::cluster::Version;
use state::kv::Operation;

use super::admission::{Admitted, TaskCall};
use crate::Member;
use crate::kv::Failure;
use crate::kv::request_log::warn_if_slow_maintenance;
use crate::limits::{MAINTENANCE_TIMEOUT, MAX_WAITING_HASHES};
use crate::tasks::set_downgrade;

/// Clients treat a size of 0 as an error, so report at least one page.
const MIN_FILE_BYTES: u64 = 4096;

/// Hashing the whole history may take long, as in etcd.
const HASH_TIMEOUT: Duration = Duration::from_secs(3600);

pub(super) fn status(member: &Arc<Member>, call: Call<'_>, _: Admitted<StatusRequest>) -> Outcome {
    let leader = member.status.leader();
    let membership = member.members().get();
    let no_leader = (leader == 0).then(|| grpc::NO_LEADER.message.into_owned());
    let is_unready_learner = member.health.availability.is_unready_learner();
    let not_ready = is_unready_learner.then(|| crate::member::LEARNER_NOT_READY.message.into_owned());
    let alarms = member.handles.alarms.get();
    let (file_bytes, in_use_bytes) = member.handles.sizes.uncompressed_file_and_in_use_bytes();
    let response = StatusResponse {
        header: Some(member.header_now()),
        version: member.members().options().version.clone(),
        db_size: file_bytes.max(MIN_FILE_BYTES).cast_signed(),
        leader,
        raft_index: member.status.commit(),
        raft_term: member.status.term(),
        raft_applied_index: member.status.applied(),
        errors: no_leader
            .into_iter()
            .chain(not_ready.or_else(|| member.unavailable().map(|why| why.to_string())))
            .chain(alarms.all().iter().map(|alarm| StatusText(alarm).to_string()))
            .collect(),
        db_size_in_use: in_use_bytes.max(MIN_FILE_BYTES).cast_signed(),
        is_learner: is_unready_learner || member.status.is_learner(),
        storage_version: membership.storage_version().unwrap_or_default(),
        db_size_quota: member.handles.quota.bytes(),
        downgrade_info: Some(DowngradeInfo {
            enabled: membership.downgrade.is_some(),
            target_version: membership.downgrade.clone().unwrap_or_default(),
        }),
    };
    Frame::encode(&response, call.buffer).into()
}

/// The response has no header, as in etcd.
pub(super) async fn move_leader(call: TaskCall<MoveLeaderRequest>) -> Result<MoveLeaderResponse, Status> {
    let TaskCall { member, request, .. } = call;
    let to = request.target_id;
    crate::tasks::clear_checkpoints_before_transfer(&member, to).await;
    member.move_leader(to).await.map(|()| MoveLeaderResponse::default())
}

pub(super) fn downgrade(
    member: &Arc<Member>,
    call: Call<'_>,
    admitted: Admitted<DowngradeRequest>,
) -> Outcome {
    let DowngradeRequest { action, version } = admitted.request;
    let Ok(action) = DowngradeAction::try_from(action) else {
        return Status::fixed(Code::Unknown, "etcdserver: unknown method").into();
    };
    let target = match (action, Version::parse(&version)) {
        (DowngradeAction::Cancel, _) => None,
        (_, None) => return grpc::WRONG_DOWNGRADE_VERSION_FORMAT.into(),
        (_, target) => target,
    };
    member.respond_from_task(call.id, async move |member| {
        member.catch_up().await?;
        let membership = member.members().get();
        target.map_or(Ok(()), |target| membership.may_downgrade(target))?;
        // In etcd, canceling without a downgrade in progress is not an error.
        if action != DowngradeAction::Validate && target.is_some() != membership.downgrade.is_some() {
            set_downgrade(&member, target).await?;
        }
        let version = membership.version().ok_or(grpc::CLUSTER_VERSION_UNAVAILABLE)?.to_string();
        Ok(DowngradeResponse { header: Some(member.header_now()), version })
    })
}

/// Even listing alarms goes through the log, as in etcd.
pub(super) fn alarm(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<AlarmRequest>) -> Outcome {
    if let Err(why) = member.members().get().may_propose_alarm(&admitted.request) {
        return Status::from(why).into();
    }
    member.propose(
        call,
        &admitted.caller,
        Operation::Alarm,
        &prost::Message::encode_to_vec(&admitted.request),
    )
}

/// Defragments this member only, as in etcd. Unlike etcd, it keeps serving meanwhile.
pub(super) fn defragment(member: &Arc<Member>, call: Call<'_>, _: Admitted<DefragmentRequest>) -> Outcome {
    match member.handles.defragments.enqueue(call.id, call.now) {
        Ok(()) => {
            member.writes.proposer.request_maintenance();
            Outcome::Pending(Timeout { limit: MAINTENANCE_TIMEOUT, late: grpc::TIMEOUT })
        }
        Err(status) => status.into(),
    }
}

pub(super) fn hash_kv(member: &Arc<Member>, call: Call<'_>, admitted: Admitted<HashKvRequest>) -> Outcome {
    let revision = admitted.request.revision;
    let current = member.reader().view().revision();
    in_background(member, call, move |member, header| {
        let hashing = member.handles.hashes.at(revision).is_none().then(|| member.now());
        let engine::HashKv { hash, compact_revision, revision: hash_revision } =
            state::kv::hash_kv(member.reader(), &member.handles.hashes, revision)?;
        if let Some(started) = hashing {
            member.metrics().mvcc_hash_rev_duration_seconds.observe(member.elapsed(started).as_secs_f64());
        }
        // Without a requested revision, the hash is at the revision that was current when hashing started.
        let revision = current.max(hash_revision);
        let header = Some(ResponseHeader { revision, ..header });
        Ok(Frame::encode(
            &api::etcdserverpb::HashKvResponse { header, hash, compact_revision, hash_revision },
            &mut BytesMut::new(),
        ))
    })
}

pub(super) fn hash(member: &Arc<Member>, call: Call<'_>, _: Admitted<HashRequest>) -> Outcome {
    in_background(member, call, |member, header| {
        let (view, started) = (member.reader().view(), member.now());
        let hash = view.hash_all();
        member.metrics().mvcc_hash_duration_seconds.observe(member.elapsed(started).as_secs_f64());
        let header = Some(ResponseHeader { revision: view.revision(), ..header });
        Ok(Frame::encode(&api::etcdserverpb::HashResponse { header, hash: hash? }, &mut BytesMut::new()))
    })
}

/// Runs `work` on another thread, so that the event loop stays responsive. A canceled call leaves the queue.
fn in_background(
    member: &Arc<Member>,
    call: Call<'_>,
    work: impl FnOnce(&Member, ResponseHeader) -> Result<Frame, Failure> + Send + 'static,
) -> Outcome {
    if member.reads.hash_jobs.waiting() >= MAX_WAITING_HASHES {
        return grpc::REQUEST_TOO_MANY_REQUESTS.into();
    }
    let (jobs, member) = (&member.reads.hash_jobs, Arc::clone(member));
    let (Call { id, method, now, .. }, header) = (call, member.header(0));
    jobs.run(Some(id), move || {
        let response = work(&member, header).map_err(|failure| member.status_of(failure));
        warn_if_slow_maintenance(method.path(), (id, now), member.completions(), member.metrics());
        member.completions().complete(id, response);
    });
    Outcome::Pending(Timeout { limit: HASH_TIMEOUT, late: grpc::TIMEOUT })
}
