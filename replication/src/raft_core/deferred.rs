//! Saves followers the wake-ups that a later message would make needless.
//!
//! - An append without entries only carries the commit index. While appends follow each other closely, it waits for the
//!   next one, unless the follower has a caller that waits for that index.
//! - ReadIndex needs only a quorum. While its requests follow each other closely, the heartbeats go to the followers that
//!   responded first, and to the others only if these are late.
//! - So does a commit. While small appends follow each other closely, a leader with few cores merges those for the
//!   followers that acknowledge last. Each merged append ends with the newest entry, so a faster follower takes over.
//!
//! A deferred message is sent after `MAX_DELAY` at the latest. To raft, that is a slow network.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Due;
use crate::transport::{Message, MessageKind};

/// A message follows another closely if it comes within this time.
const CLOSE: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(2);
/// Entries are deferred only after this many close appends in a row, which a low rate rarely has. Fitted to two cores.
const MIN_CLOSE_APPENDS: u32 = 8;
/// So entries are still deferred after two slow commits in a row, but not after three.
const MAX_CLOSE_APPENDS: u32 = 4 * MIN_CLOSE_APPENDS;

/// Empty unless this member leads.
#[derive(Default)]
pub(super) struct DeferredMessages {
    followers: BTreeMap<u64, Follower>,
    /// When the last commit index was ready to be sent.
    last_commit: Option<Duration>,
    /// The last append came closely after a commit.
    append_follows: bool,
    /// When the last ReadIndex request was confirmed.
    last_confirmed: Option<Duration>,
    /// The voters that have confirmed ReadIndex requests, the latest first.
    responders: Vec<u64>,
    /// The last acknowledgment of each voter: the highest index first, and among equal ones the earliest.
    acks: Vec<Ack>,
    /// The last commit has waited for a follower, and not for the leader's own write.
    is_log_ahead: bool,
    last_deferred: Option<Duration>,
    /// This step has a tick.
    is_tick: bool,
    /// The appends whose entries have joined deferred ones. Only simulations read it.
    pub(super) merged_appends: u64,
}

struct Ack {
    voter: u64,
    index: u64,
}

struct Deferred {
    deadline: Duration,
    message: Message,
}

/// What a follower knows after an append.
#[derive(Clone, Copy, PartialEq, Eq)]
struct AppendEnd {
    last_index: u64,
    commit: u64,
}

#[derive(Default)]
struct Follower {
    append: Option<Deferred>,
    heartbeat: Option<Deferred>,
    /// The end of the last append in this tick.
    last_append: Option<AppendEnd>,
    /// When entries were last ready for it, and how many times in a row they came closely after others.
    last_entries: Option<Duration>,
    close_appends: u32,
    /// Its callers wait for entries up to this index. 0 once it has been sent that commit index.
    awaited: u64,
}

impl DeferredMessages {
    /// For a change of leader.
    pub(super) fn reset(&mut self, out: &mut Vec<Message>) {
        self.flush(Duration::MAX, out);
        *self = DeferredMessages::default();
    }

    /// Allows the last append to be repeated, because it may have been lost. Every follower gets the tick's heartbeat.
    pub(super) fn tick(&mut self) {
        self.is_tick = true;
        self.followers.retain(|_, follower| {
            let has_had_append = follower.last_append.take().is_some();
            has_had_append || follower.deadline().is_some() || follower.awaited > 0
        });
    }

    /// `member` has forwarded proposals, which end at `index`.
    pub(super) fn await_commit(&mut self, member: u64, index: u64) {
        self.followers.entry(member).or_default().awaited = index;
    }

    /// The voter has responded to a heartbeat that a ReadIndex request waits for.
    pub(super) fn on_response(&mut self, member: u64, quorum: usize) {
        self.responders.retain(|responder| *responder != member);
        self.responders.insert(0, member);
        self.responders.truncate(quorum - 1);
    }

