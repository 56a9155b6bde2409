//! Two members and a witness carry on without either member, and without the witness.

use base::mutants::AdmissionFault;
use bytes::Bytes;
use harness::test_size::sized;
use rand::RngExt as _;

use super::Result;
use crate::simulation::disk_faults::Disk;
use crate::simulation::plan::{ELECTION, Kind, Millis, TICK};
use crate::simulation::request::{KEYS, Request};
use crate::simulation::scenario::Scenario;
use crate::simulation::scenario_clients::{get_request, put_request};
use crate::simulation::scenario_witness::{pair, pair_with};
use crate::simulation::seed_count;
use crate::simulation::witness_store::{Behavior, Hold, WITNESS};

/// The longest times without a write: after a process has ended, and after a member has become silent.
const KILL_GOAL: Millis = 200;
const SILENCE_GOAL: Millis = 1300;
/// Two failures of each kind let each member lead once. `GRAVEN_SEEDS` selects more.
const FAILURES: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
}

/// Runs a failure of the member with this role under load at the other, which must go alone. The load goes on
/// until the failure has ended and the member has returned. Returns the longest time without a write.
fn survive(cluster: &mut Scenario, role: Role, fail: impl FnOnce(&mut Scenario, u64)) -> Millis {
    let [leader, follower] = cluster.leader_first();
    let (victim, survivor) = if role == Role::Leader { (leader, follower) } else { (follower, leader) };
    cluster.under_load(survivor, |cluster| {
        let phase = cluster.world.rng.random_range(TICK..2 * TICK);
        cluster.run_for(phase);
        fail(cluster, victim);
        cluster.run_until_alone(survivor);
        let revision = cluster.put(survivor, "alone", "").unwrap();
        cluster.end_faults();
        cluster.run_until_two_copies();
        let read = cluster.call(victim, get_request("alone")).unwrap();
        assert_eq!(read.kvs[0].mod_revision, revision);
    })
}

fn meets(goal: Millis, role: Role, fail: fn(&mut Scenario, u64)) {
    let gap = |failure: u64| {
        let cluster = &mut pair(1 + failure % 2);
        // The failures meet the timers in different phases.
        cluster.run_for(failure * 37);
        survive(cluster, role, |cluster, victim| {
            fail(cluster, victim);
            // The first failure outlasts the TTL of the client's lease.
            cluster.run_for(if failure == 0 { 3 * ELECTION } else { 0 });
        })
    };
    let gaps: Vec<Millis> = (0..seed_count(sized(1, FAILURES))).map(gap).collect();
    println!("ms without a write after a failure of the {role:?}: {gaps:?}");
    assert!(gaps.iter().all(|gap| *gap <= goal), "the goal is {goal} ms");
}

#[test]
fn writes_resume_within_200_ms_after_either_process_is_killed() {
    meets(KILL_GOAL, Role::Leader, Scenario::kill_process);
    meets(KILL_GOAL, Role::Follower, Scenario::kill_process);
}

#[test]
fn writes_resume_within_1300_ms_after_either_member_freezes() {
    meets(SILENCE_GOAL, Role::Leader, Scenario::freeze);
    meets(SILENCE_GOAL, Role::Follower, Scenario::freeze);
}

#[test]
fn writes_resume_within_1300_ms_after_either_member_loses_power() {
    meets(SILENCE_GOAL, Role::Leader, Scenario::kill);
    meets(SILENCE_GOAL, Role::Follower, Scenario::kill);
}

#[test]
fn writes_resume_within_1300_ms_after_a_link_fails() {
    meets(SILENCE_GOAL, Role::Follower, |cluster, _| cluster.cut_peer_link());
    meets(SILENCE_GOAL, Role::Leader, |cluster, member| cluster.partition(&[member]));
    meets(SILENCE_GOAL, Role::Follower, |cluster, member| cluster.partition(&[member]));
}

/// The longest time from a failure to a write. Each member fails just after a write to the store, and needs at most one
/// election.
fn failover_time(tick: Millis, behavior: Behavior, fail: fn(&mut Scenario, u64)) -> Millis {
    let cluster = &mut pair_with(1, |settings| (settings.tick, settings.election) = (tick, 10 * tick));
    cluster.world.witness.behavior = behavior;
    cluster.kill_process(2);
    cluster.run_until_alone(1);
    let times = [Role::Follower, Role::Leader].map(|role| {
        cluster.end_faults();
        cluster.run_until_two_copies();
        cluster.run_for(behavior.delay + 20);
        let [leader, follower] = cluster.leader_first();
        let (victim, survivor) = if role == Role::Leader { (leader, follower) } else { (follower, leader) };
        let (start, term) = (cluster.world.now, cluster.status(leader).term());
        fail(cluster, victim);
        cluster.run_until_alone(survivor);
        cluster.put(survivor, "key", "").unwrap();
        assert_eq!(cluster.status(survivor).term(), term + u64::from(role == Role::Leader), "{role:?}");
        cluster.world.now - start
    });
    println!("ms without a write with ticks of {tick} ms and {behavior:?}: {times:?}");
    times[0].max(times[1])
}

