//! Saves followers the wake-ups that a later message would make needless.
//!
//! - An append without entries only carries the commit index. While appends follow each other closely, it waits for the
//!   next one, unless the follower has a caller that waits for that index.
//! - ReadIndex needs only a quorum. While its requests follow each other closely, the heartbeats go to the followers that
//!   responded first, and to the others only if these are late.
//!
//! A deferred message is sent after `MAX_DELAY` at the latest. To raft, that is a slow network.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Due;
use crate::transport::{Message, MessageKind};

/// A message follows another closely if it comes within this time.
const CLOSE: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(2);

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
    last_deferred: Option<Duration>,
    /// This step has a tick.
    is_tick: bool,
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
    /// It has no entries.
    append: Option<Deferred>,
    heartbeat: Option<Deferred>,
    /// The end of the last append in this tick.
    last_append: Option<AppendEnd>,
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
            MessageKind::Append => self.route_append(message, now, out),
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

    fn route_append(&mut self, message: Message, now: Duration, out: &mut Vec<Message>) {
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
        } else if is_repeated {
            // Raft sends one after every response to a heartbeat while entries are in flight.
            return;
        } else {
            self.last_commit = Some(now);
        }

        // The message takes the place of a deferred one, whose commit index it has too, and keeps its deadline.
        let earlier = follower.append.take();
        if !has_new_entries && self.append_follows && !is_awaited {
            self.last_deferred = Some(now);
            follower.append = Some(Deferred { deadline: deadline_after(earlier.as_ref(), now), message });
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