    /// The voter has acknowledged `index`. The leader's log is durable up to `durable`.
    pub(super) fn on_ack(&mut self, member: u64, index: u64, durable: u64, quorum: usize) {
        if self.acks.iter().any(|ack| ack.voter == member && ack.index >= index) {
            return;
        }
        self.acks.retain(|ack| ack.voter != member);
        let place = self.acks.partition_point(|ack| ack.index >= index);
        self.acks.insert(place, Ack { voter: member, index });
        // The leader, this voter and the `place` voters before it are a quorum, so a commit has waited for this one.
        if place + 2 == quorum {
            self.is_log_ahead = durable >= index;
        }
    }

    /// No ReadIndex request waits for heartbeats any more.
    pub(super) fn on_confirmed(&mut self, now: Duration) {
        self.last_confirmed = Some(now);
        for follower in self.followers.values_mut() {
            follower.heartbeat = None;
        }
    }

    /// Passes a leader's message on to `out`, defers it, or drops it.
    pub(super) fn route(&mut self, message: Message, now: Duration, quorum: usize, out: &mut Vec<Message>) {
        match message.kind {
            MessageKind::Append => self.route_append(message, now, quorum, out),
            MessageKind::Heartbeat => self.route_heartbeat(message, now, quorum, out),
            _ => {
                // Only a heartbeat may overtake a deferred append.
                let follower = self.followers.entry(message.to).or_default();
                if let Some(append) = follower.append.take() {
                    out.push(append.message);
                }
                out.push(message);
            }
        }
    }

    fn route_append(&mut self, mut message: Message, now: Duration, quorum: usize, out: &mut Vec<Message>) {
        let follower = self.followers.entry(message.to).or_default();
        let end =
            AppendEnd { last_index: message.index + message.entries.len() as u64, commit: message.commit };
        let is_repeated = follower.last_append == Some(end);
        follower.last_append = Some(end);
        let is_awaited = follower.awaited > 0;
        if end.commit.min(end.last_index) >= follower.awaited {
            follower.awaited = 0;
        }

        let has_new_entries = !message.entries.is_empty();
        if has_new_entries {
            self.append_follows = is_close(self.last_commit, now);
            follower.count_append(now, self.last_commit);
        } else if is_repeated {
            // Raft sends one after every response to a heartbeat while entries are in flight.
            return;
        } else {
            self.last_commit = Some(now);
        }

        // The message takes the place of a deferred one, and keeps its deadline.
        let deadline = deadline_after(follower.append.as_ref(), now);
        let own_index = message.index;
        follower.merge_into(&mut message, out);
        if has_new_entries && message.index < own_index {
            self.merged_appends += 1;
        }

        let may_wait = if message.entries.is_empty() {
            self.append_follows
        } else {
            let is_needless = self.acks.iter().skip(quorum - 1).any(|ack| ack.voter == message.to);
            // New entries take the others along shortly before their deadline, which saves the timer a step.
            let is_due = has_new_entries && now + CLOSE / 2 >= deadline;
            let is_steady = follower.close_appends >= MIN_CLOSE_APPENDS;
            is_needless && self.is_log_ahead && is_steady && !is_due && !message.is_large()
        };
        if may_wait && !is_awaited {
            self.last_deferred = Some(now);
            follower.append = Some(Deferred { deadline, message });
        } else {
            out.push(message);
        }
    }

    fn route_heartbeat(&mut self, message: Message, now: Duration, quorum: usize, out: &mut Vec<Message>) {
        let follower = self.followers.entry(message.to).or_default();
        let is_only_for_read = !message.context.is_empty() && !self.is_tick;
        let is_needless = self.responders.len() + 1 >= quorum && !self.responders.contains(&message.to);
        if is_only_for_read && is_needless && is_close(self.last_confirmed, now) {
            self.last_deferred = Some(now);
            let deadline = deadline_after(follower.heartbeat.as_ref(), now);
            follower.heartbeat = Some(Deferred { deadline, message });
        } else {
            follower.heartbeat = None;
            out.push(message);
        }
    }

    /// Ends a step, and passes on the messages whose deadline is not after `now`.
    pub(super) fn flush(&mut self, now: Duration, out: &mut Vec<Message>) {
        self.is_tick = false;
        for follower in self.followers.values_mut() {
            if let Some(append) = follower.append.take_if(|append| append.deadline <= now) {
                self.append_follows = false;
                out.push(append.message);
            }
            if let Some(heartbeat) = follower.heartbeat.take_if(|heartbeat| heartbeat.deadline <= now) {
                out.push(heartbeat.message);
            }
        }
    }

