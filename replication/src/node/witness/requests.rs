//! The requests to the witness: at most one counts at a time, and failures are retried with a backoff. Times are in
//! ticks.

use crate::witness::{Operation, Request};

/// Election timeouts between two reads of the record. This is also the longest backoff.
const READ_ELECTIONS: u64 = 5;
/// Election timeouts after which a request without a response has failed.
const RESPONSE_ELECTIONS: u64 = 3;

pub(super) struct Requests {
    election_ticks: u64,
    last_id: u64,
    /// Lower IDs went to an earlier witness.
    first_id: u64,
    /// The operation of the last request and its time, until it ends.
    pending: Option<(Operation, u64)>,
    /// Requests that have failed in a row.
    failures: u32,
    /// After a failure, `GoAlone` is not repeated before this time.
    next_go_alone: u64,
    next_read: u64,
}

impl Requests {
    pub(super) fn new(election_ticks: u64) -> Requests {
        Requests {
            election_ticks,
            last_id: 0,
            first_id: 1,
            pending: None,
            failures: 0,
            next_go_alone: 0,
            next_read: 0,
        }
    }

    pub(super) fn on_new_witness(&mut self) {
        let last_id = self.last_id;
        *self = Requests { last_id, first_id: last_id + 1, ..Requests::new(self.election_ticks) };
    }

    /// No response to an earlier request counts any more.
    pub(super) fn on_leadership_change(&mut self) {
        (self.pending, self.next_go_alone) = (None, 0);
    }

    pub(super) fn read_at(&mut self, time: u64) {
        self.next_read = time;
    }

    pub(super) fn pending(&self) -> Option<Operation> {
        self.pending.map(|(operation, _)| operation)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn may_go_alone(&self, now: u64) -> bool {
        now >= self.next_go_alone && !matches!(self.pending(), Some(Operation::GoAlone { .. }))
    }

    /// After a failure, it takes the place of the next read.
    pub(super) fn may_return(&self, now: u64) -> bool {
        self.pending.is_none() && (!self.has_failed() || now >= self.next_read)
    }

    pub(super) fn is_read_due(&self, now: u64) -> bool {
        self.pending.is_none() && now >= self.next_read
    }

    pub(super) fn is_for_current_witness(&self, id: u64) -> bool {
        (self.first_id..=self.last_id).contains(&id)
    }

    pub(super) fn start(&mut self, now: u64, witness: u64, operation: Operation) -> Request {
        self.last_id += 1;
        self.pending = Some((operation, now));
        self.next_read = now + READ_ELECTIONS * self.election_ticks;
        Request { id: self.last_id, witness, operation }
    }

    /// Rule latest-request-only: returns the operation if `id` is that of the pending request.
    pub(super) fn finish(&mut self, now: u64, id: u64, has_failed: bool) -> Option<Operation> {
        let (operation, _) = self.pending.take_if(|_| id == self.last_id)?;
        self.failures = if has_failed { self.failures.saturating_add(1) } else { 0 };
        if has_failed {
            let backoff = 2u64.saturating_pow(self.failures - 1);
            self.next_read = now + backoff.min(READ_ELECTIONS * self.election_ticks);
            if matches!(operation, Operation::GoAlone { .. }) {
                self.next_go_alone = now + backoff.min(self.election_ticks / 2);
            }
        }
        Some(operation)
    }

    pub(super) fn tick(&mut self, now: u64) {
        if self.pending.is_some_and(|(_, since)| now - since >= RESPONSE_ELECTIONS * self.election_ticks) {
            self.finish(now, self.last_id, true);
        }
    }
}
