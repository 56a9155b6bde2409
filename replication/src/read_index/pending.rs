//! Linearizable reads that wait in the driver. One ReadIndex request at a time serves all reads queued before it.

use std::collections::VecDeque;
use std::mem;

use crate::read_index::ReadIndexResult;
use crate::read_index::gate::ReadCallback;
use crate::state_machine::RejectReason;

#[derive(Default)]
pub(crate) struct PendingReads {
    /// Reads for the next request, each with its arrival tick.
    queued: Vec<(ReadCallback, u64)>,
    in_flight: Vec<(ReadCallback, u64)>,
    /// Reads whose request has ended with a change of leader.
    interrupted: Vec<(ReadCallback, u64)>,
    is_in_flight: bool,
    last_request: u64,
    /// Reads that wait for their read index to be applied.
    confirmed: VecDeque<(u64, (ReadCallback, u64))>,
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
                self.queued.push((callback, tick));
            } else {
                callback(Err(RejectReason::TooMany));
            }
        }
    }

    pub(crate) fn start_request(&mut self) -> u64 {
        mem::swap(&mut self.queued, &mut self.in_flight);
        self.is_in_flight = true;
        self.last_request += 1;
        self.last_request
    }

    pub(crate) fn complete(&mut self, result: ReadIndexResult) {
        if !self.is_in_flight || result.round != self.last_request {
            return;
        }
        self.is_in_flight = false;
        match result.index {
            Ok(index) => self.confirmed.extend(self.in_flight.drain(..).map(|read| (index, read))),
            // A leader may be elected soon.
            Err(RejectReason::NoLeader) => self.queued.append(&mut self.in_flight),
            Err(RejectReason::LeaderChanged) => self.interrupted.append(&mut self.in_flight),
            Err(why) => self.in_flight.drain(..).for_each(|(callback, _)| callback(Err(why))),
        }
    }

    pub(crate) fn leadership_changed(&mut self) {
        self.has_new_leader = true;
    }

    /// An index that the last leader had only announced may never be reached.
    pub(crate) fn interrupt_uncommitted(&mut self, commit: u64) {
        if mem::take(&mut self.has_new_leader) {
            for (index, read) in mem::take(&mut self.confirmed) {
                match index <= commit {
                    true => self.confirmed.push_back((index, read)),
                    false => self.interrupted.push(read),
                }
            }
        }
    }

    pub(crate) fn repeat_interrupted(&mut self) {
        self.queued.append(&mut self.interrupted);
    }

    pub(crate) fn reject_interrupted(&mut self) {
        self.interrupted.drain(..).for_each(|(callback, _)| callback(Err(RejectReason::LeaderChanged)));
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        self.is_in_flight
    }

    /// Whether reads wait for entries to be applied.
    pub(crate) fn awaits_apply(&self) -> bool {
        !self.confirmed.is_empty()
    }

    /// Whether reads are queued and no request is in flight.
    pub(crate) fn needs_request(&self) -> bool {
        !self.is_in_flight && !self.queued.is_empty()
    }

    /// Completes the reads whose index is now applied and published.
    pub(crate) fn published(&mut self, applied: u64) {
        while let Some((_, (callback, _))) = self.confirmed.pop_front_if(|(index, _)| *index <= applied) {
            callback(Ok(applied));
        }
    }

    /// Rejects queued reads that arrived before this tick.
    pub(crate) fn expire(&mut self, before: u64) {
        let late = self.queued.extract_if(.., |(_, tick)| *tick < before);
        late.for_each(|(callback, _)| callback(Err(RejectReason::NoLeader)));
    }

    pub(crate) fn reject_all(&mut self, why: RejectReason) {
        self.repeat_interrupted();
        let waiting = self.queued.drain(..).chain(self.in_flight.drain(..)).map(|(callback, _)| callback);
        waiting.chain(self.confirmed.drain(..).map(|(_, (read, _))| read)).for_each(|read| read(Err(why)));
    }
}
