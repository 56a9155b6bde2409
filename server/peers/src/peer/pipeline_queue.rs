//! The messages that wait to be posted to a peer, and the rules for which of them may be in flight together.
//!
//! Each post has its own connection, so a later one can overtake an earlier one. Raft is safe in any order, and etcd
//! reorders its own posts. But two kinds of messages keep their order, as they do on a stream:
//!
//! - Proposals, so that a write whose client has left does not overtake that client's next write, or the reverse.
//! - Appends with entries. A follower rejects an append that arrives early, and the leader then probes it.
//!
//! While a message waits, a newer one is merged into it. So the queue stays short at any rate of writes and reads.
//!
//! | waiting message | with a newer one of the same term |
//! |---|---|
//! | proposals, an append | gets its entries |
//! | an acknowledgment, a notice | is replaced, but keeps the higher index |
//! | a heartbeat, its response | is replaced. The context of a read confirms all earlier reads too |

use std::collections::VecDeque;

use replication::{EntryKind, Message, MessageKind};

/// The waiting messages of one class, as in etcd's queue.
const MAX_WAITING: usize = 64;

/// Raft does not resend forwarded proposals.
const MAX_WAITING_PROPOSALS: usize = 1024 + MAX_WAITING;

/// The posts in flight of a class that is merged, as in etcd.
const MAX_POSTS: usize = 4;

/// Each read between distant members is a message, and they are not merged.
const MAX_OTHER_POSTS: usize = 16;

/// A merged message must still cross a slow link within one timeout.
const MAX_MERGED_BYTES: usize = 256 << 10;

/// More than the encoded fields of an entry besides its data.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// Messages wait only for others of their class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Proposals,
    Appends,
    AppendResponses,
    Heartbeats,
    Notices,
    Others,
}

impl Class {
    const COUNT: usize = Class::Others as usize + 1;

    fn of(message: &Message) -> Class {
        match message.kind {
            MessageKind::Propose => Class::Proposals,
            MessageKind::Append => Class::Appends,
            MessageKind::AppendResponse => Class::AppendResponses,
            MessageKind::Heartbeat => Class::Heartbeats,
            MessageKind::HeartbeatResponse if !message.reject => Class::Heartbeats,
            _ if message.is_notice() => Class::Notices,
            _ => Class::Others,
        }
    }

    fn max_waiting(self) -> usize {
        if self == Class::Proposals { MAX_WAITING_PROPOSALS } else { MAX_WAITING }
    }

    fn max_posts(self) -> usize {
        if self == Class::Others { MAX_OTHER_POSTS } else { MAX_POSTS }
    }
}

#[derive(Default)]
pub(crate) struct PipelineQueue([ClassQueue; Class::COUNT]);

#[derive(Default)]
struct ClassQueue {
    waiting: VecDeque<Waiting>,
    posts: usize,
    /// A post is in flight that no later one may overtake.
    has_ordered_post: bool,
}

struct Waiting {
    message: Message,
    entry_bytes: usize,
}

/// A post in flight. Return it to [`PipelineQueue::finish`] or [`PipelineQueue::fail`].
#[must_use]
pub(crate) struct Post {
    class: Class,
    is_ordered: bool,
}

impl PipelineQueue {
    /// Returns false if the queue has no place for the message.
    pub(crate) fn push(&mut self, message: Message) -> bool {
        let class = Class::of(&message);
        let waiting = &mut self.0[class as usize].waiting;
        let entry_bytes = message.entries.iter().map(|entry| ENTRY_OVERHEAD_BYTES + entry.data.len()).sum();
        let newer = Waiting { message, entry_bytes };
        if let Some(last) = waiting.back_mut().filter(|last| last.can_merge(class, &newer)) {
            last.merge(class, newer);
            return true;
        }
        if waiting.len() == class.max_waiting() {
            return false;
        }
        waiting.push_back(newer);
        true
    }

    /// Takes a message that may be posted now.
    pub(crate) fn start(&mut self) -> Option<(Message, Post)> {
        self.0.iter_mut().find_map(ClassQueue::start)
    }

