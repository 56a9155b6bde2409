//! The rates under which a read counts, and its place in their queues.
//!
//! Each [`Class`] of reads waits for its own bucket, in its own queue. A read also counts in the buckets of the earlier
//! classes, so all together keep to the rate. While a class waits or has a debt, the later ones pay twice: it gets half.

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use api::etcdserverpb::RangeRequest;
use bytes::Bytes;
use server_base::admin_api::gravenpb::limit_bound::Measure::ReadBytes;
use server_base::admin_api::gravenpb::limit_target::Scope;

use crate::limiter::rate::Bucket;
use crate::limiter::read_queue::{Queue, Waiter};
use crate::limiter::rule::{Counters, Rule};
use crate::limiter::table::Table;

/// A response of unknown length is expected to take this fraction of a second's rate.
const UNKNOWN_DIVISOR: u64 = 8;

/// A read does not wait behind those of an earlier class.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// Also a stream, and each page after a large one.
    Large,
    /// A small read that is one of several pages of a list.
    SmallPage,
    Small,
}

/// What all keys of a range have in common.
#[derive(Clone, Copy)]
pub(crate) struct Keys<B> {
    pub(crate) prefix: B,
    pub(crate) is_one_key: bool,
}

impl Keys<&[u8]> {
    pub(crate) fn of(range: &RangeRequest) -> Keys<&[u8]> {
        Keys { prefix: common_prefix(&range.key, &range.range_end), is_one_key: range.range_end.is_empty() }
    }
}

/// The `read-bytes` of one limit or child, as one read uses it. Dropping it ends the read's wait and its turn.
pub(crate) struct ReadRate {
    pub(crate) rule: Arc<Rule>,
    pub(crate) child: Bytes,
    pub(crate) max: u64,
    /// It changes only outside of the queues.
    pub(crate) class: Class,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Outside,
    Waiting(Waiter),
    /// The read has had its turn, and holds this many of the queue's running bytes.
    Passed(u64),
}

/// Why a read has to wait for a rate.
pub(crate) struct Delay {
    /// The read cannot have its turn earlier.
    pub(crate) at_least: Duration,
    /// When the rate has room for it. `None` if the read is woken once it is first.
    pub(crate) check_after: Option<Duration>,
    pub(crate) is_queue_full: bool,
}