    /// The next deadline. While messages are being deferred there always is one, so that they need not wake the timer.
    pub(super) fn due(&self, now: Duration) -> Due {
        let expected = self.last_deferred.map(|then| then + MAX_DELAY).filter(|time| *time > now);
        let deadlines = self.followers.values().filter_map(Follower::deadline);
        deadlines.chain(expected).min().map_or(Due::Never, Due::At)
    }
}

fn is_close(then: Option<Duration>, now: Duration) -> bool {
    then.is_some_and(|then| now < then + CLOSE)
}

/// The deadline of a message that replaces `earlier`.
fn deadline_after(earlier: Option<&Deferred>, now: Duration) -> Duration {
    earlier.map_or(now + MAX_DELAY, |earlier| earlier.deadline)
}

impl Follower {
    /// A client that waits for each response sends at the intervals of the commits. Its appends are close as long as two
    /// fit into `MAX_DELAY`, and one slow commit does not mean that its rate is low.
    fn count_append(&mut self, now: Duration, last_commit: Option<Duration>) {
        let interval = self.last_entries.replace(now).map_or(Duration::MAX, |then| now.saturating_sub(then));
        let follows_commit = last_commit.is_some_and(|then| now < then + CLOSE / 2);
        self.close_appends = if interval < CLOSE || (follows_commit && interval < MAX_DELAY) {
            (self.close_appends + 1).min(MAX_CLOSE_APPENDS)
        } else if follows_commit {
            self.close_appends / 2
        } else {
            0
        };
    }

    /// Moves the deferred entries to the front of `next`, or to `out` if that does not continue them.
    fn merge_into(&mut self, next: &mut Message, out: &mut Vec<Message>) {
        let Some(Deferred { message: mut earlier, .. }) = self.append.take() else { return };
        if earlier.entries.is_empty() {
            // It has only a commit index, which `next` has too.
            return;
        }
        let is_continued =
            earlier.term == next.term && earlier.index + earlier.entries.len() as u64 == next.index;
        if is_continued && !next.is_large() {
            earlier.entries.append(&mut next.entries);
            *next = Message { commit: next.commit, ..earlier };
        } else {
            out.push(earlier);
        }
    }

