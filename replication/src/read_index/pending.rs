//! Linearizable reads that wait in the driver. A ReadIndex request serves only reads queued before it.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use entries::RejectReason;

use crate::clock::Due;
use crate::read_index::{ReadCallback, ReadIndexResult};

/// A ReadIndex request in flight.
struct Request {
    round: u64,
    started: Duration,
    /// The number of its reads.
    count: usize,
}

struct Read {
    callback: ReadCallback,
    arrival_tick: u64,
}

impl Read {
    fn end(self, result: Result<u64, RejectReason>) {
        (self.callback)(result);
    }
}

#[derive(Default)]
pub(crate) struct PendingReads {
    /// Reads for the next request.
    queued: Vec<Read>,
    /// The reads of all `requests`, in the same order.
    in_flight: VecDeque<Read>,
    requests: Vec<Request>,
    pacing: Pacing,
    /// Reads whose request has ended with a change of leader.
    interrupted: Vec<Read>,
    last_request: u64,
    /// Reads that wait until the read index beside them is applied.
    confirmed: VecDeque<(u64, Read)>,
    /// The leader has changed since `interrupt_uncommitted` last ran.
    has_new_leader: bool,
}

impl PendingReads {
    pub(crate) fn len(&self) -> usize {
        self.queued.len() + self.in_flight.len() + self.interrupted.len() + self.confirmed.len()
    }

    pub(crate) fn add(&mut self, callbacks: impl IntoIterator<Item = ReadCallback>, tick: u64, limit: usize) {
        for callback in callbacks {
            if self.len() < limit {
                self.queued.push(Read { callback, arrival_tick: tick });
            } else {
                callback(Err(RejectReason::TooMany));
            }
        }
    }

    pub(crate) fn start_request(&mut self, now: Duration) -> u64 {
        self.last_request += 1;
        self.requests.push(Request { round: self.last_request, started: now, count: self.queued.len() });
        self.in_flight.extend(self.queued.drain(..));
        self.last_request
    }

    pub(crate) fn complete(&mut self, result: ReadIndexResult, now: Duration) {
        let Some(at) = self.requests.iter().position(|request| request.round == result.round) else { return };
        let first: usize = self.requests[..at].iter().map(|request| request.count).sum();
        let request = self.requests.remove(at);
        let reads = self.in_flight.drain(first..first + request.count);
        match result.index {
            Ok(index) => {
                self.pacing.on_confirmed(request.started, now);
                self.confirmed.extend(reads.map(|read| (index, read)));
            }
            // A leader may be elected soon.
            Err(RejectReason::NoLeader) => self.queued.extend(reads),
            Err(RejectReason::LeaderChanged) => self.interrupted.extend(reads),
            Err(why) => reject(reads, why),
        }
    }

    pub(crate) fn leadership_changed(&mut self) {
        self.has_new_leader = true;
        self.pacing = Pacing::default();
    }

    /// An index that the last leader had only announced may never be reached.
    pub(crate) fn interrupt_uncommitted(&mut self, commit: u64) {
        if !mem::take(&mut self.has_new_leader) {
            return;
        }
        for (index, read) in mem::take(&mut self.confirmed) {
            if index <= commit {
                self.confirmed.push_back((index, read));
            } else {
                self.interrupted.push(read);
            }
        }
    }

    pub(crate) fn repeat_interrupted(&mut self) {
        self.queued.append(&mut self.interrupted);
    }

    pub(crate) fn reject_interrupted(&mut self) {
        reject(self.interrupted.drain(..), RejectReason::LeaderChanged);
    }

