//! The early election of `node/election.rs`, with reports and messages in any order, and without a tick.

use base::mutants::{FailoverFault, plant_fault};
use harness::test_size;
use rand::seq::SliceRandom as _;

use super::*;

impl Cluster {
    pub(super) fn stable(seed: u64, voters: u64) -> Cluster {
        let mut cluster = Cluster::new(seed, voters);
        while cluster.leader().is_none() {
            cluster.run_without_faults(100).unwrap();
        }
        cluster.run_without_faults(30).unwrap();
        cluster.exchange(usize::MAX).unwrap();
        cluster
    }

    pub(super) fn node(&mut self, at: usize) -> &mut Node {
        self.members[at].node.as_mut().expect("the member runs")
    }

    /// Handles all outputs of a member.
    pub(super) fn flush(&mut self, at: usize) -> CheckResult {
        self.take_output(at);
        while !self.members[at].outputs.is_empty() {
            self.handle_output(at)?;
            self.take_output(at);
        }
        Ok(())
    }

    /// Delivers up to `count` messages in random order, without loss.
    pub(super) fn exchange(&mut self, count: usize) -> CheckResult {
        for _ in 0..count {
            (0..self.members.len()).try_for_each(|at| self.flush(at))?;
            if self.network.is_empty() {
                break;
            }
            let message = self.network.swap_remove(self.rng.random_range(0..self.network.len()));
            self.deliver_message(message)?;
        }
        Ok(())
    }

    /// Kills the leader after some followers got its last entries. Returns its term and the survivors, the best first.
    fn kill_leader(&mut self) -> Result<(u64, Vec<usize>), String> {
        let leader = self.leader().ok_or("no leader")?;
        let term = self.node(leader).term();
        self.propose(leader);
        let delivered = self.rng.random_range(0..4);
        self.exchange(delivered)?;
        self.crash(leader);
        self.network.clear();
        let mut survivors: Vec<usize> = (0..self.members.len()).filter(|at| *at != leader).collect();
        survivors.iter().try_for_each(|at| self.flush(*at))?;
        survivors.sort_by_key(|at| std::cmp::Reverse(self.members[*at].disk.entries.len()));
        Ok((term, survivors))
    }
}

/// The survivors notice the loss one after the other, through `notice`.
fn best_survivor_wins(seed: u64, voters: u64, notice: fn(&mut Cluster, usize)) -> CheckResult {
    let mut cluster = Cluster::stable(seed, voters);
    let (term, mut survivors) = cluster.kill_leader()?;
    let best = survivors[0];
    survivors.shuffle(&mut cluster.rng);
    for at in survivors {
        notice(&mut cluster, at);
        let delivered = cluster.rng.random_range(0..80);
        cluster.exchange(delivered)?;
    }
    cluster.exchange(usize::MAX)?;
    check!(cluster.leader() == Some(best), "seed {seed}: {:?} leads, not {best}", cluster.leader());
    check!(cluster.node(best).term() == term + 1, "seed {seed}: more than one election");
    Ok(())
}

fn usual_seeds() -> std::ops::Range<u64> {
    0..test_size::sized(8, 40)
}

fn elections(mut seeds: std::ops::Range<u64>, notice: fn(&mut Cluster, usize)) -> CheckResult {
    seeds.try_for_each(|seed| {
        [3, 5].into_iter().try_for_each(|voters| best_survivor_wins(seed, voters, notice))
    })
}

#[test]
fn the_best_survivor_replaces_a_leader_that_is_gone_without_a_tick() {
    elections(test_size::seeds(usual_seeds()), Cluster::report_gone).unwrap();
    for fault in [FailoverFault::IgnoresRank, FailoverFault::CampaignsWithoutWaiting] {
        plant_fault(Some(fault.into()));
        assert!(elections(usual_seeds(), Cluster::report_gone).is_err(), "{fault:?} is not found");
    }
}

#[test]
fn the_best_survivor_replaces_a_silent_leader_right_after_the_timeout() {
    elections(test_size::seeds(usual_seeds()), |cluster, at| {
        let node = cluster.node(at);
        let leader = node.leadership().leader;
        // All timers start together.
        let heartbeat = Message {
            from: leader,
            to: at as u64 + 1,
            term: node.term(),
            ..Message::empty(MessageKind::Heartbeat)
        };
        node.step(heartbeat).unwrap();
        (0..4).for_each(|_| cluster.tick(at));
    })
    .unwrap();
}

