//! Tracks which puts each watch has received and which are still expected.
//!
//! Puts are numbered in send order, both globally and per key. Each watch stores a per-key position below which it has
//! received all puts, and the few positions above it. Concurrent puts may be applied in any order, so positions may
//! arrive out of order, but `mod_revision` must increase.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use crate::error::Result;
use crate::load::wire::Violation;

const DUPLICATE_EVENT: Violation = "wrong response: a watch delivered an event twice";
const OUT_OF_ORDER: Violation = "wrong response: a watch delivered an event out of order";
pub(super) const MISSING_EVENT: Violation = "wrong response: a watch missed an event";
pub(super) const UNEXPECTED_EVENT: Violation =
    "wrong response: an event for a put that this load did not send; other clients must not write its keys";
pub(super) const OTHER_KEY: Violation = "wrong response: an event for a key that is not watched";
const REVISION_MISMATCH: Violation =
    "wrong response: an event's mod_revision differs from the revision of its put";

const FUTURE_REVISION: Violation =
    "wrong response: an event's mod_revision is newer than the revision of its response";

#[derive(Debug)]
pub(super) struct EventTracker {
    keys: Vec<Key>,
    watches: Vec<WatchProgress>,
    /// The puts from number `first` on. Earlier ones were received by all watches or have expired.
    puts: VecDeque<Put>,
    first: u64,
    /// The number of puts that a watch still has to receive.
    pending: usize,
}

#[derive(Clone, Debug, Default)]
struct Key {
    watches: Vec<u32>,
    puts: u64,
}

#[derive(Clone, Debug)]
struct WatchProgress {
    key: u32,
    last_revision: i64,
    /// The watch has received all positions below this one, and those in `above`.
    below: u64,
    above: BTreeSet<u64>,
}

#[derive(Debug)]
struct Put {
    pub(super) key: u32,
    /// Its index among the puts of its key.
    position: u64,
    intended: Instant,
    acknowledged: Option<Instant>,
    /// From its response or its first event. 0 until either arrives.
    pub(super) revision: i64,
    /// The number of watches that have not received it.
    left: u32,
    /// The put failed, and may or may not have been applied.
    is_unknown: bool,
}

/// When the put behind an event was due, and when it was acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PutTimes {
    pub(super) intended: Instant,
    pub(super) acknowledged: Option<Instant>,
}

impl EventTracker {
    /// Watch `n` watches key `n % keys`.
    pub(super) fn new(keys: usize, watches: usize) -> EventTracker {
        let mut all = vec![Key::default(); keys];
        (0..watches).for_each(|watch| all[watch % keys].watches.push(watch as u32));
        let seen = |watch| WatchProgress {
            key: (watch % keys) as u32,
            last_revision: 0,
            below: 0,
            above: BTreeSet::new(),
        };
        EventTracker {
            keys: all,
            watches: (0..watches).map(seen).collect(),
            puts: VecDeque::new(),
            first: 0,
            pending: 0,
        }
    }

    /// Registers a put that is due at `intended`, and returns its number.
    pub(super) fn put(&mut self, key: usize, intended: Instant) -> u64 {
        let Key { watches, puts } = &mut self.keys[key];
        let left = watches.len() as u32;
        let (key, position) = (key as u32, *puts);
        *puts += 1;
        self.pending += usize::from(left > 0);
        self.puts.push_back(Put {
            key,
            position,
            intended,
            acknowledged: None,
            revision: 0,
            left,
            is_unknown: false,
        });
        self.first + self.puts.len() as u64 - 1
    }

    pub(super) fn acknowledged(&mut self, number: u64, revision: i64, at: Instant) -> Result<(), Violation> {
        let Some(put) = self.find(number) else { return Ok(()) };
        let known = std::mem::replace(&mut put.revision, revision);
        put.acknowledged = Some(at);
        self.prune();
        if known != 0 && known != revision { Err(REVISION_MISMATCH) } else { Ok(()) }
    }

    /// Records a failed put. Its events may arrive, but are not required.
    pub(super) fn failed(&mut self, number: u64) {
        let Some(put) = self.find(number) else { return };
        let was_pending = put.left > 0;
        put.is_unknown = true;
        self.pending -= usize::from(was_pending);
        self.prune();
    }

    /// Checks the event that `watch` received for put `number`.
    pub(super) fn event(
        &mut self,
        watch: usize,
        number: u64,
        revision: i64,
        header_revision: i64,
    ) -> Result<PutTimes, Violation> {
        let next = self.first + self.puts.len() as u64;
        let Some(put) = self.find(number) else {
            return Err(if number < next { DUPLICATE_EVENT } else { UNEXPECTED_EVENT });
        };
        let (key, position, known, is_unknown) = (put.key, put.position, put.revision, put.is_unknown);
        let times = PutTimes { intended: put.intended, acknowledged: put.acknowledged };
        let seen = &mut self.watches[watch];
        if seen.key != key {
            return Err(OTHER_KEY);
        }
        if !seen.see(position) {
            return Err(DUPLICATE_EVENT);
        }
        let in_order = revision > seen.last_revision;
        if revision <= header_revision {
            seen.last_revision = seen.last_revision.max(revision);
        }
        let put = self.find(number).expect("the put was found above");
        put.left -= 1;
        if known == 0 && revision <= header_revision {
            put.revision = revision;
        }
        if put.left == 0 && !is_unknown {
            self.pending -= 1;
        }
        self.prune();
        match () {
            () if revision > header_revision => Err(FUTURE_REVISION),
            () if !in_order => Err(OUT_OF_ORDER),
            () if known != 0 && known != revision => Err(REVISION_MISMATCH),
            () => Ok(times),
        }
    }

