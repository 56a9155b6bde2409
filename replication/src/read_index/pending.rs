//! Linearizable reads that wait in the driver. A ReadIndex request serves only reads queued before it.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use entries::RejectReason;

use crate::due::Due;
use crate::read_index::ReadIndexResult;
use crate::read_index::gate::ReadCallback;
use crate::read_index::pacing::Pacing;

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

    /// Whether reads wait for entries to be applied.
    pub(crate) fn awaits_apply(&self) -> bool {
        !self.confirmed.is_empty()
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
}
