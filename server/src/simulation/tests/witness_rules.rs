//! For each rule of the witness, a scenario that passes with the rule and fails without it. Most failures are the
//! oracle's: an acknowledged write that a power cut could lose, or that another leader has replaced.

use std::panic::catch_unwind;

use mutants::WitnessFault;
use replication::witness::{Outcome, Response};

use super::Result;
use crate::simulation::operator::Goal;
use crate::simulation::plan::{ELECTION, Kind, Millis, TICK};
use crate::simulation::scenario::Scenario;
use crate::simulation::scenario_clients::put_request;
use crate::simulation::scenario_witness::pair;
use crate::simulation::witness_store::Hold;

/// Starts with two members and a witness, of which member 1 leads.
type Steps = fn(&mut Scenario) -> Result;

const CAN_BE_LOST: &str = "is acknowledged, and not on the disks of a quorum";
const NO_LEADER: &str = "ms without a leader";

macro_rules! scenarios {
    ($($fault:ident => $steps:ident, $failure:expr;)*) => {
        const FAULTS: &[WitnessFault] = &[$(WitnessFault::$fault),*];

        /// The scenario, and a part of the message with which it must fail.
        fn scenario_for(fault: WitnessFault) -> (Steps, &'static str) {
            match fault {
                $(WitnessFault::$fault => ($steps, $failure),)*
            }
        }
    };
}

scenarios! {
    WitnessAcksNothing => peer_and_witness_fail, CAN_BE_LOST;
    AloneAfterWrite => peer_and_witness_fail, CAN_BE_LOST;
    UnknownIsFailure => peer_and_witness_fail, CAN_BE_LOST;
    MarkInOwnTerm => peer_has_the_first_entry_of_the_term, CAN_BE_LOST;
    AloneYieldsToLaterTerm => deposed_leader_resumes, "the witness is back at";
    AloneAlwaysWrites => abandoned_return_arrives_late, CAN_BE_LOST;
    AloneAcksDurable => disk_stalls_while_alone, CAN_BE_LOST;
    AloneEndsWithTerm => former_leader_is_elected_again, CAN_BE_LOST;
    LatestRequestOnly => old_grant_arrives_late, CAN_BE_LOST;
    WitnessVotesOnce => both_members_campaign, "two leaders";
    VoteNeedsMark => candidate_has_a_restored_disk, "applies another entry";
    VoteNeedsAlone => leader_fails_while_alone, CAN_BE_LOST;
    VoteAfterDurableTerm => disk_of_the_candidate_stalls, "is not durable";
    ReturnStopsAcksFirst => link_fails_during_a_return, CAN_BE_LOST;
    ReturnWaitsForPeer => peer_responds_without_catching_up, CAN_BE_LOST;
    DistrustOlderRecord => record_is_restored_after_the_peer_has_read_it, CAN_BE_LOST;
    RetireOlderRecord => record_is_restored_while_the_peer_is_down, CAN_BE_LOST;
    NoAloneWhenRemoved => leader_is_removed_while_alone, NO_LEADER;
    RemoveSelfAfterReturn => leader_is_removed_while_alone, NO_LEADER;
    NoAloneWhileStopping => link_fails_while_the_leader_stops, NO_LEADER;
}

/// The fault is planted only when the cluster runs, so that it is the scenario that finds it.
fn run(fault: WitnessFault, is_planted: bool) -> Result {
    let cluster = &mut pair(1);
    cluster.world.audits_all = true;
    if is_planted {
        fault.plant();
    }
    scenario_for(fault).0(cluster)
}

#[test]
fn the_planted_fault_of_each_rule_is_found() -> Result {
    let mut missed = Vec::new();
    for &fault in FAULTS {
        println!("{fault:?}");
        run(fault, false)?;
        let failure =
            catch_unwind(|| run(fault, true)).err().and_then(|panic| panic.downcast::<String>().ok());
        WitnessFault::clear();
        if !failure.as_ref().is_some_and(|text| text.contains(scenario_for(fault).1)) {
            missed.push((fault, failure));
        }
    }
    assert_eq!(missed, []);
    Ok(())
}

/// Member 1 goes alone, and then makes a write that member 2 lacks.
fn write_alone(cluster: &mut Scenario) -> Result {
    cluster.cut_peer_link();
    cluster.run_until_alone(1);
    cluster.put(1, "key", "one copy").map(drop)
}

