//! Scenarios that a cluster must survive.

use entries::format_v1::writer;

use super::*;

pub(super) fn seeds() -> std::ops::Range<u64> {
    harness::test_size::seeds(0..harness::test_size::sized(4, 40))
}

fn stable_cluster(voters: u64) -> Cluster {
    let mut cluster = Cluster::new(1, voters);
    cluster.run_without_faults(400).unwrap();
    cluster
}

#[test]
fn three_members_agree_under_random_faults() {
    let mut acknowledged = 0;
    let mut reads = 0;
    for seed in seeds() {
        let mut cluster = Cluster::new(seed, 3);
        cluster.run(6000).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        acknowledged +=
            cluster.checks.outcomes.values().filter(|outcome| matches!(outcome, Outcome::Applied(_))).count();
        reads += cluster.checks.reads_done;
    }
    let per_seed = |count: u64| count / seeds().count() as u64;
    assert!(per_seed(acknowledged as u64) > 20, "the runs make too little progress: {acknowledged} applied");
    assert!(per_seed(reads) > 5, "the runs make too little progress: {reads} reads");
}

#[test]
fn one_member_survives_any_crash() {
    for seed in seeds() {
        let mut cluster = Cluster::new(seed, 1);
        cluster.run(3000).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn runs_are_deterministic() {
    let trace = |seed| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.run(4000).unwrap();
        cluster.trace
    };
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}

#[test]
fn a_follower_forwards_proposals_and_completes_them() {
    let mut cluster = stable_cluster(3);
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    let ticket = cluster.checks.outcomes.len() as u64;
    cluster.propose(follower);
    assert_eq!(cluster.checks.outcomes[&ticket], Outcome::Pending);
    cluster.run_without_faults(30).unwrap();
    assert!(matches!(cluster.checks.outcomes[&ticket], Outcome::Applied(_)));
}

/// Any number of proposals takes one message to the leader, and one to each follower.
#[test]
fn proposals_staged_together_share_one_message() {
    let mut cluster = stable_cluster(3);
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    for (from, kind, receivers) in [(follower, MessageKind::Propose, 1), (leader, MessageKind::Append, 2)] {
        let node = cluster.members[from].node.as_mut().unwrap();
        // A leader receives forwarded proposals one by one.
        for number in 0..50u8 {
            node.stage(vec![number].into());
            if from == leader {
                node.propose().unwrap();
            }
        }
        if from != leader {
            node.propose().unwrap();
        }
        let output = node.ready().unwrap();
        let sent = output.send.into_iter().chain(output.send_after);
        let with_entries: Vec<Message> = sent.filter(|message| !message.entries.is_empty()).collect();
        assert_eq!(with_entries.len(), receivers);
        for message in with_entries {
            assert_eq!((message.kind, message.entries.len()), (kind, 50));
        }
    }
}

#[test]
fn a_leader_sends_before_its_write_and_a_follower_responds_after_its_write() {
    let mut cluster = stable_cluster(3);
    let leader = cluster.leader().unwrap();
    let node = cluster.members[leader].node.as_mut().unwrap();
    node.stage(vec![7].into());
    node.propose().unwrap();
    let mut output = node.ready().unwrap();
    assert_eq!((output.persist.entries.len(), output.send_after.len()), (1, 0));
    let append = output.send.pop().unwrap();
    let follower = cluster.members.iter_mut().find(|member| member.id == append.to).unwrap();
    let node = follower.node.as_mut().unwrap();
    node.step(append).unwrap();
    let output = node.ready().unwrap();
    assert_eq!((output.persist.entries.len(), output.send.len(), output.send_after.len()), (1, 0, 1));
}

#[test]
fn concurrent_reads_share_one_round_of_heartbeats() {
    let mut cluster = stable_cluster(3);
    let leader = cluster.leader().unwrap();
    let done = cluster.checks.reads_done;
    cluster.network.clear();
    (0..20).for_each(|_| cluster.read(leader));
    cluster.take_output(leader);
    cluster.handle_output(leader).unwrap();
    assert_eq!(cluster.network.len(), 2, "a heartbeat to each follower");
    cluster.run_without_faults(30).unwrap();
    assert_eq!(cluster.checks.reads_done, done + 20);
}

#[test]
fn an_isolated_member_pre_votes_without_raising_its_term() {
    let mut cluster = stable_cluster(3);
    let follower = (cluster.leader().unwrap() + 1) % 3;
    let node = cluster.members[follower].node.as_mut().unwrap();
    let term = node.term();
    (0..100).for_each(|_| node.tick());
    assert!(node.ready().unwrap().send_after.iter().any(|message| message.kind == MessageKind::PreVote));
    assert_eq!(node.term(), term);
}

/// A single member whose log starts with entries of format 1.
fn with_format_1_log() -> Cluster {
    let mut cluster = Cluster::new(1, 1);
    cluster.crash(0);
    let change =
        |id| MembershipChange { id: 0, kind: MembershipKind::AddVoter, member_id: id, context: Bytes::new() };
    let entry = |index, kind, data| Entry { index, term: 1, kind, data };
    let mut entries = vec![entry(1, EntryKind::FormerMembership, writer::change(&change(1)))];
    let batch = || writer::batch([&b"one"[..], b"two"]);
    entries.extend((2..=9).map(|index| entry(index, EntryKind::FormerProposals, batch())));
    let hard_state = HardState { term: 1, vote: 1, commit: 7 };
    cluster.members[0].disk = Disk { entries, hard_state, ..Disk::default() };
    cluster.checks = Checks::default();
    cluster.run_without_faults(30).unwrap();
    cluster
}

/// A peer that lacks them waits for a snapshot. A peer that has them gets the later entries.
#[test]
fn entries_of_format_1_are_applied_but_never_sent() {
    let mut cluster = with_format_1_log();
    assert!(cluster.members[0].applied.index > 9 && cluster.leader() == Some(0));
    let copy = cluster.members[0].disk.clone();
    cluster.add_member(2, Disk::default());
    cluster.add_member(3, copy);
    for id in [2, 3] {
        cluster.propose_change(0, MembershipKind::AddLearner, id);
        cluster.run_without_faults(100).unwrap();
    }
    // `deliver_message` checks every message for such entries.
    assert!(cluster.members[1].disk.entries.is_empty(), "{:?}", cluster.members[1].disk.entries);
    assert_eq!(cluster.members[2].applied, cluster.members[0].applied);
}

#[test]
fn a_lost_proposal_times_out_with_an_unknown_outcome() {
    let mut cluster = stable_cluster(3);
    let follower = (cluster.leader().unwrap() + 1) % 3;
    let ticket = cluster.checks.outcomes.len() as u64;
    cluster.propose(follower);
    cluster.take_output(follower);
    cluster.handle_output(follower).unwrap();
    assert!(cluster.network.iter().any(|message| message.kind == MessageKind::Propose));
    cluster.network.retain(|message| message.kind != MessageKind::Propose);
    cluster.run_without_faults(500).unwrap();
    assert_eq!(cluster.checks.outcomes[&ticket], Outcome::Rejected(RejectReason::LeaderChanged));
}

#[test]
fn the_tail_of_a_deposed_leader_is_replaced_and_its_proposals_are_rejected() {
    let mut cluster = stable_cluster(3);
    let old = cluster.leader().unwrap();
    cluster.partitioned.insert(cluster.members[old].id);
    let first = cluster.checks.outcomes.len() as u64;
    for _ in 0..3 {
        cluster.propose(old);
        cluster.take_output(old);
        cluster.handle_output(old).unwrap();
    }
    let tail = cluster.members[old].disk.entries.len();
    cluster.network.clear();
    // The other two continue without the old leader.
    let others: Vec<usize> = (0..3).filter(|at| *at != old).collect();
    let mut new = None;
    for _ in 0..400 {
        for at in others.iter().copied() {
            cluster.tick(at);
            cluster.take_output(at);
            cluster.handle_output(at).unwrap();
        }
        let old_id = cluster.members[old].id;
        for message in std::mem::take(&mut cluster.network) {
            if message.to != old_id {
                cluster.deliver_message(message).unwrap();
            }
        }
        new = others.iter().copied().find(|at| cluster.members[*at].node.as_ref().unwrap().is_leader());
    }
    let new = new.expect("two of three have a leader");
    let after = cluster.checks.outcomes.len() as u64;
    cluster.propose(new);
    cluster.run_without_faults(400).unwrap();
    for ticket in first..first + 3 {
        assert_eq!(cluster.checks.outcomes[&ticket], Outcome::Rejected(RejectReason::Overwritten));
    }
    assert!(matches!(cluster.checks.outcomes[&after], Outcome::Applied(_)));
    let terms: Vec<u64> = cluster.members[old].disk.entries.iter().map(|entry| entry.term).collect();
    assert!(terms[tail - 3..].iter().all(|term| *term > terms[tail - 4]), "{terms:?}");
}

#[test]
fn leader_transfer_keeps_proposals_in_flight() {
    let mut cluster = stable_cluster(3);
    let old = cluster.leader().unwrap();
    let transferee = (old + 1) % 3;
    let ticket = cluster.checks.outcomes.len() as u64;
    cluster.propose(old);
    let transferee_id = cluster.members[transferee].id;
    cluster.members[old].node.as_mut().unwrap().transfer_leader(transferee_id);
    cluster.run_without_faults(30).unwrap();
    assert_eq!(cluster.leader(), Some(transferee));
    assert!(matches!(cluster.checks.outcomes[&ticket], Outcome::Applied(_)), "the new leader commits it");
}

#[test]
fn a_leader_without_a_quorum_steps_down_and_confirms_no_read() {
    let mut cluster = stable_cluster(3);
    let old = cluster.leader().unwrap();
    cluster.partitioned.insert(cluster.members[old].id);
    let done = cluster.checks.reads_done;
    cluster.read(old);
    for _ in 0..60 {
        cluster.tick(old);
        cluster.take_output(old);
        cluster.handle_output(old).unwrap();
        cluster.network.clear();
    }
    let node = cluster.members[old].node.as_ref().unwrap();
    assert!(!node.is_leader());
    assert_eq!(cluster.checks.reads_done, done);
    assert!(cluster.members[old].reads.is_empty(), "the read was rejected");
}

#[test]
fn members_are_added_and_removed_one_at_a_time() {
    let mut cluster = stable_cluster(1);
    // The simulation has no snapshots, so a joining member starts with the first entry.
    let first = Disk { entries: cluster.members[0].disk.entries[..1].to_vec(), ..Disk::default() };
    for id in [2, 3] {
        cluster.add_member(id, first.clone());
        let leader = cluster.leader().unwrap();
        let ticket = cluster.propose_change(leader, MembershipKind::AddLearner, id);
        assert!(!cluster.members[leader].node.as_ref().unwrap().may_change_membership());
        cluster.run_without_faults(100).unwrap();
        assert!(matches!(cluster.checks.outcomes[&ticket], Outcome::Applied(_)));
        let leader = cluster.leader().unwrap();
        cluster.propose_change(leader, MembershipKind::AddVoter, id);
        cluster.run_without_faults(100).unwrap();
    }
    for member in &cluster.members {
        assert_eq!(member.node.as_ref().unwrap().membership().voters, [1, 2, 3]);
    }
    let leader = cluster.leader().unwrap();
    let removed = (leader + 1) % 3;
    let gone_id = cluster.members[removed].id;
    cluster.propose_change(leader, MembershipKind::Remove, gone_id);
    cluster.run_without_faults(100).unwrap();
    cluster.crash(removed);
    cluster.members.remove(removed);
    let seed_before = cluster.trace;
    cluster.run(3000).unwrap();
    assert_ne!(cluster.trace, seed_before);
    assert_eq!(cluster.members[0].node.as_ref().unwrap().membership().voters.len(), 2);
}

#[test]
fn the_last_voter_cannot_be_removed() {
    let mut cluster = stable_cluster(1);
    let ticket = cluster.propose_change(0, MembershipKind::Remove, 1);
    cluster.run_without_faults(30).unwrap();
    assert!(matches!(cluster.checks.outcomes[&ticket], Outcome::Applied(_)));
    assert_eq!(cluster.members[0].node.as_ref().unwrap().membership().voters, [1]);
    cluster.run(500).unwrap();
}