impl ReadRate {
    /// A range counts only under the limits that cover all of it, so that a limit never delays the reads of other keys.
    pub(crate) fn find<'r>(
        table: &Table,
        ranges: impl Iterator<Item = Keys<&'r [u8]>>,
        client: Option<&Arc<Rule>>,
    ) -> Vec<ReadRate> {
        let mut rules = Vec::new();
        for Keys { prefix, is_one_key } in ranges {
            for rule in table.reads.find(prefix).chain(client) {
                if is_one_key || rule.limit.target.scope != Scope::Key {
                    rules.push((rule, rule.limit.target.child(prefix)));
                }
            }
        }
        rules.sort_by_key(|&(rule, child)| (&rule.role, child));
        rules.dedup_by_key(|&mut (rule, child)| (&rule.role, child));
        let rate = |(rule, child): (&Arc<Rule>, &[u8])| {
            let max = rule.limit.max(ReadBytes)?;
            Some(ReadRate {
                rule: Arc::clone(rule),
                child: Bytes::copy_from_slice(child),
                max,
                class: Class::Large,
                state: State::Outside,
            })
        };
        rules.into_iter().filter_map(rate).collect()
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }

    pub(crate) fn has_passed(&self) -> bool {
        matches!(self.state, State::Passed(_))
    }

    /// How long until the bytes that are counted leave any room.
    pub(crate) fn debt(&self, now: Instant) -> Option<Duration> {
        if self.rule.credits().is_some() {
            return None;
        }
        self.with(now, |bucket, _, seconds| bucket.delay(self.max as f64, 0.0, seconds))
    }

    /// Whether a read needs no place in the queue.
    pub(crate) fn is_free(&self, now: Instant) -> bool {
        self.rule.credits().is_some()
            || self.with(now, |bucket, queue, seconds| {
                queue.len() == 0
                    && bucket.delay(self.max as f64, queue.running_bytes as f64, seconds).is_none()
            })
    }

    /// Takes the read's turn, or else a place in the queue. `is_last`: all other waiters have arrived earlier.
    pub(crate) fn poll(
        &mut self,
        waiter: Waiter,
        is_last: bool,
        waker: &Waker,
        now: Instant,
    ) -> Option<Delay> {
        let (max, is_new) = (self.max as f64, !self.is_waiting());
        let expected = if waiter.bytes > 0 { waiter.bytes } else { self.max.div_ceil(UNKNOWN_DIVISOR) };
        let delay = self.with(now, |bucket, queue, seconds| {
            let ahead = if is_last { queue.waiting_bytes as f64 } else { 0.0 };
            let is_queue_full = is_new && queue.is_full();
            queue.insert(waiter, waker);
            let check_after = match bucket.delay(max, queue.running_bytes as f64, seconds) {
                _ if !queue.is_first(waiter) => None,
                Some(delay) => Some(delay),
                None => {
                    queue.running_bytes += expected;
                    queue.remove(waiter);
                    return None;
                }
            };
            Some(Delay {
                at_least: bucket.delay(max, ahead, seconds).unwrap_or_default(),
                check_after,
                is_queue_full,
            })
        });
        self.state = if delay.is_some() { State::Waiting(waiter) } else { State::Passed(expected) };
        delay
    }

    /// Lets other reads use the rate while this one waits for another.
    pub(crate) fn suspend(&mut self) {
        if self.has_passed() {
            self.leave();
            self.state = State::Passed(0);
        }
    }

    /// Gives up the read's place or turn.
    pub(crate) fn leave(&mut self) {
        match std::mem::replace(&mut self.state, State::Outside) {
            State::Outside | State::Passed(0) => {}
            State::Waiting(waiter) => self.with_queue(|queue| queue.remove(waiter)),
            State::Passed(bytes) => self.with_queue(|queue| {
                queue.running_bytes -= bytes;
                queue.wake_first();
            }),
        }
    }

    /// Counts the response, which ends the turn.
    pub(crate) fn take(&mut self, bytes: usize, now: Instant) {
        if self.rule.spend_credit(&[(ReadBytes, bytes as u64)]) {
            return self.leave();
        }
        let (max, seconds) = (self.max as f64, self.rule.seconds(now));
        self.rule.with(&self.child, |counters| {
            let buckets = &mut counters.buckets[ReadBytes as usize..];
            buckets.iter_mut().for_each(|bucket| bucket.advance(max, seconds));
            let is_busy = [Class::Large as usize, Class::SmallPage as usize].map(|class| {
                counters.queues.get(class).is_some_and(|queue| queue.len() > 0)
                    || buckets[class].has_more_debt_than(&buckets[class + 1], max)
            });
            let mut amount = self.rule.take(&self.child, counters, ReadBytes, bytes as u64);
            for (at, is_earlier_busy) in (ReadBytes as usize + 1..).zip(&is_busy[..self.class as usize]) {
                amount *= if *is_earlier_busy { 2 } else { 1 };
                counters.buckets[at].take(max, amount as f64);
                counters.unreported[at] += amount;
            }
        });
        self.leave();
    }

    fn with_queue(&self, work: impl FnOnce(&mut Queue)) {
        self.rule.with(&self.child, |counters| work(&mut counters.queues[self.class as usize]));
    }

    fn with<T>(&self, now: Instant, work: impl FnOnce(&mut Bucket, &mut Queue, f64) -> T) -> T {
        let seconds = self.rule.seconds(now);
        self.rule.with(&self.child, |Counters { buckets, queues, .. }| {
            if queues.is_empty() {
                *queues = Box::new([Queue::default(), Queue::default(), Queue::default()]);
            }
            let bucket = &mut buckets[ReadBytes as usize + self.class as usize];
            bucket.advance(self.max as f64, seconds);
            work(bucket, &mut queues[self.class as usize], seconds)
        })
    }
}

impl Drop for ReadRate {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The longest prefix of all keys from `key` to etcd's range end.
fn common_prefix<'k>(key: &'k [u8], end: &[u8]) -> &'k [u8] {
    let Some((last, start)) = end.split_last() else { return key };
    let equal = key.iter().zip(start).take_while(|(own, other)| own == other).count();
    // The end of a prefix lacks the prefix's trailing bytes 0xff, and has the byte before them incremented.
    let length = match key.get(equal) {
        _ if end == [0] => 0,
        Some(byte) if equal == start.len() && byte.checked_add(1) == Some(*last) => equal + 1,
        _ => return &key[..equal],
    };
    &key[..length + key[length..].iter().take_while(|byte| **byte == 0xff).count()]
}