#[test]
fn writes_resume_within_10_s_with_a_hub_at_a_round_trip_of_1800_ms() {
    let behavior = Behavior { delay: 890, ..Behavior::default() };
    for tick in [30, TICK] {
        assert!(failover_time(tick, behavior, Scenario::kill_process) <= 10_000);
        assert!(failover_time(tick, behavior, Scenario::kill) <= 10_000);
    }
}

#[test]
fn writes_resume_within_3_s_with_a_store_of_one_write_a_second() {
    let behavior = Behavior { delay: 10, write_gap: 1000, ..Behavior::default() };
    for tick in [10, 30, TICK, 250] {
        assert!(failover_time(tick, behavior, Scenario::kill_process) <= 3000);
    }
    // It takes an election timeout to notice silence.
    for tick in [30, TICK] {
        assert!(failover_time(tick, behavior, Scenario::kill) <= 3000);
    }
}

#[test]
fn a_leader_that_is_cut_off_does_not_wait_for_the_timeout_of_a_fast_store() {
    let cluster = &mut pair(1);
    cluster.partition(&[1]);
    cluster.run_for(2 * ELECTION + 5 * TICK);
    assert!(!cluster.status(1).is_leader());
}

#[test]
fn no_request_fails_beside_a_stalled_disk() {
    for role in [Role::Leader, Role::Follower] {
        survive(&mut pair(1), role, |cluster, member| {
            cluster.world.begin_fault(member, Kind::StalledDisk, Millis::MAX / 2)
        });
    }
}

#[test]
fn no_request_fails_beside_a_full_disk() {
    for role in [Role::Leader, Role::Follower] {
        let cluster = &mut pair_with(1, |settings| {
            settings.segment_bytes = 256 << 10;
            settings.memory_bytes = Some(512 << 10);
        });
        survive(cluster, role, |cluster, full| {
            let other = 3 - full;
            cluster.fill_disk(full);
            cluster.run_until("a member that is alone", |cluster| {
                if cluster.world.process(other).calls.len() < 4 {
                    // Values that compress would not fill the disk.
                    let mut value = vec![0; 3800];
                    cluster.world.rng.fill(&mut value[..]);
                    let put = Request::Put { key: KEYS.start, value: Bytes::from(value), lease: 0 };
                    cluster.world.propose(other, put);
                }
                cluster.is_alone(other)
            });
        });
        assert_eq!(cluster.world.oracle.rejections, 0);
    }
}

/// Each of the six links can fail alone. The oracle checks the writes and reads that both members attempt meanwhile.
/// The members lead in turn. With `GRAVEN_SEEDS`, each leads in every partition. The quick size has ten partitions.
#[test]
fn every_partition_is_safe_and_a_member_that_reaches_the_witness_carries_on() -> Result {
    let step = if harness::test_size::chosen_seed_count().is_some() { 1 } else { sized(7, 1) };
    for round in 0..seed_count(1).min(2) {
        for cuts in (0..64_u64).step_by(step) {
            let leader = 1 + (round + u64::from(cuts.count_ones())) % 2;
            let follower = 3 - leader;
            let links = [(leader, follower), (leader, WITNESS), (follower, WITNESS)]
                .map(|(one, other)| [(one, other), (other, one)]);
            let cut: Vec<_> =
                (0..6).filter(|n| cuts >> n & 1 == 1).map(|n| links.as_flattened()[n]).collect();
            println!("leader {leader}, cut {cut:?}");
            let [has_peer, leader_has_witness, follower_has_witness] =
                links.map(|both| both.iter().all(|link| !cut.contains(link)));
            let cluster = &mut pair(leader);
            cluster.world.audits_all = true;
            cluster.world.cut_links(Millis::MAX, |from, to| cut.contains(&(from, to)));
            if has_peer || leader_has_witness {
                cluster.put(leader, "key", "at once")?;
                assert_eq!(cluster.leader(), leader);
            }
            for _ in 0..5 {
                for member in [leader, follower] {
                    let _put = cluster.send(member, put_request("key", &member.to_string()));
                    let _get = cluster.send(member, get_request("key"));
                }
                cluster.run_for(ELECTION);
            }
            // A leader whose write arrives locks out its peer, even if it never gets the response.
            if !has_peer && follower_has_witness && cut.contains(&(leader, WITNESS)) {
                assert!(cluster.is_alone(follower), "{}", cluster.world.describe());
                cluster.put(follower, "key", "later")?;
            }
            cluster.heal();
            cluster.run_until_two_copies();
            // The puts of "key" may still be in flight.
            cluster.put(leader, "other", "healed")?;
            assert_eq!(cluster.get(follower, "other")?.as_deref(), Some("healed"));
        }
    }
    Ok(())
}

