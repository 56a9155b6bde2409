//! The rules of `node/announce.rs`, each with the planted fault that breaks it.

use base::mutants::{FailoverFault, plant_fault};

use super::*;
use crate::extension::Extension;
use crate::read_index::tracker::read_message;

/// `holds` is true, and false with the fault.
fn finds(fault: FailoverFault, holds: impl Fn() -> bool) {
    assert!(holds());
    plant_fault(Some(fault.into()));
    assert!(!holds(), "{fault:?} is not found");
    plant_fault(None);
}

/// An idle cluster, its leader and a follower.
fn announcing(voters: u64) -> (Cluster, usize, usize) {
    let cluster = Cluster::stable(0, voters);
    let leader = cluster.leader().unwrap();
    (cluster, leader, (leader + 1) % voters as usize)
}

impl Cluster {
    /// Delivers the messages for one member, in order.
    fn deliver_to(&mut self, at: usize) {
        let messages: Vec<Message> =
            self.network.extract_if(.., |message| message.to == at as u64 + 1).collect();
        messages.into_iter().for_each(|message| self.deliver_message(message).unwrap());
    }

    /// Whether the follower commits the leader's last entry, although the leader gets no response.
    fn commits_first(&mut self, leader: usize, follower: usize) -> bool {
        self.flush(leader).unwrap();
        self.deliver_to(follower);
        self.flush(follower).unwrap();
        let last = self.node(leader).last_index();
        assert!(self.node(leader).commit() < last);
        self.node(follower).commit() == last
    }
}

#[test]
fn a_follower_commits_only_what_both_have_written() {
    finds(FailoverFault::AnnouncesUnwritten, || {
        let (mut cluster, leader, follower) = announcing(3);
        let commit = cluster.node(follower).commit();
        cluster.propose(leader);
        cluster.take_output(leader);
        cluster.deliver_to(follower);
        cluster.flush(follower).unwrap();
        cluster.node(follower).commit() == commit && cluster.commits_first(leader, follower)
    });
    finds(FailoverFault::CommitsUnwritten, || {
        let (mut cluster, leader, follower) = announcing(3);
        let commit = cluster.node(follower).commit();
        cluster.propose(leader);
        cluster.flush(leader).unwrap();
        cluster.deliver_to(follower);
        cluster.node(follower).commit() == commit && cluster.commits_first(leader, follower)
    });
}

#[test]
fn nothing_is_announced_among_five_voters_or_during_a_membership_change() {
    finds(FailoverFault::AnnouncesWithoutQuorum, || {
        let (mut cluster, leader, follower) = announcing(5);
        cluster.propose(leader);
        !cluster.commits_first(leader, follower)
    });
    finds(FailoverFault::AnnouncesWithoutQuorum, || {
        let (mut cluster, leader, follower) = announcing(3);
        cluster.propose_change(leader, MembershipKind::AddVoter, 4);
        cluster.propose(leader);
        !cluster.commits_first(leader, follower)
    });
}

#[test]
fn a_member_that_has_lost_its_log_commits_nothing() {
    let (mut cluster, leader, follower) = announcing(3);
    cluster.propose(leader);
    cluster.take_output(leader);
    cluster.deliver_to(follower);
    cluster.flush(follower).unwrap();
    cluster.node(follower).recover();
    assert!(!cluster.commits_first(leader, follower));
}

/// The notice overtakes the entries that replace those of a deposed leader.
#[test]
fn a_follower_does_not_commit_its_entry_of_an_older_term() {
    finds(FailoverFault::CommitsOlderTerm, || {
        let (mut cluster, old, new) = announcing(3);
        cluster.propose(old);
        cluster.flush(old).unwrap();
        let node = cluster.node(old);
        let from = new as u64 + 1;
        let to = old as u64 + 1;
        let term = node.term() + 1;
        let commit = node.commit();
        node.step(Message { from, to, term, ..Message::empty(MessageKind::Heartbeat) }).unwrap();
        node.step(Message::notice(from, to, term, commit + 1)).unwrap();
        node.commit() == commit
    });
}

/// The other follower asks as Graven does, as an older release does, or as etcd does.
#[test]
fn a_read_index_for_a_peer_covers_the_announced_index_and_is_committed_unless_the_peer_allows_less() {
    for (tells_term, accepts_announced) in [(true, true), (true, false), (false, false)] {
        finds(FailoverFault::ReadIgnoresAnnounced, || {
            let (mut cluster, leader, follower) = announcing(3);
            let reader = 3 - leader - follower;
            cluster.propose(leader);
            assert!(cluster.commits_first(leader, follower));
            cluster.network.clear();
            let request =
                read_message(MessageKind::ReadRequest, reader as u64 + 1, leader as u64 + 1, "c".into());
            let reader_term = if tells_term { cluster.node(leader).term() } else { 0 };
            let extension =
                Extension::ReadRequest { reader_term, accepts_announced_index: accepts_announced };
            cluster.deliver_message(request.with_extension(extension)).unwrap();
            for round_trips in 0..10 {
                cluster.flush(leader).unwrap();
                if let Some(response) = cluster.network.iter().find(|it| it.kind == MessageKind::ReadResponse)
                {
                    let index = response.index;
                    let is_usable = if accepts_announced {
                        round_trips == 0
                    } else {
                        index <= cluster.node(leader).commit()
                    };
                    return is_usable && index >= cluster.node(follower).commit();
                }
                cluster.deliver_to(reader);
                cluster.flush(reader).unwrap();
                cluster.deliver_to(leader);
            }
            panic!("no response");
        });
    }
}
