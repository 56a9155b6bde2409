//! Raft, the log and apply, each stepped on its own. The test plays the peers, and decides when a write completes.

use std::sync::mpsc::{Receiver, channel};

use replication::MessageKind::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, Propose, ReadRequest, ReadResponse, TimeoutNow,
    Vote, VoteResponse,
};
use replication::{LogWrite, Message, MessageKind, ReadGate, RejectReason, SpaceEffect};

use crate::member::Member;
use crate::peers::{append, config, entry, message, proposal};
use crate::support::{self, Callers, Response};

const ELECTION_TICKS: usize = 10;

/// Runs `test` on the leader of term 2, whose log ends at index 4, or on a follower of member 2, whose log ends at 3.
pub(crate) fn with_member(leads: bool, test: impl FnOnce(&mut Member)) {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(&config(dir.path()));
    member.stepper.set_write_depth(4);
    match leads {
        true => member.win_election(),
        false => drop(member.step_with([message(Heartbeat)])),
    }
    test(&mut member);
}

impl Member {
    /// Steps only raft, and returns the messages that it sends.
    fn raft(&mut self, messages: impl IntoIterator<Item = Message>) -> Vec<Message> {
        assert_eq!(self.stepper.peers.deliver(messages.into_iter().collect()), 0);
        while self.stepper.step_raft().unwrap() {}
        self.sent.try_iter().collect()
    }

    fn write(&mut self) -> LogWrite {
        self.stepper.start_write().unwrap().expect("the log has a write")
    }

    fn finish(&mut self, mut write: LogWrite) -> Vec<(MessageKind, u64)> {
        write.run();
        self.stepper.finish_write(write).unwrap();
        self.raft([]).iter().map(|message| (message.kind, message.index)).collect()
    }

    fn apply(&mut self) {
        self.stepper.step_apply().unwrap();
        self.raft([]);
    }

    fn propose(&mut self, callers: &Callers) -> Vec<Message> {
        self.stepper.proposer.propose(&b"put"[..], callers.ticket(0), SpaceEffect::Needs).unwrap();
        self.raft([])
    }

    pub(crate) fn read(&mut self) -> Receiver<Result<u64, RejectReason>> {
        let (done, result) = channel();
        let ReadGate::Wait(waiter) = self.stepper.reads.read_index() else { panic!("there are peers") };
        waiter.then(move |index| done.send(index).unwrap());
        result
    }

    /// The number of ticks after which this leader asks a follower to take over. Both have entries up to `index`.
    fn ticks_until_transfer(&mut self, index: u64, applies: bool) -> Option<usize> {
        (1..=12 * ELECTION_TICKS).find(|_| {
            self.stepper.tick_raft().unwrap();
            let responses =
                [HeartbeatResponse, AppendResponse].map(|kind| from_both(Message { index, ..message(kind) }));
            let sent = kinds(&self.raft(responses.concat()));
            assert!(sent.contains(&Heartbeat));
            if applies {
                self.apply();
            }
            sent.contains(&TimeoutNow)
        })
    }
}

fn kinds(messages: &[Message]) -> Vec<MessageKind> {
    messages.iter().map(|message| message.kind).collect()
}

fn from_both(message: Message) -> [Message; 2] {
    [2, 3].map(|from| Message { from, ..message.clone() })
}

#[test]
fn a_follower_responds_forwards_and_reads_during_its_write() {
    with_member(false, |follower| {
        assert_eq!(follower.raft([append(4)]), []);
        let write = follower.write();
        assert_eq!(kinds(&follower.raft([message(Heartbeat)])), [HeartbeatResponse]);
        assert_eq!(kinds(&follower.propose(&Callers::new())), [Propose]);
        let read = follower.read();
        let request = follower.raft([]).remove(0);
        let committed = Message { index: 4, log_term: 2, commit: 4, ..message(Append) };
        follower.raft([committed, Message { index: 4, entries: request.entries, ..message(ReadResponse) }]);
        assert!(read.try_recv().is_err(), "the entry is not applied yet");
        follower.apply();
        assert_eq!(read.try_recv(), Ok(Ok(4)));
        assert_eq!(follower.stepper.state().log_durable, 3);
        assert_eq!(follower.finish(write), [(AppendResponse, 4)]);
    });
}

#[test]
fn a_write_is_acknowledged_only_with_all_earlier_ones() {
    with_member(false, |follower| {
        follower.step_with([append(4)]);
        let [first, second, third] = [5, 6, 7].map(|index| {
            follower.raft([append(index)]);
            follower.write()
        });
        assert_eq!(follower.finish(second), []);
        assert_eq!(follower.finish(first), [(AppendResponse, 6)]);
        assert_eq!(follower.finish(third), [(AppendResponse, 7)]);
    });
}