#[test]
fn a_quorum_is_enough_if_another_voter_is_unreachable_or_stays_silent() {
    for is_reported in [true, false] {
        let mut cluster = Cluster::stable(1, 5);
        let (_, mut survivors) = cluster.kill_leader().unwrap();
        let down = survivors.remove(0);
        cluster.crash(down);
        survivors.iter().for_each(|at| cluster.report_gone(*at));
        cluster.exchange(usize::MAX).unwrap();
        assert_eq!(cluster.leader(), None);
        match is_reported {
            true => cluster.node(survivors[0]).unreachable(down as u64 + 1),
            false => (0..2).for_each(|_| cluster.tick(survivors[0])),
        }
        cluster.exchange(usize::MAX).unwrap();
        assert_eq!(cluster.leader(), Some(survivors[0]));
    }
}

/// Whether any member's leader or term changes when each follower in turn loses the leader for a moment.
fn bad_links_change_the_leader() -> bool {
    let mut cluster = Cluster::stable(1, 3);
    let leaderships = |cluster: &mut Cluster| [0, 1, 2].map(|at| cluster.node(at).leadership());
    let before = leaderships(&mut cluster);
    (0..3).any(|at| {
        cluster.report_gone(at);
        cluster.exchange(usize::MAX).unwrap();
        let has_changed = leaderships(&mut cluster) != before;
        cluster.run_without_faults(10).unwrap();
        has_changed
    })
}

#[test]
fn a_voter_that_hears_the_leader_grants_nothing() {
    assert!(!bad_links_change_the_leader());
    plant_fault(Some(FailoverFault::VotesAgainstLivingLeader.into()));
    assert!(bad_links_change_the_leader());
}

/// Such a leader may be a living etcd that still renews leases.
#[test]
fn a_leader_that_sends_no_notices_is_replaced_only_after_the_timeout() {
    let mut cluster = Cluster::stable(1, 3);
    let (term, survivors) = cluster.kill_leader().unwrap();
    let etcd = cluster.node(survivors[0]).leadership().leader;
    for &at in &survivors {
        let to = at as u64 + 1;
        let term = term + 1;
        let heartbeat = Message { from: etcd, to, term, ..Message::empty(MessageKind::Heartbeat) };
        cluster.deliver_message(heartbeat).unwrap();
        cluster.flush(at).unwrap();
        cluster.report_gone(at);
    }
    cluster.exchange(usize::MAX).unwrap();
    assert_eq!(cluster.leader(), None);
    survivors.iter().for_each(|at| (0..4).for_each(|_| cluster.tick(*at)));
    cluster.exchange(usize::MAX).unwrap();
    assert_eq!(cluster.leader(), Some(survivors[0]));
}

/// etcd's requests have no mark, and its candidate gives way to nobody.
#[test]
fn a_voter_that_has_lost_the_leader_grants_ordinary_requests_whatever_their_rank() {
    for (request, response) in
        [(MessageKind::PreVote, MessageKind::PreVoteResponse), (MessageKind::Vote, MessageKind::VoteResponse)]
    {
        let mut cluster = Cluster::stable(1, 3);
        let leader = cluster.leader().unwrap();
        let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
        let to = others[0] as u64 + 1;
        let from = others[1] as u64 + 1;
        cluster.report_gone(others[0]);
        let node = cluster.node(others[0]);
        let term = node.term();
        let index = node.last_index();
        node.step(Message { from, to, term: term + 1, log_term: term, index, ..Message::empty(request) })
            .unwrap();
        cluster.flush(others[0]).unwrap();
        assert!(cluster.network.iter().any(|message| message.kind == response && !message.reject));
        // The candidate's grant for this member's own request must not split the vote.
        let grant = Message { from, to, term: term + 1, ..Message::empty(MessageKind::PreVoteResponse) };
        cluster.deliver_message(grant).unwrap();
        cluster.flush(others[0]).unwrap();
        assert!(cluster.network.iter().all(|message| message.kind != MessageKind::Vote));
    }
}