/// Member 1 has neither its peer nor the witness.
fn assert_no_commit(cluster: &mut Scenario) {
    let put = cluster.send(1, put_request("key", "no quorum"));
    cluster.run_for(ELECTION);
    assert!(!matches!(cluster.world.rpcs.result(put.call()), Some(Ok(_))));
}

/// Nobody is elected until `holder` returns, with the last write.
fn assert_waits_for(cluster: &mut Scenario, holder: u64) -> Result {
    cluster.run_for(4 * ELECTION);
    assert_eq!(cluster.world.leader(), None);
    cluster.end_faults();
    cluster.run_until("a leader", |cluster| {
        let follower = cluster.status(3 - holder);
        follower.leader() == holder && follower.lag().is_none()
    });
    assert_eq!(cluster.get(3 - holder, "key")?.as_deref(), Some("one copy"));
    Ok(())
}

fn run_until_held(cluster: &mut Scenario) {
    cluster.run_until("a write to the witness", |cluster| !cluster.world.witness.held.is_empty());
}

fn peer_and_witness_fail(cluster: &mut Scenario) -> Result {
    cluster.world.witness.is_down = true;
    cluster.kill_process(2);
    assert_no_commit(cluster);
    Ok(())
}

fn peer_has_the_first_entry_of_the_term(cluster: &mut Scenario) -> Result {
    cluster.kill_process(1);
    cluster.run_until_alone(2);
    cluster.start(1);
    cluster.run_until("the peer's acknowledgment", |cluster| {
        cluster.status(2).matched(1) == Some(cluster.status(2).last_index())
    });
    cluster.cut_peer_link();
    cluster.put(2, "key", "one copy")?;
    cluster.kill(2);
    assert_waits_for(cluster, 2)
}

fn deposed_leader_resumes(cluster: &mut Scenario) -> Result {
    cluster.freeze(1);
    cluster.cut_peer_link();
    cluster.put(2, "key", "one copy")?;
    cluster.resume(1);
    cluster.world.deliver_gone(1, 2);
    cluster.run_for(2 * TICK);
    assert!(!cluster.status(1).is_leader());
    Ok(())
}

fn abandoned_return_arrives_late(cluster: &mut Scenario) -> Result {
    write_alone(cluster)?;
    cluster.world.witness.hold = Some(Hold::Abandoned(|record| record.alone == 0));
    cluster.heal();
    run_until_held(cluster);
    write_alone(cluster)?;
    cluster.world.release_witness_writes();
    cluster.kill(1);
    assert_waits_for(cluster, 1)
}

/// The peer gets an entry that the leader could still lose, although the witness would vote only for the leader.
fn disk_stalls_while_alone(cluster: &mut Scenario) -> Result {
    cluster.world.witness.hold = Some(Hold::Delayed(|record| record.alone != 0));
    cluster.cut_peer_link();
    run_until_held(cluster);
    cluster.heal();
    cluster.world.begin_fault(1, Kind::StalledDisk, Millis::MAX / 2);
    let last = cluster.status(1).last_index();
    let put = cluster.send(1, put_request("key", ""));
    cluster.run_until("the peer's acknowledgment", |cluster| cluster.status(1).matched(2) > Some(last));
    cluster.world.release_witness_writes();
    cluster.run_for(TICK);
    assert!(!cluster.has_result(&put));
    cluster.end_faults();
    cluster.wait(put).map(drop)
}

fn former_leader_is_elected_again(cluster: &mut Scenario) -> Result {
    write_alone(cluster)?;
    cluster.heal();
    cluster.move_leader(2);
    cluster.run_until_two_copies();
    cluster.move_leader(1);
    cluster.world.witness.is_down = true;
    cluster.cut_peer_link();
    assert_no_commit(cluster);
    Ok(())
}

/// The member's task responds in order, so only the scenario can deliver such a response.
fn old_grant_arrives_late(cluster: &mut Scenario) -> Result {
    write_alone(cluster)?;
    let outcome = Outcome::Granted(cluster.witness_record());
    cluster.heal();
    cluster.run_until_two_copies();
    cluster.world.witness.is_down = true;
    cluster.cut_peer_link();
    cluster.world.process(1).stepper.peers.witness_responded(Response { id: 1, outcome });
    assert_no_commit(cluster);
    Ok(())
}