#[test]
fn a_truncated_write_does_not_count_for_the_entry_that_replaces_it() {
    with_member(false, |follower| {
        follower.raft([append(4)]);
        let truncated = follower.write();
        follower.raft([Message { from: 3, term: 3, entries: entry(4, 3, "other"), ..append(4) }]);
        let mut truncated = truncated;
        truncated.run();
        follower.stepper.finish_write(truncated).unwrap();
        assert!(
            follower.raft([]).iter().all(|sent| sent.to == 2),
            "the new leader gets no acknowledgment yet"
        );
        let replacing = follower.write();
        assert_eq!(follower.finish(replacing), [(AppendResponse, 4)]);
    });
}

#[test]
fn an_entry_that_was_replaced_and_restored_is_durable_only_after_its_last_write() {
    with_member(false, |follower| {
        follower.raft([append(4)]);
        let first = follower.write();
        follower.raft([Message { from: 3, term: 3, entries: entry(4, 3, "other"), ..append(4) }]);
        follower.raft([Message { term: 4, commit: 4, ..append(4) }]);
        follower.finish(first);
        follower.apply();
        assert_eq!((follower.stepper.status.applied(), follower.stepper.state().log_durable), (4, 3));
        follower.stepper.tick().unwrap();
        assert_eq!(follower.stepper.state().log_durable, 4);
    });
}

#[test]
fn a_transferee_campaigns_after_its_write_unless_the_leader_has_gone_on() {
    for (goes_on, ticks, term) in [(false, 0, 3), (true, 0, 2), (false, ELECTION_TICKS, 2)] {
        with_member(false, |follower| {
            follower.raft([append(4), message(TimeoutNow)]);
            let write = follower.write();
            follower.raft(goes_on.then(|| append(5)));
            for _ in 0..ticks {
                follower.stepper.tick_raft().unwrap();
                follower.raft([message(Heartbeat)]);
            }
            follower.finish(write);
            assert_eq!(follower.stepper.status.term(), term);
        });
    }
}

#[test]
fn a_vote_waits_for_its_write() {
    with_member(false, |follower| {
        let request = Message {
            from: 3,
            term: 3,
            index: 3,
            log_term: 1,
            context: "CampaignTransfer".into(),
            ..message(Vote)
        };
        assert_eq!(follower.raft([request]), []);
        let write = follower.write();
        assert_eq!(follower.finish(write), [(VoteResponse, 0)]);
    });
}

#[test]
fn a_leader_responds_before_its_own_write_if_both_followers_have_the_entry() {
    with_member(true, |leader| {
        let callers = Callers::new();
        assert_eq!(kinds(&leader.propose(&callers)), [Append, Append]);
        let _unfinished = leader.write();
        let [first, second] = from_both(Message { index: 5, ..message(AppendResponse) });
        leader.raft([first]);
        leader.apply();
        assert!(callers.responses.try_recv().is_err(), "only one member has it on its disk");
        leader.raft([second]);
        leader.apply();
        assert!(matches!(callers.responses.try_recv(), Ok((_, Response::Applied(at))) if at.index == 5));
        assert_eq!(leader.stepper.state().log_durable, 4, "the state must not be stored yet");
    });
}

#[test]
fn a_state_machine_that_is_not_detached_gets_only_durable_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = support::Recorder::default();
    state.is_attached = true;
    let mut follower = Member::open(&config(dir.path()), support::io(), state);
    follower.raft([Message { commit: 4, ..append(4) }]);
    let write = follower.write();
    follower.apply();
    assert_eq!(follower.stepper.status.applied(), 3);
    follower.finish(write);
    follower.apply();
    assert_eq!(follower.stepper.status.applied(), 4);
}

#[test]
fn a_leader_whose_disk_stalls_hands_over_after_an_election_timeout() {
    with_member(true, |leader| {
        leader.raft([proposal("put")]);
        let _stalled = leader.write();
        assert_eq!(leader.ticks_until_transfer(5, true), Some(ELECTION_TICKS + 1));
    });
}

#[test]
fn a_leader_whose_apply_is_slow_hands_over_only_after_ten_election_timeouts() {
    with_member(true, |leader| {
        leader.raft([proposal("put")]);
        while let Some(write) = leader.stepper.start_write().unwrap() {
            leader.finish(write);
        }
        assert_eq!(leader.ticks_until_transfer(5, false), Some(10 * ELECTION_TICKS + 1));
    });
}

#[test]
fn a_follower_of_the_current_term_gets_its_read_index_without_heartbeats() {
    with_member(true, |leader| {
        let request =
            |log_term| Message { term: 0, log_term, entries: entry(0, 0, "context"), ..message(ReadRequest) };
        let sent = leader.raft([request(2)]);
        assert_eq!((kinds(&sent), sent[0].index), (vec![ReadResponse], 4));
        // A member that is recovering, etcd, and a follower of another term prove nothing.
        for log_term in [0, 1, 3] {
            assert_eq!(kinds(&leader.raft([request(log_term)])), [Heartbeat, Heartbeat]);
        }
    });
}