/// `GRAVEN_SEEDS=20` makes it an hour.
#[test]
fn the_witness_gets_only_a_few_probes_without_a_failure() -> Result {
    let (cluster, minutes) = (&mut pair(1), 3 * seed_count(1));
    let (reads, writes) = (cluster.world.witness.reads, cluster.world.witness.writes);
    for minute in 0..minutes {
        cluster.put(1 + minute % 2, "key", "")?;
        cluster.get(1 + minute % 2, "key")?;
        if minute % 20 == 0 {
            cluster.under_load(1, |cluster| cluster.run_for(ELECTION));
        }
        cluster.run_for(60_000);
    }
    assert_eq!(cluster.world.witness.writes, writes);
    assert!(cluster.world.witness.probes <= 4 + minutes / 10, "{} probes", cluster.world.witness.probes);
    let reads = cluster.world.witness.reads - reads;
    assert!(
        (2 * minutes..=2 * 62 * minutes / 5).contains(&reads),
        "each member reads at most every 5 s: {reads}"
    );
    Ok(())
}

#[test]
fn the_loss_of_the_witness_costs_nothing() {
    let losses: [fn(&mut Scenario); 3] = [
        |cluster| cluster.partition(&[WITNESS]),
        |cluster| cluster.world.witness.is_down = true,
        |cluster| cluster.world.witness.objects.clear(),
    ];
    for lose in losses {
        let cluster = &mut pair(1);
        let (term, writes) = (cluster.status(1).term(), cluster.world.witness.writes);
        let gap = cluster.under_load(2, |cluster| {
            lose(cluster);
            cluster.run_until("the notice of a problem", |cluster| cluster.witness_view(2).problem != 0);
            cluster.run_for(TICK);
        });
        assert!(gap < TICK, "{gap} ms without a write");
        assert_eq!((cluster.status(1).term(), cluster.world.witness.writes), (term, writes));
    }
}

#[test]
fn a_member_that_is_alone_outlasts_the_witness_too() -> Result {
    let cluster = &mut pair(1);
    cluster.kill_process(2);
    cluster.run_until_alone(1);
    cluster.partition(&[WITNESS]);
    cluster.run_until_idle();
    assert!(cluster.under_load(1, |cluster| cluster.run_for(ELECTION)) < TICK);

    cluster.start(2);
    cluster.run_until_idle();
    cluster.restart(&[1, 2]);
    cluster.run_until_idle();
    cluster.put(2, "key", "without the witness").map(drop)
}

#[test]
fn the_peer_returns_under_load_and_can_then_carry_on_itself() {
    let cluster = &mut pair(1);
    cluster.kill_process(2);
    let gap = cluster.under_load(1, |cluster| {
        cluster.run_for(2 * ELECTION);
        cluster.start(2);
        cluster.run_until_two_copies();
    });
    assert!(gap <= SILENCE_GOAL, "{gap} ms without a write");
    assert!(survive(cluster, Role::Leader, Scenario::kill_process) <= KILL_GOAL);
}

#[test]
fn a_flapping_link_causes_few_writes_to_the_witness() -> Result {
    let cluster = &mut pair(1);
    let writes = cluster.world.witness.writes;
    for _ in 0..30 {
        cluster.cut_peer_link();
        cluster.put(1, "key", "")?;
        cluster.run_for(2 * TICK);
        cluster.heal();
        cluster.run_for(ELECTION);
    }
    let writes = cluster.world.witness.writes - writes;
    assert!(writes <= 15, "{writes} writes");
    cluster.run_until_two_copies();
    Ok(())
}

#[test]
fn after_a_power_cut_of_both_either_member_starts_alone() -> Result {
    for first in [1, 2] {
        let cluster = &mut pair(1);
        cluster.put(1, "key", "value")?;
        [1, 2].into_iter().for_each(|member| cluster.kill(member));
        cluster.start(first);
        cluster.run_until_alone(first);
        assert_eq!(cluster.get(first, "key")?.as_deref(), Some("value"));
    }
    Ok(())
}