/// The first candidate learns of its vote only after the second has had its response.
fn both_members_campaign(cluster: &mut Scenario) -> Result {
    cluster.world.witness.hold = Some(Hold::Delayed(|_| true));
    cluster.cut_peer_link();
    cluster.restart(&[1, 2]);
    run_until_held(cluster);
    let first = cluster.world.witness.held[0].0;
    cluster.freeze(first);
    cluster.run_until("a second candidate", |cluster| {
        cluster.world.witness.held.iter().any(|(member, _)| *member != first)
    });
    cluster.world.release_witness_writes();
    cluster.run_for(TICK);
    cluster.resume(first);
    cluster.run_for(2 * TICK);
    cluster.heal();
    cluster.put(first, "key", "").map(drop)
}

fn candidate_has_a_restored_disk(cluster: &mut Scenario) -> Result {
    let copy = cluster.copy_disk(2);
    write_alone(cluster)?;
    cluster.heal();
    cluster.run_until_two_copies();
    cluster.kill(1);
    cluster.replace_disk(2, copy);
    cluster.start(2);
    assert_waits_for(cluster, 1)
}

fn leader_fails_while_alone(cluster: &mut Scenario) -> Result {
    write_alone(cluster)?;
    cluster.kill(1);
    assert_waits_for(cluster, 1)
}

fn disk_of_the_candidate_stalls(cluster: &mut Scenario) -> Result {
    let record = cluster.witness_record();
    cluster.world.begin_fault(2, Kind::StalledDisk, Millis::MAX / 2);
    cluster.kill_process(1);
    cluster.run_for(2 * ELECTION);
    assert_eq!(cluster.witness_record(), record);
    cluster.end_faults();
    cluster.put(2, "key", "").map(drop)
}

fn link_fails_during_a_return(cluster: &mut Scenario) -> Result {
    write_alone(cluster)?;
    cluster.world.witness.hold = Some(Hold::Delayed(|record| record.alone == 0));
    cluster.heal();
    run_until_held(cluster);
    cluster.cut_peer_link();
    let put = cluster.send(1, put_request("key", "later"));
    cluster.run_for(TICK);
    cluster.world.release_witness_writes();
    cluster.wait(put).map(drop)
}

fn peer_responds_without_catching_up(cluster: &mut Scenario) -> Result {
    write_alone(cluster)?;
    cluster.world.network.drops_appends = true;
    cluster.heal();
    cluster.run_for(ELECTION);
    cluster.kill(1);
    cluster.world.network.drops_appends = false;
    assert_waits_for(cluster, 1)
}

fn record_is_restored_after_the_peer_has_read_it(cluster: &mut Scenario) -> Result {
    let backup = cluster.world.witness.objects.clone();
    write_alone(cluster)?;
    cluster.kill(1);
    cluster.run_until("a refusal", |cluster| cluster.witness_view(2).waits_for == 1);
    cluster.kill(2);
    cluster.world.witness.objects = backup;
    cluster.start(2);
    assert_waits_for(cluster, 1)
}

fn record_is_restored_while_the_peer_is_down(cluster: &mut Scenario) -> Result {
    let backup = cluster.world.witness.objects.clone();
    cluster.kill_process(2);
    cluster.put(1, "key", "one copy")?;
    cluster.world.witness.objects = backup;
    cluster.run_until("the notice of a problem", |cluster| cluster.witness_view(1).problem != 0);
    cluster.run_for(TICK);
    cluster.kill(1);
    cluster.start(2);
    assert_waits_for(cluster, 1)
}

/// The removal must wait for the peer, which could otherwise never be elected.
fn leader_is_removed_while_alone(cluster: &mut Scenario) -> Result {
    write_alone(cluster)?;
    cluster.world.goals.push_back((1, Goal::Removed));
    cluster.run_for(10 * ELECTION);
    cluster.heal();
    cluster.run_until("the removal", |cluster| cluster.world.goals.is_empty());
    cluster.run_until_alone(2);
    assert_eq!(cluster.get(2, "key")?.as_deref(), Some("one copy"));
    Ok(())
}

fn link_fails_while_the_leader_stops(cluster: &mut Scenario) -> Result {
    cluster.world.process(1).stepper.proposer.report_stopping();
    cluster.cut_peer_link();
    cluster.run_for(ELECTION - 2 * TICK);
    cluster.kill(1);
    cluster.run_until_alone(2);
    cluster.put(2, "key", "").map(drop)
}