    fn deadline(&self) -> Option<Duration> {
        self.append.iter().chain(&self.heartbeat).map(|deferred| deferred.deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use entries::{Entry, EntryKind};

    use super::*;

    fn at(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    fn append(index: u64, entries: u64, commit: u64) -> Message {
        let entry = |index| Entry { index, term: 1, kind: EntryKind::Proposal, data: "x".into() };
        let entries = (index + 1..=index + entries).map(entry).collect();
        Message { to: 2, index, entries, commit, ..Message::empty(MessageKind::Append) }
    }

    /// The number of messages that go out.
    fn route(deferred: &mut DeferredMessages, message: Message, micros: u64) -> usize {
        let mut out = Vec::new();
        deferred.route(message, at(micros), 2, &mut out);
        out.len()
    }

    /// A leader whose next append has closely followed a commit.
    fn busy() -> DeferredMessages {
        let mut deferred = DeferredMessages::default();
        assert_eq!(route(&mut deferred, append(0, 1, 0), 0), 1);
        assert_eq!(
            route(&mut deferred, append(1, 0, 1), 200),
            1,
            "an idle cluster sends the commit index at once"
        );
        assert_eq!(route(&mut deferred, append(1, 1, 1), 300), 1);
        deferred
    }

    #[test]
    fn a_commit_index_waits_for_the_next_append_or_its_deadline() {
        let mut deferred = busy();
        let mut out = Vec::new();
        assert_eq!(route(&mut deferred, append(2, 0, 2), 500), 0);
        assert_eq!(route(&mut deferred, append(2, 1, 2), 600), 1);
        assert_eq!(route(&mut deferred, append(3, 0, 3), 800), 0);
        assert_eq!(deferred.due(at(800)), Due::At(at(2800)));
        deferred.flush(at(2799), &mut out);
        assert_eq!(out, []);
        deferred.flush(at(2800), &mut out);
        assert_eq!((out, deferred.due(at(2800))), (vec![append(3, 0, 3)], Due::Never));
    }

    #[test]
    fn a_follower_with_a_caller_gets_the_commit_index_at_once() {
        let mut deferred = busy();
        deferred.await_commit(2, 2);
        assert_eq!(route(&mut deferred, append(2, 0, 2), 500), 1);
        assert_eq!(route(&mut deferred, append(2, 1, 2), 600), 1);
        assert_eq!(route(&mut deferred, append(3, 0, 3), 800), 0);
        let read = Message { to: 2, ..Message::empty(MessageKind::ReadResponse) };
        assert_eq!(route(&mut deferred, read, 900), 2);
    }

    /// Routes 40 appends to member 2 at this interval, after `first` has acknowledged before the other follower. Returns
    /// the number of messages, which have all entries in order.
    fn appends_sent(first: u64, durable: u64, micros: u64) -> usize {
        let mut deferred = DeferredMessages::default();
        let mut out = Vec::new();
        [first, 5 - first].into_iter().for_each(|member| deferred.on_ack(member, 1, durable, 2));
        for index in 1..=40 {
            deferred.route(append(index, 1, index), at(index * micros), 2, &mut out);
            assert!(deferred.due(at(index * micros)) > Due::At(at(index * micros)), "a deadline has passed");
        }
        deferred.flush(at(40 * micros) + MAX_DELAY, &mut out);
        assert!(out.iter().flat_map(|message| &message.entries).map(|entry| entry.index).eq(2..=41));
        assert!(out.iter().all(|message| message.index + 1 == message.entries[0].index));
        assert_eq!(out.last().unwrap().commit, 40);
        out.len()
    }

    #[test]
    fn close_appends_are_merged_for_a_follower_that_no_commit_waits_for() {
        assert_eq!(appends_sent(3, 1, 300), 8 + 6);
        assert_eq!(appends_sent(2, 1, 300), 40, "it is the faster follower");
        assert_eq!(appends_sent(3, 0, 300), 40, "the leader's disk is slow");
        assert_eq!(appends_sent(3, 1, 1000), 40, "the rate is low");
    }

    #[test]
    fn appends_that_wait_for_slow_commits_are_close() {
        let mut follower = Follower::default();
        let mut now = 0;
        let mut is_steady_after = |appends, commit_micros, pause_micros| {
            for _ in 0..appends {
                now += commit_micros + pause_micros;
                follower.count_append(at(now), Some(at(now - pause_micros)));
            }
            follower.close_appends >= MIN_CLOSE_APPENDS
        };
        assert!(!is_steady_after(40, 400, 800), "the rate is low");
        assert!(is_steady_after(40, 1000, 200));
        assert!(is_steady_after(2, 5000, 200));
        assert!(!is_steady_after(1, 5000, 200), "no two appends would be merged");
        assert!(is_steady_after(40, 1000, 200));
        assert!(!is_steady_after(1, 1000, 800), "the client has paused");
    }

    #[test]
    fn an_empty_append_is_repeated_once_a_tick() {
        let mut deferred = DeferredMessages::default();
        assert_eq!([0, 1].map(|now| route(&mut deferred, append(4, 0, 3), now)), [1, 0]);
        deferred.tick();
        assert_eq!(route(&mut deferred, append(4, 0, 3), 2), 1);
    }

    #[test]
    fn a_read_asks_the_other_follower_only_if_the_first_is_late() {
        let heartbeat = |to| Message { to, context: "c".into(), ..Message::empty(MessageKind::Heartbeat) };
        let mut deferred = DeferredMessages::default();
        let mut out = Vec::new();
        for (now, expected) in [(0, [1, 1]), (200, [0, 1]), (5000, [1, 1])] {
            assert_eq!([2, 3].map(|to| route(&mut deferred, heartbeat(to), now)), expected);
            deferred.on_response(3, 2);
            deferred.on_confirmed(at(now + 100));
        }
        assert_eq!([2, 3].map(|to| route(&mut deferred, heartbeat(to), 5200)), [0, 1]);
        deferred.flush(at(7200), &mut out);
        assert_eq!(out, [heartbeat(2)]);
    }
}
