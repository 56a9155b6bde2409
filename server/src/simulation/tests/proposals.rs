//! Only the validated part of a request enters the log.

use api::etcdserverpb::request_op::Request::RequestPut;
use api::etcdserverpb::*;
use base::mutants::BatchFault;
use net::front::grpc;

use super::Result;
use crate::simulation::scenario::{Scenario, cluster};
use crate::simulation::scenario_clients::{Rpc, get_request, put_request};

/// Twice the `--max-request-bytes` of simulated members.
const TOO_MANY_BYTES: usize = 8192;

fn call_with_unknown_field<R: Rpc>(cluster: &mut Scenario, request: R) -> Result {
    let mut bytes = request.encode_to_vec();
    prost::encoding::bytes::encode(15, &vec![0; TOO_MANY_BYTES], &mut bytes);
    let pending = cluster.send_encoded::<R>(1, bytes);
    cluster.wait(pending).map(drop)
}

#[test]
fn unknown_fields_are_not_proposed() -> Result {
    let cluster = &mut cluster(1);
    assert_eq!(cluster.put(1, "key", &"v".repeat(TOO_MANY_BYTES)), Err(grpc::REQUEST_TOO_LARGE));
    let success = vec![RequestOp { request: Some(RequestPut(put_request("key", ""))) }];
    call_with_unknown_field(cluster, put_request("key", ""))?;
    call_with_unknown_field(cluster, TxnRequest { success, ..Default::default() })?;
    call_with_unknown_field(cluster, DeleteRangeRequest { key: "key".into(), ..Default::default() })?;
    call_with_unknown_field(cluster, CompactionRequest { revision: 2, physical: false })?;
    call_with_unknown_field(cluster, LeaseGrantRequest { id: 1, ttl: 3600 })?;
    call_with_unknown_field(cluster, LeaseRevokeRequest { id: 1 })?;
    call_with_unknown_field(cluster, AlarmRequest::default())?;
    call_with_unknown_field(cluster, AuthRoleListRequest {})
}

/// The name also exceeds `--max-request-bytes` here. That limit is checked after authorization, and the name before it,
/// so an anonymous client tells the two apart.
#[test]
fn a_name_that_is_too_long_for_etcd_is_not_proposed() {
    let mut cluster = cluster(1);
    cluster.enable_auth(1);
    let last_index = cluster.status(1).last_index();
    for (bytes, error) in [(32 << 10, grpc::USER_EMPTY), ((32 << 10) + 1, grpc::REQUEST_TOO_LARGE)] {
        let name = "n".repeat(bytes);
        let user = AuthUserAddRequest { name: name.clone(), ..Default::default() };
        assert_eq!(cluster.call(1, user), Err(error.clone()));
        assert_eq!(cluster.call(1, AuthRoleAddRequest { name }), Err(error));
    }
    cluster.run_until_idle();
    assert_eq!(cluster.status(1).last_index(), last_index);
}

#[test]
fn the_writes_of_a_batch_are_queued_together_and_in_order() -> Result {
    let cluster = &mut cluster(1);
    cluster.run_until_idle();
    cluster.world.rpcs.keeps_batches_open = true;
    let [first, second] = ["a", "b"].map(|key| cluster.send(1, put_request(key, "")));
    let last_index = cluster.status(1).last_index();
    cluster.run_for(500);
    assert_eq!(cluster.status(1).last_index(), last_index);
    cluster.world.rpcs.keeps_batches_open = false;
    let third = cluster.send(1, put_request("c", ""));
    let revisions = [cluster.wait(first)?, cluster.wait(second)?, cluster.wait(third)?];
    assert_eq!(revisions.map(|response| response.header.unwrap().revision), [2, 3, 4]);
    Ok(())
}

#[test]
fn a_write_that_is_abandoned_within_its_batch_is_not_proposed() -> Result {
    let cluster = &mut cluster(3);
    let [_, follower, _] = cluster.leader_first();
    cluster.partition(&[follower]);
    cluster.run_until("no leader", |cluster| cluster.status(follower).leader() == 0);
    cluster.world.rpcs.keeps_batches_open = true;
    let abandoned = cluster.send(follower, put_request("key", ""));
    cluster.abandon(abandoned);
    cluster.run_for(500);
    cluster.world.rpcs.keeps_batches_open = false;
    cluster.heal();
    cluster.run_until("a leader", |cluster| cluster.status(follower).leader() != 0);
    cluster.call(follower, put_request("other", ""))?;
    assert_eq!(cluster.call(follower, get_request("key"))?.count, 0);
    Ok(())
}

#[test]
fn the_reads_of_a_batch_wait_for_a_read_index_from_after_the_last_one() -> Result {
    let cluster = &mut cluster(3);
    let [leader, follower, _] = cluster.leader_first();
    cluster.run_until_idle();
    cluster.world.rpcs.keeps_batches_open = true;
    let first = cluster.send(follower, get_request("key"));
    cluster.run_for(200);
    assert!(!cluster.has_result(&first));
    let put = cluster.send(leader, put_request("key", ""));
    cluster.world.process(leader).member.end_batch(net::front::loops::LoopId(0));
    cluster.wait(put)?;
    cluster.world.rpcs.keeps_batches_open = false;
    let second = cluster.send(follower, get_request("key"));
    assert_eq!([cluster.wait(first)?.count, cluster.wait(second)?.count], [1, 1]);
    Ok(())
}

/// Whether a follower responds to a batched read with a quorum, and without one.
fn batched_reads_succeed(fault: Option<BatchFault>) -> [bool; 2] {
    let run = move || {
        let cluster = &mut cluster(3);
        let [_, follower, _] = cluster.leader_first();
        cluster.run_until_idle();
        fault.into_iter().for_each(BatchFault::plant);
        [&[][..], &[follower]].map(|isolated| {
            cluster.partition(isolated);
            let read = cluster.send(follower, get_request("key"));
            cluster.run_for(200);
            cluster.has_result(&read) && cluster.wait(read).is_ok()
        })
    };
    std::thread::spawn(run).join().unwrap()
}

#[test]
fn planted_faults_of_batched_reads_are_found() {
    assert_eq!(batched_reads_succeed(None), [true, false]);
    assert_eq!(batched_reads_succeed(Some(BatchFault::LeavesReadsWaiting)), [false, false]);
    assert_eq!(batched_reads_succeed(Some(BatchFault::SkipsReadIndex)), [true, true]);
}
