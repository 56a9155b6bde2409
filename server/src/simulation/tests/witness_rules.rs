//! For each rule of the witness, a scenario that passes with the rule and fails without it. Most failures are the
//! oracle's: an acknowledged write that a power cut could lose, or that another leader has replaced.

use std::panic::catch_unwind;

use base::mutants::WitnessFault;
use features::witness::{Document, Problem};
use replication::witness::{Outcome, Response, WitnessRecord};
use replication::{Message, MessageKind, Position};

use super::Result;
use crate::simulation::disk_faults::Disk;
use crate::simulation::operator::Goal;
use crate::simulation::plan::{ELECTION, Kind, Millis, TICK};
use crate::simulation::scenario::Scenario;
use crate::simulation::scenario_clients::put_request;
use crate::simulation::scenario_witness::{URL, pair};
use crate::simulation::witness_store::{Hold, WITNESS};

/// Starts with two members and a witness, of which member 1 leads.
type Steps = fn(&mut Scenario) -> Result;

const CAN_BE_LOST: &str = "is acknowledged, and not on the disks of a quorum";
const NO_LEADER: &str = "ms without a leader";
const OVERWRITTEN: &str = "the record of the clone is overwritten";
const ELECTED: &str = "a member without the write is elected";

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
    OneWriterPerTerm => clone_goes_alone_in_the_same_term, OVERWRITTEN;
    LeaderNeedsMark => clone_goes_alone_in_an_earlier_term, OVERWRITTEN;
    DistrustOtherWriter => clone_of_the_follower_takes_over, NO_LEADER;
    DistrustWithPeer => clone_of_the_follower_takes_over, NO_LEADER;
    ElectionNeedsAcceptedLog => old_copy_joins_a_member_that_refuses, ELECTED;
    MarkCoversFirstWrite => old_copy_joins_a_member_that_refuses, ELECTED;
    RememberRecord => old_copy_starts_without_the_witness, ELECTED;
    ReadBeforeElection => old_copy_starts_before_the_witness_responds, ELECTED;
    KeepOwnMark => only_copy_meets_a_later_leader, "is replaced";
    NewTermUnlocksPeer => peer_catches_up_without_the_witness, "without a second copy";
    ReturnAfterRead => peer_returns_briefly_without_the_witness, "has stopped serving";
    ReturnBeforeStop => both_stop_in_order, NO_LEADER;
    ReadyAfterReturn => members_are_killed_in_turn_when_ready, NO_LEADER;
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
fn the_planted_fault_of_each_rule_is_found() {
    let mut missed = Vec::new();
    for &fault in FAULTS {
        println!("{fault:?}");
        if !matches!(catch_unwind(|| run(fault, false)), Ok(Ok(()))) {
            missed.push((fault, Some(Box::new("it fails without the fault".to_owned()))));
        }
        let failure =
            catch_unwind(|| run(fault, true)).err().and_then(|panic| panic.downcast::<String>().ok());
        WitnessFault::clear();
        if !failure.as_ref().is_some_and(|text| text.contains(scenario_for(fault).1)) {
            missed.push((fault, failure));
        }
    }
    assert_eq!(missed, []);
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

/// The write that raises the mark is lost, so the peer's log reaches the mark.
fn leader_fails_while_alone(cluster: &mut Scenario) -> Result {
    cluster.cut_peer_link();
    cluster.run_until_alone(1);
    cluster.world.witness.hold = Some(Hold::Delayed(|_| true));
    cluster.put(1, "key", "one copy")?;
    cluster.kill(1);
    cluster.world.witness.hold = None;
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

/// Writes the record as a clone of `member` does that is alone in `term`, with a longer log. Returns it.
fn write_as_clone(cluster: &mut Scenario, member: u64, term: u64) -> Vec<u8> {
    let old = Document::decode(&cluster.world.witness.objects[URL].bytes).unwrap();
    let mark = Position { index: cluster.status(member).last_index() + 5, term };
    let record = WitnessRecord { term, vote: member, alone: member, mark };
    cluster
        .world
        .witness
        .put(URL, Document { record, writer: 7, generation: old.generation + 1, ..old }.encode())
        .bytes
}

/// Both members report the clone, leave its record alone, and serve together, also after a restart.
fn assert_leaves_record_to_clone(cluster: &mut Scenario, record: &[u8]) -> Result {
    cluster.run_for(12 * ELECTION);
    assert!(cluster.world.witness.objects[URL].bytes == record, "{OVERWRITTEN}");
    cluster.restart(&[1, 2]);
    cluster.run_until("a leader", |cluster| cluster.world.leader().is_some());
    cluster.put(1, "key", "together")?;
    assert!([1, 2].iter().any(|id| cluster.witness_view(*id).problem_text == Problem::Copied.to_string()));
    cluster.run_until("readiness", |cluster| is_ready(cluster, 1) && is_ready(cluster, 2));
    Ok(())
}

fn is_ready(cluster: &Scenario, member: u64) -> bool {
    cluster.status(member).leader() != 0 && !cluster.status(member).witness().awaits_return
}

fn clone_goes_alone_in_the_same_term(cluster: &mut Scenario) -> Result {
    let record = write_as_clone(cluster, 1, cluster.status(1).term());
    assert_leaves_record_to_clone(cluster, &record)
}

/// The leader finds the record only when it tries to go alone itself.
fn clone_goes_alone_in_an_earlier_term(cluster: &mut Scenario) -> Result {
    cluster.move_leader(2);
    cluster.run_for(ELECTION);
    let record = write_as_clone(cluster, 1, cluster.status(1).term() - 1);
    cluster.world.deliver_gone(2, 1);
    assert_leaves_record_to_clone(cluster, &record)
}

fn clone_of_the_follower_takes_over(cluster: &mut Scenario) -> Result {
    let record = write_as_clone(cluster, 2, cluster.status(1).term() + 1);
    assert_leaves_record_to_clone(cluster, &record)
}

/// Member 1 writes alone, and is put back to just before that. Both members are down. Returns its latest disk.
fn restore_member_that_was_alone(cluster: &mut Scenario) -> Disk {
    cluster.run_for(TICK);
    let copy = cluster.copy_disk(1);
    cluster.kill_process(2);
    cluster.run_until_alone(1);
    cluster.put(1, "key", "one copy").unwrap();
    cluster.run_for(TICK / 2);
    let latest = cluster.copy_disk(1);
    cluster.replace_disk(1, copy);
    latest
}

fn assert_no_election(cluster: &mut Scenario, time: Millis) {
    for _ in 0..time {
        cluster.run_for(1);
        assert!(!cluster.status(1).is_leader() && !cluster.status(2).is_leader(), "{ELECTED}");
    }
}

fn assert_waits_for_disk(cluster: &mut Scenario, latest: Disk) -> Result {
    assert_no_election(cluster, 8 * ELECTION);
    assert_eq!(cluster.witness_view(2).waits_for, 1);
    cluster.replace_disk(1, latest);
    assert_waits_for(cluster, 1)
}

fn old_copy_joins_a_member_that_refuses(cluster: &mut Scenario) -> Result {
    let latest = restore_member_that_was_alone(cluster);
    cluster.start(2);
    cluster.run_until("a refusal", |cluster| cluster.witness_view(2).waits_for == 1);
    cluster.start(1);
    assert_waits_for_disk(cluster, latest)
}

fn old_copy_starts_without_the_witness(cluster: &mut Scenario) -> Result {
    let latest = restore_member_that_was_alone(cluster);
    cluster.start(2);
    cluster.run_until("a refusal", |cluster| cluster.witness_view(2).waits_for == 1);
    cluster.world.witness.is_down = true;
    cluster.restart(&[2]);
    cluster.start(1);
    assert_waits_for_disk(cluster, latest)
}

fn old_copy_starts_before_the_witness_responds(cluster: &mut Scenario) -> Result {
    restore_member_that_was_alone(cluster);
    cluster.partition(&[WITNESS]);
    [1, 2].into_iter().for_each(|member| cluster.start(member));
    assert_no_election(cluster, 2 * ELECTION);
    Ok(())
}

/// The append is that of a leader whom an old copy has elected while the witness was down.
fn only_copy_meets_a_later_leader(cluster: &mut Scenario) -> Result {
    // The mark includes the put, but the stored commit index does not.
    cluster.world.witness.hold = Some(Hold::Delayed(|record| record.alone != 0));
    cluster.kill(2);
    let _put = cluster.send(1, put_request("key", "one copy"));
    run_until_held(cluster);
    cluster.world.begin_fault(1, Kind::StalledDisk, Millis::MAX / 2);
    cluster.world.release_witness_writes();
    cluster.run_until_alone(1);
    cluster.replace_disk(1, cluster.copy_disk(1));
    cluster.world.lasting.clear();
    cluster.world.witness.is_down = true;
    cluster.start(1);
    cluster.run_for(TICK);
    let (index, term) = (cluster.status(1).last_index(), cluster.status(1).term() + 1);
    let stepper = &mut cluster.world.process(1).stepper;
    stepper.peers.deliver(vec![Message {
        from: 2,
        to: 1,
        term,
        index,
        log_term: term,
        ..Message::empty(MessageKind::Append)
    }]);
    assert!(
        matches!(stepper.step_raft(), Err(replication::Error::Diverged { .. })),
        "entry {index} is replaced"
    );
    Ok(())
}

/// The leader has not noticed yet that the witness is down.
fn return_without_the_witness(cluster: &mut Scenario) -> Result {
    write_alone(cluster)?;
    cluster.run_for(TICK);
    cluster.world.witness.is_down = true;
    cluster.heal();
    cluster.run_for(3 * ELECTION);
    Ok(())
}

fn peer_catches_up_without_the_witness(cluster: &mut Scenario) -> Result {
    return_without_the_witness(cluster)?;
    cluster.run_until("a second copy", |cluster| {
        cluster.world.leader().is_some_and(|leader| !cluster.status(leader).witness().is_unsettled)
    });
    assert!(is_ready(cluster, 1) && is_ready(cluster, 2));
    cluster.kill(1);
    cluster.restart(&[2]);
    cluster.world.witness.is_down = false;
    cluster.run_until_alone(2);
    assert_eq!(cluster.get(2, "key")?.as_deref(), Some("one copy"));
    Ok(())
}

fn peer_returns_briefly_without_the_witness(cluster: &mut Scenario) -> Result {
    return_without_the_witness(cluster)?;
    cluster.kill_process(2);
    cluster.put(1, "key", "").expect("the survivor has stopped serving");
    Ok(())
}

fn both_stop_in_order(cluster: &mut Scenario) -> Result {
    cluster.run_for(TICK);
    cluster.stop(2);
    cluster.run_until_alone(1);
    cluster.stop(1);
    cluster.start(2);
    cluster.run_until_alone(2);
    // After a write, the first to stop must wait.
    cluster.start(1);
    cluster.run_until_two_copies();
    cluster.stop(1);
    cluster.put(2, "key", "one copy")?;
    cluster.stop(2);
    cluster.start(1);
    assert_waits_for(cluster, 2)
}

fn members_are_killed_in_turn_when_ready(cluster: &mut Scenario) -> Result {
    for victim in [2, 1, 2] {
        cluster.kill_process(victim);
        cluster.run_until_alone(3 - victim);
        assert!(is_ready(cluster, 3 - victim));
        cluster.start(victim);
        cluster.run_until("readiness", |cluster| is_ready(cluster, victim));
    }
    Ok(())
}