    pub(crate) fn finish(&mut self, post: Post) {
        let queue = &mut self.0[post.class as usize];
        queue.posts -= 1;
        if post.is_ordered {
            queue.has_ordered_post = false;
        }
    }

    /// Also drops the messages that have waited for this post, and returns their number. They are stale, and would only
    /// delay raft's next ones.
    pub(crate) fn fail(&mut self, post: Post) -> usize {
        let stale = std::mem::take(&mut self.0[post.class as usize].waiting);
        self.finish(post);
        stale.len()
    }
}

impl ClassQueue {
    fn start(&mut self) -> Option<(Message, Post)> {
        let class = Class::of(&self.waiting.front()?.message);
        if self.has_ordered_post || self.posts == class.max_posts() {
            return None;
        }
        let message = self.waiting.pop_front()?.message;
        let is_ordered = matches!(class, Class::Proposals | Class::Appends) && !message.entries.is_empty();
        self.posts += 1;
        self.has_ordered_post = is_ordered;
        Some((message, Post { class, is_ordered }))
    }
}

impl Waiting {
    fn can_merge(&self, class: Class, newer: &Waiting) -> bool {
        let fits = self.entry_bytes + newer.entry_bytes <= MAX_MERGED_BYTES;
        let (older, newer) = (&self.message, &newer.message);
        if (older.kind, older.from, older.term) != (newer.kind, newer.from, newer.term) {
            return false;
        }
        match class {
            Class::Proposals => fits && !changes_membership(older) && !changes_membership(newer),
            Class::Appends => fits && older.index + older.entries.len() as u64 == newer.index,
            Class::AppendResponses => !older.reject && !newer.reject,
            Class::Heartbeats | Class::Notices => true,
            Class::Others => false,
        }
    }

    fn merge(&mut self, class: Class, newer: Waiting) {
        self.entry_bytes += newer.entry_bytes;
        let (older, newer) = (&mut self.message, newer.message);
        match class {
            Class::Proposals | Class::Appends => {
                older.commit = newer.commit;
                older.entries.extend(newer.entries);
            }
            // The response to an empty append can have a lower index than the one before it.
            Class::AppendResponses | Class::Notices => {
                *older = Message { index: older.index.max(newer.index), ..newer };
            }
            Class::Heartbeats | Class::Others => *older = newer,
        }
    }
}

/// Raft proposes a membership change in a message of its own.
fn changes_membership(proposal: &Message) -> bool {
    proposal.entries.first().is_some_and(|entry| entry.kind != EntryKind::Proposal)
}

#[cfg(test)]
mod tests {
    use MessageKind::{Append, AppendResponse, Heartbeat, HeartbeatResponse, Propose, ReadRequest, Vote};
    use replication::Entry;

    use super::*;

    fn at(kind: MessageKind, index: u64) -> Message {
        Message { from: 1, to: 2, term: 5, index, ..Message::empty(kind) }
    }

    /// With `count` entries of `bytes` each, after `index`.
    fn with_entries(kind: MessageKind, index: u64, count: u64, bytes: usize) -> Message {
        let entry = |index| Entry { index, term: 5, kind: EntryKind::Proposal, data: vec![7; bytes].into() };
        Message { entries: (index + 1..=index + count).map(entry).collect(), ..at(kind, index) }
    }

    /// What is posted if all of `messages` have waited.
    fn merged(messages: &[Message]) -> Vec<Message> {
        let mut queue = PipelineQueue::default();
        for message in messages {
            assert!(queue.push(message.clone()));
        }
        let mut posted = Vec::new();
        while let Some((message, post)) = queue.start() {
            queue.finish(post);
            posted.push(message);
        }
        posted
    }

    #[test]
    fn a_newer_acknowledgment_or_notice_replaces_a_waiting_one_and_keeps_the_higher_index() {
        let notice = Message { reject: true, log_term: 5, ..at(HeartbeatResponse, 0) };
        for kind in [at(AppendResponse, 0), notice] {
            let with = |index, reject_hint| Message { index, reject_hint, ..kind.clone() };
            assert_eq!(merged(&[with(7, 1), with(9, 2), with(8, 3)]), [with(9, 3)]);
        }
    }

