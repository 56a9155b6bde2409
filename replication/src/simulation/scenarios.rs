//! What a cluster must live through.

use super::*;
use crate::format_v1::writer;

fn seeds() -> u64 {
    std::env::var("GRAVEN_SIM_SEEDS").ok().and_then(|count| count.parse().ok()).unwrap_or(40)
}

fn settled(voters: u64) -> Cluster {
    let mut cluster = Cluster::new(1, voters);
    cluster.calm(400).unwrap();
    cluster
}

#[test]
fn three_members_agree_whatever_happens() {
    let mut acknowledged = 0;
    let mut rounds = 0;
    for seed in 0..seeds() {
        let mut cluster = Cluster::new(seed, 3);
        cluster.run(6000).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        acknowledged += cluster.checks.fates.values().filter(|fate| matches!(fate, Fate::Applied(_))).count();
        rounds += cluster.checks.rounds_done;
    }
    let per_seed = |count: u64| count / seeds();
    assert!(per_seed(acknowledged as u64) > 20, "the runs do something: {acknowledged} applied");
    assert!(per_seed(rounds) > 5, "the runs do something: {rounds} reads");
}

#[test]
fn one_member_survives_any_crash() {
    for seed in 0..seeds() {
        let mut cluster = Cluster::new(seed, 1);
        cluster.run(3000).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn a_seed_decides_everything() {
    let trace = |seed| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.run(4000).unwrap();
        cluster.trace
    };
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}

#[test]
fn a_follower_passes_proposals_on_and_hears_of_them() {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    let ticket = cluster.checks.fates.len() as u64;
    cluster.propose(follower);
    assert_eq!(cluster.checks.fates[&ticket], Fate::Pending);
    cluster.calm(30).unwrap();
    assert!(matches!(cluster.checks.fates[&ticket], Fate::Applied(_)));
}

/// However many proposals there are: one message to the leader, and one to each follower.
#[test]
fn proposals_made_together_travel_together() {
    let mut cluster = settled(3);
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    for (from, kind, receivers) in [(follower, MessageKind::Propose, 1), (leader, MessageKind::Append, 2)] {
        let node = cluster.members[from].node.as_mut().unwrap();
        // A leader gets them one by one, as followers pass them on.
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
fn a_leader_sends_entries_while_it_writes_them_and_a_follower_answers_after_its_write() {
    let mut cluster = settled(3);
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
fn reads_that_wait_together_share_one_round() {
    let mut cluster = settled(3);
    let (leader, done) = (cluster.leader().unwrap(), cluster.checks.rounds_done);
    cluster.network.clear();
    (0..20).for_each(|_| cluster.read(leader));
    cluster.take_output(leader);
    cluster.handle_output(leader).unwrap();
    assert_eq!(cluster.network.len(), 2, "a heartbeat to each follower");
    cluster.calm(30).unwrap();
    assert_eq!(cluster.checks.rounds_done, done + 20);
}

#[test]
fn a_member_that_hears_nobody_asks_before_it_raises_its_term() {
    let mut cluster = settled(3);
    let follower = (cluster.leader().unwrap() + 1) % 3;
    let node = cluster.members[follower].node.as_mut().unwrap();
    let term = node.term();
    (0..100).for_each(|_| node.tick());
    assert!(node.ready().unwrap().send_after.iter().any(|message| message.kind == MessageKind::PreVote));
    assert_eq!(node.term(), term);
}

/// A member alone whose log begins as the first format had it.
fn with_former_log() -> Cluster {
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
    cluster.calm(30).unwrap();
    cluster
}

/// Whoever would need them waits for a snapshot; whoever has them gets what follows.
#[test]
fn entries_of_the_first_format_are_applied_and_never_sent() {
    let mut cluster = with_former_log();
    assert!(cluster.members[0].applied.index > 9 && cluster.leader() == Some(0));
    let copy = cluster.members[0].disk.clone();
    cluster.add_member(2, Disk::default());
    cluster.add_member(3, copy);
    for id in [2, 3] {
        cluster.propose_change(0, MembershipKind::AddLearner, id);
        cluster.calm(100).unwrap();
    }
    // Every message is looked at on its way.
    assert!(cluster.members[1].disk.entries.is_empty(), "{:?}", cluster.members[1].disk.entries);
    assert_eq!(cluster.members[2].applied, cluster.members[0].applied);
}

#[test]
fn a_lost_proposal_is_refused_as_unknown() {
    let mut cluster = settled(3);
    let follower = (cluster.leader().unwrap() + 1) % 3;
    let ticket = cluster.checks.fates.len() as u64;
    cluster.propose(follower);
    cluster.take_output(follower);
    cluster.handle_output(follower).unwrap();
    assert!(cluster.network.iter().any(|message| message.kind == MessageKind::Propose));
    cluster.network.retain(|message| message.kind != MessageKind::Propose);
    cluster.calm(500).unwrap();
    assert_eq!(cluster.checks.fates[&ticket], Fate::Rejected(RejectReason::LeaderChanged));
}

#[test]
fn a_deposed_leader_s_tail_is_replaced_and_its_callers_refused() {
    let mut cluster = settled(3);
    let old = cluster.leader().unwrap();
    cluster.cut_off.insert(cluster.members[old].id);
    let first = cluster.checks.fates.len() as u64;
    for _ in 0..3 {
        cluster.propose(old);
        cluster.take_output(old);
        cluster.handle_output(old).unwrap();
    }
    let tail = cluster.members[old].disk.entries.len();
    cluster.network.clear();
    // The other two go on without it.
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
                cluster.hand_over(message).unwrap();
            }
        }
        new = others.iter().copied().find(|at| cluster.members[*at].node.as_ref().unwrap().is_leader());
    }
    let new = new.expect("two of three have a leader");
    let after = cluster.checks.fates.len() as u64;
    cluster.propose(new);
    cluster.calm(400).unwrap();
    for ticket in first..first + 3 {
        assert_eq!(cluster.checks.fates[&ticket], Fate::Rejected(RejectReason::Overwritten));
    }
    assert!(matches!(cluster.checks.fates[&after], Fate::Applied(_)));
    let terms: Vec<u64> = cluster.members[old].disk.entries.iter().map(|entry| entry.term).collect();
    assert!(terms[tail - 3..].iter().all(|term| *term > terms[tail - 4]), "{terms:?}");
}

#[test]
fn leadership_can_be_handed_over_while_proposals_are_under_way() {
    let mut cluster = settled(3);
    let old = cluster.leader().unwrap();
    let heir = (old + 1) % 3;
    let ticket = cluster.checks.fates.len() as u64;
    cluster.propose(old);
    let heir_id = cluster.members[heir].id;
    cluster.members[old].node.as_mut().unwrap().transfer_leader(heir_id);
    cluster.calm(30).unwrap();
    assert_eq!(cluster.leader(), Some(heir));
    assert!(matches!(cluster.checks.fates[&ticket], Fate::Applied(_)), "the new leader commits it");
}

#[test]
fn a_leader_without_a_quorum_steps_down_and_confirms_no_read() {
    let mut cluster = settled(3);
    let old = cluster.leader().unwrap();
    cluster.cut_off.insert(cluster.members[old].id);
    let done = cluster.checks.rounds_done;
    cluster.read(old);
    for _ in 0..60 {
        cluster.tick(old);
        cluster.take_output(old);
        cluster.handle_output(old).unwrap();
        cluster.network.clear();
    }
    let node = cluster.members[old].node.as_ref().unwrap();
    assert!(!node.is_leader());
    assert_eq!(cluster.checks.rounds_done, done);
    assert!(cluster.members[old].rounds.is_empty(), "the caller has been told");
}

#[test]
fn members_come_and_go_one_at_a_time() {
    let mut cluster = settled(1);
    // There are no snapshots here: a joining member has the first entry, and learns the rest from the log.
    let first = Disk { entries: cluster.members[0].disk.entries[..1].to_vec(), ..Disk::default() };
    for id in [2, 3] {
        cluster.add_member(id, first.clone());
        let leader = cluster.leader().unwrap();
        let ticket = cluster.propose_change(leader, MembershipKind::AddLearner, id);
        assert!(!cluster.members[leader].node.as_ref().unwrap().may_change_membership());
        cluster.calm(100).unwrap();
        assert!(matches!(cluster.checks.fates[&ticket], Fate::Applied(_)));
        let leader = cluster.leader().unwrap();
        cluster.propose_change(leader, MembershipKind::AddVoter, id);
        cluster.calm(100).unwrap();
    }
    for member in &cluster.members {
        assert_eq!(member.node.as_ref().unwrap().membership().voters, [1, 2, 3]);
    }
    let leader = cluster.leader().unwrap();
    let removed = (leader + 1) % 3;
    let gone_id = cluster.members[removed].id;
    cluster.propose_change(leader, MembershipKind::Remove, gone_id);
    cluster.calm(100).unwrap();
    cluster.crash(removed);
    cluster.members.remove(removed);
    let seed_before = cluster.trace;
    cluster.run(3000).unwrap();
    assert_ne!(cluster.trace, seed_before);
    assert_eq!(cluster.members[0].node.as_ref().unwrap().membership().voters.len(), 2);
}

#[test]
fn the_last_voter_can_t_be_removed() {
    let mut cluster = settled(1);
    let ticket = cluster.propose_change(0, MembershipKind::Remove, 1);
    cluster.calm(30).unwrap();
    assert!(matches!(cluster.checks.fates[&ticket], Fate::Applied(_)));
    assert_eq!(cluster.members[0].node.as_ref().unwrap().membership().voters, [1]);
    cluster.run(500).unwrap();
}
