//! Routine changes of two members with a witness, and a record that somebody else has changed.

use api::etcdserverpb::{MemberListRequest, MemberRemoveRequest};
use features::witness::{Document, Identity};
use server_base::admin_api::gravenpb::witness_view::Problem;

use super::Result;
use super::snapshots::fill;
use crate::simulation::plan::{ELECTION, Millis, TICK};
use crate::simulation::scenario::{Scenario, cluster_with};
use crate::simulation::scenario_witness::{URL, pair};
use crate::simulation::witness_store::WITNESS;

/// The longest time without a write during a routine change.
const MAX_GAP: Millis = 3 * TICK;

fn stored(cluster: &Scenario) -> Document {
    Document::decode(&cluster.world.witness.objects[URL].bytes).unwrap()
}

#[test]
fn an_unreachable_witness_can_be_removed_and_then_helps_nobody() -> Result {
    let cluster = &mut pair(1);
    cluster.partition(&[WITNESS]);
    assert_ne!(cluster.remove_witness(2)?.not_retired, "");
    cluster.heal();
    cluster.kill_process(2);
    assert!(cluster.put(1, "key", "").is_err());
    Ok(())
}

#[test]
fn a_witness_that_one_member_cannot_reach_is_not_added() {
    for cut_off in [1, 2] {
        let cluster = &mut cluster_with(2, |settings| settings.has_witness = true);
        cluster.world.network.cut_until.insert((cut_off, WITNESS), Millis::MAX);
        assert!(cluster.add_witness(1).is_err());
        assert_eq!(cluster.world.witness_id(), None);
        cluster.heal();
        cluster.add_witness(1).unwrap();
    }
}

#[test]
fn both_members_restart_in_turn_without_a_failed_request() {
    let cluster = &mut pair(1);
    for member in [1, 2, 2, 1] {
        let gap = cluster.under_load(3 - member, |cluster| {
            cluster.stop(member);
            cluster.run_for(ELECTION / 2);
            cluster.start(member);
        });
        assert!(gap <= MAX_GAP, "{gap} ms without a write");
        cluster.run_until_two_copies();
    }
}

#[test]
fn a_leader_that_is_alone_can_transfer_to_its_peer() -> Result {
    let cluster = &mut pair(1);
    cluster.cut_peer_link();
    cluster.put(1, "key", "one copy")?;
    cluster.heal();
    cluster.move_leader(2);
    cluster.run_until_two_copies();
    cluster.kill_process(1);
    assert_eq!(cluster.get(2, "key")?.as_deref(), Some("one copy"));
    Ok(())
}

#[test]
fn the_witness_is_no_member_that_a_client_can_remove() {
    let cluster = &mut pair(1);
    let id = cluster.world.witness_id().unwrap();
    assert_eq!(cluster.call(1, MemberRemoveRequest { id }), Err(net::front::grpc::MEMBER_NOT_FOUND));
}

#[test]
fn a_member_learns_of_the_witness_from_a_snapshot() -> Result {
    let cluster = &mut pair(1);
    cluster.kill_process(2);
    cluster.remove(2);
    fill(cluster)?;
    cluster.run_until_idle();
    let new = cluster.add_learner();
    cluster.start(new);
    cluster.promote(new);
    cluster.run_until_two_copies();
    assert!(cluster.count("snapshots installed") > 0);
    cluster.kill_process(1);
    cluster.put(new, "key", "later").map(drop)
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_changed_record_is_reported_and_grants_nothing_until_the_witness_is_replaced() -> Result {
        fn replace(cluster: &mut Scenario, change: impl FnOnce(Document) -> Document) {
            let bytes = change(stored(cluster)).encode();
            cluster.world.witness.put(URL, bytes);
        }
        type Change = fn(&mut Scenario);
        let changes: [(Problem, Change); 5] = [
            (Problem::Missing, |cluster| cluster.world.witness.objects.clear()),
            (Problem::Malformed, |cluster| _ = cluster.world.witness.put(URL, b"{\"term\":".to_vec())),
            (Problem::Foreign, |cluster| {
                replace(cluster, |old| Document { identity: Identity { cluster: 7, ..old.identity }, ..old })
            }),
            (Problem::Retired, |cluster| {
                replace(cluster, |old| Document { is_retired: true, generation: old.generation + 1, ..old })
            }),
            (Problem::Older, |cluster| {
                replace(cluster, |old| Document { generation: old.generation - 1, ..old })
            }),
        ];
        for (problem, change) in changes {
            println!("{problem:?}");
            let cluster = &mut pair(1);
            change(cluster);
            let changed = cluster.world.witness.objects.clone();
            cluster.run_until_idle();
            for member in [1, 2] {
                let view = cluster.witness_view(member);
                // The first member that finds an older record retires it.
                let is_retired = problem == Problem::Older && view.problem() == Problem::Retired;
                assert!((view.problem() == problem || is_retired) && !view.remedy.is_empty(), "{view:?}");
                cluster.put(member, "key", "together")?;
            }
            for lost in [1, 2] {
                cluster.kill_process(lost);
                assert!(cluster.put(3 - lost, "key", "alone").is_err());
                cluster.start(lost);
                cluster.run_until_idle();
            }
            assert!(problem == Problem::Older || cluster.world.witness.objects == changed, "it is made anew");

            cluster.remove_witness(1)?;
            cluster.world.witness.objects.clear();
            cluster.add_witness(1)?;
            cluster.kill_process(1);
            cluster.put(2, "key", "alone")?;
        }
        Ok(())
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_member_is_replaced_under_load_whether_it_runs_or_not() -> Result {
        for (old, is_lost) in [(1, true), (2, true), (1, false), (2, false)] {
            let (cluster, other) = (&mut pair(1), 3 - old);
            let mut new = 0;
            let gap = cluster.under_load(other, |cluster| {
                if is_lost {
                    cluster.kill_process(old);
                }
                cluster.remove(old);
                new = cluster.add_learner();
                cluster.start(new);
                cluster.promote(new);
                cluster.run_until_two_copies();
            });
            assert!(gap <= ELECTION, "{gap} ms without a write");
            cluster.put(new, "key", "value")?;
            cluster.kill_process(other);
            assert_eq!(cluster.get(new, "key")?.as_deref(), Some("value"));
        }
        Ok(())
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_witness_is_removed_and_added_under_load_at_either_member() -> Result {
        for member in [1, 2] {
            let cluster = &mut pair(1);
            let first = stored(cluster).identity;
            let gap = cluster.under_load(3 - member, |cluster| {
                assert_eq!(cluster.remove_witness(member).unwrap().unfinished_members, [0; 0]);
                assert!(stored(cluster).is_retired);
                assert_eq!(cluster.world.witness_id(), None);
                cluster.run_for(TICK);
                cluster.add_witness(member).unwrap();
                cluster.run_for(TICK);
            });
            assert!(gap <= MAX_GAP, "{gap} ms without a write");
            assert_ne!(stored(cluster).identity.witness, first.witness);
            assert_eq!(cluster.call(member, MemberListRequest { linearizable: true })?.members.len(), 2);
            cluster.kill_process(1);
            cluster.put(2, "key", "with the second witness")?;
        }
        Ok(())
    }
}