    /// The number of puts that a watch still has to receive.
    pub(super) fn pending(&self) -> usize {
        self.pending
    }

    /// Stops waiting for the events of puts that were due before `before`. Returns the number of missing events.
    pub(super) fn expire(&mut self, before: Instant) -> u64 {
        let mut missing = 0;
        while let Some(put) = self.puts.front().filter(|put| put.intended < before) {
            let Put { key, position, revision, left, is_unknown, .. } = *put;
            if left > 0 {
                for watch in &self.keys[key as usize].watches {
                    self.watches[*watch as usize].see(position);
                }
                // Without a revision, the put may not have been applied.
                missing += if revision == 0 { 0 } else { u64::from(left) };
                self.pending -= usize::from(!is_unknown);
            }
            self.puts.pop_front();
            self.first += 1;
        }
        missing
    }

    fn find(&mut self, number: u64) -> Option<&mut Put> {
        let at = number.checked_sub(self.first)?;
        self.puts.get_mut(usize::try_from(at).ok()?)
    }

    /// Removes the oldest puts that are complete.
    fn prune(&mut self) {
        while let Some(put) = self.puts.front() {
            if put.left > 0 || put.acknowledged.is_none() && !put.is_unknown {
                return;
            }
            self.puts.pop_front();
            self.first += 1;
        }
    }
}

impl WatchProgress {
    /// Marks a position as received. Returns false for a duplicate.
    fn see(&mut self, position: u64) -> bool {
        if position < self.below || !self.above.is_empty() && self.above.contains(&position) {
            return false;
        }
        if position > self.below {
            return self.above.insert(position);
        }
        self.below += 1;
        while self.above.remove(&self.below) {
            self.below += 1;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Watches 0 and 2 watch the first key, and watch 1 the second.
    fn tracker(now: Instant) -> EventTracker {
        let mut tracker = EventTracker::new(2, 3);
        for (number, key) in [0, 0, 1].into_iter().enumerate() {
            assert_eq!(tracker.put(key, now), number as u64);
        }
        tracker
    }

    #[test]
    fn accepts_events_and_responses_in_any_order() {
        let now = Instant::now();
        let mut tracker = tracker(now);
        let later = now + Duration::from_millis(1);
        // The second put is applied before the first, and one of its events arrives before its response.
        assert_eq!(tracker.event(0, 1, 10, 99), Ok(PutTimes { intended: now, acknowledged: None }));
        assert_eq!(tracker.acknowledged(1, 10, later), Ok(()));
        assert_eq!(tracker.acknowledged(0, 11, later), Ok(()));
        assert_eq!(tracker.event(0, 0, 11, 99), Ok(PutTimes { intended: now, acknowledged: Some(later) }));
        assert_eq!(tracker.pending(), 3);
        assert!(tracker.event(2, 1, 10, 99).is_ok() && tracker.event(2, 0, 11, 99).is_ok());
        assert!(tracker.acknowledged(2, 12, later).is_ok() && tracker.event(1, 2, 12, 99).is_ok());
        assert_eq!((tracker.pending(), tracker.puts.len(), tracker.first), (0, 0, 3));
        assert_eq!(tracker.expire(later + Duration::from_secs(9)), 0);
    }

    #[test]
    fn detects_every_violation() {
        let now = Instant::now();
        let mut tracker = tracker(now);
        assert!(tracker.acknowledged(0, 10, now).is_ok() && tracker.acknowledged(1, 11, now).is_ok());
        assert_eq!(tracker.event(1, 0, 10, 99), Err(OTHER_KEY));
        assert_eq!(tracker.event(1, 3, 10, 99), Err(UNEXPECTED_EVENT));
        assert!(tracker.event(0, 1, 11, 99).is_ok());
        assert_eq!(tracker.event(0, 1, 11, 99), Err(DUPLICATE_EVENT));
        assert_eq!(tracker.event(0, 0, 10, 99), Err(OUT_OF_ORDER));
        assert_eq!(tracker.event(0, 0, 10, 99), Err(DUPLICATE_EVENT));
        assert_eq!(tracker.event(2, 0, 9, 99), Err(REVISION_MISMATCH));
        let mut beyond = self::tracker(now);
        assert_eq!(beyond.event(2, 0, 9, 8), Err(FUTURE_REVISION));
        assert!(beyond.acknowledged(0, 5, now).is_ok() && beyond.event(2, 1, 6, 8).is_ok());
        // Watch 2 never receives put 1, and the outcome of put 2 is unknown.
        assert_eq!(tracker.expire(now), 0, "puts due at the cutoff are still pending");
        assert_eq!(tracker.expire(now + Duration::from_nanos(1)), 1);
        assert_eq!((tracker.pending(), tracker.first), (0, 3));
        assert_eq!(
            tracker.event(2, 1, 11, 99),
            Err(DUPLICATE_EVENT),
            "an expired event must not arrive later"
        );
        let mut first = self::tracker(now);
        assert!(first.event(1, 2, 20, 99).is_ok());
        assert_eq!(first.acknowledged(2, 21, now), Err(REVISION_MISMATCH));
    }

    #[test]
    fn events_of_failed_puts_are_optional() {
        let now = Instant::now();
        let mut tracker = tracker(now);
        (0..3).for_each(|number| tracker.failed(number));
        assert_eq!(tracker.pending(), 0);
        assert!(tracker.event(0, 1, 5, 99).is_ok());
        assert_eq!(tracker.event(0, 1, 5, 99), Err(DUPLICATE_EVENT));
        // One watch received the event, so the other must receive it too.
        assert_eq!(tracker.expire(now + Duration::from_secs(1)), 1);
        assert_eq!((tracker.pending(), tracker.puts.len()), (0, 0));
    }
}