    #[test]
    fn a_newer_heartbeat_or_response_replaces_a_waiting_one() {
        for kind in [Heartbeat, HeartbeatResponse] {
            let of_read = |context: &'static str| Message { context: context.into(), ..at(kind, 0) };
            assert_eq!(merged(&[of_read("1"), of_read("2")]), [of_read("2")]);
        }
    }

    #[test]
    fn waiting_entries_are_merged_in_their_order() {
        for kind in [Append, Propose] {
            let first = Message { log_term: 4, reject_hint: 77, ..with_entries(kind, 3, 2, 10) };
            let last = Message { commit: 4, ..with_entries(kind, 5, 1, 10) };
            let all = Message { log_term: 4, reject_hint: 77, commit: 4, ..with_entries(kind, 3, 3, 10) };
            assert_eq!(merged(&[first, last]), [all]);
        }
    }

    #[test]
    fn messages_that_say_different_things_are_not_merged() {
        let rejected = Message { reject: true, ..at(AppendResponse, 8) };
        let no_space = Message { reject: true, context: "12345678".into(), ..at(HeartbeatResponse, 0) };
        let proposal = with_entries(Propose, 0, 1, 10);
        let mut change = proposal.clone();
        change.entries[0].kind = EntryKind::Membership;
        for messages in [
            vec![at(AppendResponse, 7), rejected, at(AppendResponse, 9)],
            vec![at(AppendResponse, 9), Message { term: 6, ..at(AppendResponse, 7) }],
            vec![at(Heartbeat, 0), at(HeartbeatResponse, 0), no_space.clone(), no_space],
            vec![with_entries(Append, 3, 2, 10), at(Append, 3), with_entries(Append, 4, 1, 10)],
            vec![with_entries(Append, 3, 1, 200_000), with_entries(Append, 4, 1, 200_000)],
            vec![proposal.clone(), change, proposal.clone(), Message { term: 0, ..proposal.clone() }],
            vec![proposal.clone(), Message { from: 3, ..proposal }],
            vec![at(ReadRequest, 0), at(ReadRequest, 0), at(Vote, 0), at(Vote, 0)],
        ] {
            assert!(merged(&messages) == messages, "{:?}", messages[0].kind);
        }
    }

    #[test]
    fn each_class_has_its_own_posts_and_entries_are_never_overtaken() {
        let mut queue = PipelineQueue::default();
        let mut posts_of = |message: Message| {
            let mut starts = || queue.push(message.clone()) && queue.start().is_some();
            (0..100).take_while(|_| starts()).count()
        };
        assert_eq!(posts_of(with_entries(Propose, 0, 1, 10)), 1);
        assert_eq!(posts_of(with_entries(Append, 0, 1, 10)), 1);
        assert_eq!(posts_of(at(Append, 1)), 0);
        assert_eq!(posts_of(at(AppendResponse, 1)), MAX_POSTS);
        assert_eq!(posts_of(at(HeartbeatResponse, 0)), MAX_POSTS);
        assert_eq!(posts_of(at(ReadRequest, 0)), MAX_OTHER_POSTS);
    }

    #[test]
    fn entries_do_not_wait_for_an_empty_append() {
        let mut queue = PipelineQueue::default();
        queue.push(at(Append, 3));
        let (_, empty) = queue.start().unwrap();
        queue.push(with_entries(Append, 3, 1, 10));
        let (_, first) = queue.start().unwrap();
        queue.push(with_entries(Append, 4, 1, 10));
        queue.finish(empty);
        assert!(queue.start().is_none());
        queue.finish(first);
        assert_eq!(queue.start().unwrap().0.index, 4);
    }

    #[test]
    fn the_queue_is_bounded_and_a_failure_drops_only_its_own_class() {
        let mut queue = PipelineQueue::default();
        assert_eq!((0..100).filter(|_| queue.push(at(Vote, 0))).count(), MAX_WAITING);
        let (_, vote) = queue.start().unwrap();
        assert!(queue.push(with_entries(Propose, 0, 1, 10)));
        assert_eq!(queue.fail(vote), MAX_WAITING - 1);
        assert_eq!(queue.start().unwrap().0.kind, Propose);
        assert!(queue.start().is_none());
    }
}
