//! Membership changes follow etcd's rules, whichever member receives the request.

use api::etcdserverpb::*;
use net::front::grpc;

use super::Result;
use crate::simulation::scenario::cluster;

const UNKNOWN_MEMBER: u64 = 77;
/// The peer URL of member 1.
const USED_URL: &str = "http://member-1:2380";
const UNUSED_URL: &str = "http://unused:2380";
/// The `--max-learners` of simulated members.
const MAX_LEARNERS: usize = 3;

#[test]
fn a_new_learner_needs_a_valid_and_unused_url_and_a_free_place() {
    let mut cluster = cluster(1);
    let add = |url: &str| MemberAddRequest { peer_urls: vec![url.into()], is_learner: true };
    for url in ["", "127.0.0.1:1", "http://127.0.0.1", "http://a b:1", "http://unused:2380/path"] {
        assert_eq!(cluster.call(1, add(url)), Err(grpc::MEMBER_BAD_URLS), "{url}");
    }
    assert_eq!(cluster.call(1, add(USED_URL)), Err(grpc::PEER_URL_EXIST));
    (0..MAX_LEARNERS).for_each(|_| _ = cluster.add_learner());
    assert_eq!(cluster.call(1, add(UNUSED_URL)), Err(grpc::TOO_MANY_LEARNERS));
}

#[test]
fn an_update_needs_an_unused_url_and_does_not_promote_a_learner() -> Result {
    let mut cluster = cluster(2);
    let [_, follower] = cluster.leader_first();
    let learner = cluster.add_learner();
    let update = |id, url: &str| MemberUpdateRequest { id, peer_urls: vec![url.into()] };
    assert_eq!(cluster.call(follower, update(learner, USED_URL)), Err(grpc::PEER_URL_EXIST));
    assert_eq!(cluster.call(follower, update(UNKNOWN_MEMBER, UNUSED_URL)), Err(grpc::MEMBER_NOT_FOUND));
    for url in [UNUSED_URL, "http://member-3:2380"] {
        let members = cluster.call(follower, update(learner, url))?.members;
        assert!(
            members.iter().any(|it| it.id == learner && it.is_learner && it.peer_urls == [url]),
            "{members:?}"
        );
    }
    Ok(())
}

#[test]
fn only_a_learner_that_has_caught_up_is_promoted() -> Result {
    let mut cluster = cluster(2);
    let [leader, follower] = cluster.leader_first();
    let learner = cluster.add_learner();
    let promote = |id| MemberPromoteRequest { id };
    for member in [leader, follower] {
        assert_eq!(cluster.call(member, promote(learner)), Err(grpc::LEARNER_NOT_READY));
        assert_eq!(cluster.call(member, promote(UNKNOWN_MEMBER)), Err(grpc::MEMBER_NOT_FOUND));
        assert_eq!(cluster.call(member, promote(leader)), Err(grpc::MEMBER_NOT_LEARNER));
    }
    cluster.start(learner);
    cluster.run_until_idle();
    let members = cluster.call(follower, promote(learner))?.members;
    assert_eq!(members.iter().filter(|member| !member.is_learner).count(), 3);
    Ok(())
}

#[test]
fn a_learner_serves_only_serializable_reads_until_it_is_promoted() -> Result {
    let mut cluster = cluster(2);
    cluster.put(1, "key", "value")?;
    let learner = cluster.add_learner();
    cluster.start(learner);
    cluster.run_until_idle();
    assert_eq!(cluster.get_local(learner, "key")?.as_deref(), Some("value"));
    assert_eq!(cluster.get(learner, "key"), Err(grpc::NOT_SUPPORTED_FOR_LEARNER));
    assert_eq!(cluster.put(learner, "key", "other"), Err(grpc::NOT_SUPPORTED_FOR_LEARNER));

    cluster.promote(learner);
    cluster.run_until_idle();
    cluster.put(learner, "key", "other").map(drop)
}

#[test]
fn a_member_is_removed_only_once() -> Result {
    let mut cluster = cluster(3);
    let [_, follower, removed] = cluster.leader_first();
    assert_eq!(cluster.call(follower, MemberRemoveRequest { id: removed })?.members.len(), 2);
    for id in [removed, 0] {
        assert_eq!(cluster.call(follower, MemberRemoveRequest { id }), Err(grpc::MEMBER_NOT_FOUND));
    }
    Ok(())
}

#[test]
fn the_others_serve_after_the_leader_is_removed() -> Result {
    let mut cluster = cluster(3);
    let [leader, follower, _] = cluster.leader_first();
    cluster.remove(leader);
    cluster.run_until_idle();
    assert_eq!(cluster.call(follower, MemberListRequest { linearizable: true })?.members.len(), 2);
    cluster.put(follower, "key", "value").map(drop)
}

#[test]
fn only_the_leader_transfers_leadership_and_only_to_a_voter() {
    let mut cluster = cluster(2);
    let [leader, follower] = cluster.leader_first();
    let learner = cluster.add_learner();
    for target_id in [UNKNOWN_MEMBER, learner] {
        assert_eq!(cluster.call(leader, MoveLeaderRequest { target_id }), Err(grpc::BAD_LEADER_TRANSFEREE));
    }
    assert_eq!(cluster.call(follower, MoveLeaderRequest { target_id: follower }), Err(grpc::NOT_LEADER));
}