#[test]
fn the_peer_of_a_member_that_fails_alone_waits_for_it_and_says_so() -> Result {
    let cluster = &mut pair(1);
    let shared = cluster.put(2, "key", "two copies")?;
    cluster.cut_peer_link();
    cluster.put(1, "key", "one copy")?;
    assert!(cluster.witness_view(1).is_alone);
    cluster.kill_process(1);
    cluster.heal();
    cluster.run_until_idle();
    let view = cluster.witness_view(2);
    assert_eq!((view.leader, view.waits_for, view.revision), (0, 1, shared));

    cluster.start(1);
    cluster.run_until_two_copies();
    assert_eq!(cluster.get(2, "key")?.as_deref(), Some("one copy"));
    assert_eq!(cluster.witness_view(2).waits_for, 0);
    Ok(())
}

#[test]
fn a_member_that_has_lost_its_log_recovers_from_the_other() -> Result {
    for role in [Role::Leader, Role::Follower] {
        let cluster = &mut pair(1);
        survive(cluster, role, Scenario::corrupt_database);
        assert_eq!(cluster.count("repairs"), 1);
        assert!(survive(cluster, Role::Leader, Scenario::kill_process) <= KILL_GOAL);
    }
    Ok(())
}

/// The record names it, but it no longer has the writes.
#[test]
fn a_member_that_has_lost_its_log_while_alone_does_not_lead() -> Result {
    let cluster = &mut pair(1);
    cluster.cut_peer_link();
    cluster.put(1, "key", "one copy")?;
    cluster.corrupt_database(1);
    cluster.end_faults();
    cluster.run_until_idle();
    assert_eq!(cluster.world.leader(), None);
    Ok(())
}

/// Member 1 fails right after its response to a write made alone, and a restored record elects member 2. Returns
/// whether member 1 then stops, and refuses to start again.
fn keeps_only_copy(disk_after_failure: fn(&Disk) -> Disk) -> bool {
    let original = &mut pair(1);
    original.kill_process(2);
    original.run_until_alone(1);
    original.put(1, "key", "one copy").unwrap();
    let disk = disk_after_failure(&original.world.host(1).disk);

    // The oracle knows only one history, so an equal cluster has the earlier record.
    let restored = &mut pair(1);
    restored.kill(1);
    restored.restart(&[2]);
    restored.run_until_alone(2);
    restored.put(2, "key", "other").unwrap();
    restored.run_for(TICK);

    restored.replace_disk(1, disk);
    let host = restored.world.host(1);
    host.missing_index = Some(u64::MAX);
    host.divergence_stops = Some(0);
    host.busy_until = 0;
    let has_joined =
        |cluster: &Scenario| cluster.status(2).matched(1) == Some(cluster.status(2).last_index());
    restored.run_until("a refused start, or a replaced log", |cluster| {
        cluster.world.host(1).divergence_stops > Some(1) || has_joined(cluster)
    });
    !has_joined(restored)
}

#[test]
fn a_member_that_fails_right_after_a_write_alone_keeps_it_although_the_record_is_restored() {
    let after_kill_and_power_cut = || [Disk::written_copy, Disk::durable_copy].map(keeps_only_copy);
    assert_eq!(after_kill_and_power_cut(), [true, true]);

    // With this fault, no change waits for a durable commit index. Only a power cut needs that.
    AdmissionFault::ForgetsPermissions.plant();
    let with_fault = after_kill_and_power_cut();
    AdmissionFault::clear();
    assert_eq!(with_fault, [true, false]);
}

/// The last record that it has seen names it as alone, but its last entry is not committed.
#[test]
fn a_member_that_fails_during_its_return_follows_its_peer() -> Result {
    let cluster = &mut pair(1);
    cluster.cut_peer_link();
    cluster.put(1, "key", "acknowledged")?;
    cluster.world.witness.hold = Some(Hold::Delayed(|record| record.alone == 0));
    cluster.heal();
    cluster.run_until("a return", |cluster| !cluster.world.witness.held.is_empty());

    cluster.cut_peer_link();
    let _put = cluster.send(1, put_request("key", "uncommitted"));
    cluster.run_for(TICK);
    assert!(cluster.status(1).last_index() > cluster.status(2).last_index());
    cluster.kill(1);
    cluster.world.release_witness_writes();
    cluster.run_until_alone(2);

    cluster.heal();
    cluster.start(1);
    cluster.run_until_two_copies();
    assert_eq!(cluster.get(1, "key")?.as_deref(), Some("acknowledged"));
    Ok(())
}