    /// When the next request may start.
    pub(crate) fn due(&self, now: Duration) -> Due {
        self.requests.last().map_or(Due::Now, |last| self.pacing.due(self.requests.len(), last.started, now))
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Completes the reads whose index is now applied and published.
    pub(crate) fn published(&mut self, applied: u64) {
        let _wakes = base::threads::WakeBatch::begin();
        while let Some((_, read)) = self.confirmed.pop_front_if(|(index, _)| *index <= applied) {
            read.end(Ok(applied));
        }
    }

    /// Rejects queued reads that arrived before this tick.
    pub(crate) fn expire(&mut self, before: u64) {
        let late = self.queued.extract_if(.., |read| read.arrival_tick < before);
        reject(late, RejectReason::NoLeader);
    }

    pub(crate) fn reject_all(&mut self, why: RejectReason) {
        self.repeat_interrupted();
        // The requests stay in flight, but their results complete no read.
        for request in &mut self.requests {
            request.count = 0;
        }
        reject(self.queued.drain(..), why);
        reject(self.in_flight.drain(..), why);
        reject(self.confirmed.drain(..).map(|(_, read)| read), why);
    }
}

fn reject(reads: impl Iterator<Item = Read>, why: RejectReason) {
    for read in reads {
        read.end(Err(why));
    }
}

/// Shorter requests run one at a time.
const MIN_OVERLAP_ROUND_TRIP: Duration = Duration::from_millis(1);
/// This many requests start without a delay. Further ones are spread over the round trip.
const BURST_REQUESTS: usize = 4;
const REQUESTS_PER_ROUND_TRIP: u32 = 8;
const MIN_INTERVAL: Duration = Duration::from_micros(250);
/// Reached only while responses are late.
const MAX_REQUESTS_IN_FLIGHT: usize = 16;
/// The shortest round trip is forgotten after this time, because the network or the quorum may have changed.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(60);

/// Decides when a ReadIndex request may start beside others.
///
/// A read cannot join a request that has started, so it takes up to two round trips if it waits for that one to end.
/// Between near members that costs little time, and the larger batches save CPU time. Between distant members the
/// requests overlap. The clock only chooses when a request starts; no result depends on it.
#[derive(Default)]
pub(super) struct Pacing {
    /// The shortest request. Load only adds to a round trip.
    shortest: Option<Sample>,
}

#[derive(Clone, Copy)]
struct Sample {
    round_trip: Duration,
    ended: Duration,
}

impl Pacing {
    pub(super) fn on_confirmed(&mut self, started: Duration, now: Duration) {
        let round_trip = now.saturating_sub(started);
        let is_replaced = |old: Sample| round_trip <= old.round_trip || now >= old.ended + MAX_SAMPLE_AGE;
        if self.shortest.is_none_or(is_replaced) {
            self.shortest = Some(Sample { round_trip, ended: now });
        }
    }

    /// When a request may follow those in flight. With `Never`, one of them must end first.
    pub(super) fn due(&self, in_flight: usize, last_started: Duration, now: Duration) -> Due {
        let round_trip = self.shortest.map_or(Duration::ZERO, |shortest| shortest.round_trip);
        if round_trip < MIN_OVERLAP_ROUND_TRIP || in_flight >= MAX_REQUESTS_IN_FLIGHT {
            return Due::Never;
        }
        let next = last_started + (round_trip / REQUESTS_PER_ROUND_TRIP).max(MIN_INTERVAL);
        if in_flight < BURST_REQUESTS || next <= now { Due::Now } else { Due::At(next) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reads_of_a_request_share_their_wake_ups() {
        use std::sync::Arc;
        use std::sync::atomic::AtomicUsize;
        use std::sync::atomic::Ordering::SeqCst;

        use base::threads::{WakeBatch, WakeRelay};

        struct Wakes(AtomicUsize);

        impl WakeRelay for Wakes {
            fn start(&self) {
                self.0.fetch_add(1, SeqCst);
            }
        }

        let mut reads = PendingReads::default();
        let wakes = Arc::new(Wakes(0.into()));
        let read = |wakes: Arc<Wakes>| -> ReadCallback {
            Box::new(move |_| _ = wakes.0.fetch_add(usize::from(!WakeBatch::defers_to(&wakes)), SeqCst))
        };
        reads.add(std::iter::repeat_n(wakes.clone(), 64).map(read), 0, 64);
        let round = reads.start_request(Duration::ZERO);
        reads.complete(ReadIndexResult { round, index: Ok(1) }, Duration::ZERO);
        reads.published(1);
        assert_eq!(wakes.0.load(SeqCst), 3);
    }

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn requests_between_distant_members_are_spread_and_bounded() {
        let mut pacing = Pacing::default();
        pacing.on_confirmed(ms(0), ms(16));
        let due =
            [(3, 20), (4, 21), (15, 22), (16, 99)].map(|(count, now)| pacing.due(count, ms(20), ms(now)));
        assert_eq!(due, [Due::Now, Due::At(ms(22)), Due::Now, Due::Never]);
    }

    #[test]
    fn requests_between_near_members_overlap_only_after_a_minute_of_slow_ones() {
        let mut pacing = Pacing::default();
        pacing.on_confirmed(ms(0), Duration::from_micros(999));
        for (started, expected) in [(59_000, Due::Never), (60_000, Due::Now)] {
            let now = ms(started + 10);
            pacing.on_confirmed(ms(started), now);
            assert_eq!(pacing.due(1, now, now), expected);
        }
    }
}
