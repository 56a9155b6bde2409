//! Times the apply of proposals for metrics, traces and warnings. No stored state or response depends on it.
//!
//! A proposal starts when the previous one ends, so each costs at most one clock read. Consecutive simple writes share
//! one: each counts with their average time, and if they are slow together, the warning names one of them. The next
//! proposals are then timed one by one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::threads::lock;
use bytes::{Bytes, BytesMut};
use net::front::grpc::{Frame, Status};
use net::spans::Span;
use state::kv::{Operation, Proposal, describe};
use state::lease::Clock;

use super::request_times::{BatchTimes, LogTimes, RESULT_EVENT, SlowRequest, WaiterGroup};
use super::responses::ApplyResponse;
use super::simple_response::SimpleResponse;
use super::{Handles, Waiter};
use crate::kv::Failure;
use crate::kv::request_log::{self, RequestStats};
use crate::metrics::{Metrics, Request};

/// After a slow apply, this many proposals are timed one by one.
const SINGLY_TIMED_PROPOSALS: usize = 1024;

pub(super) struct Stopwatch {
    clock: Clock,
    metrics: Arc<Metrics>,
    /// When the last proposal ended; `None` if other work came after it.
    ended: Option<Instant>,
    log_writes: Arc<LogWrites>,
    log: LogTimes,
    /// The last index that `log` is valid for.
    log_index: u64,
    /// The proposals that are known to follow without a pause.
    announced: usize,
    singly_timed_left: usize,
    group: Option<WriteGroup>,
    batch: BatchTimes,
}

/// The simple writes since the last clock read.
struct WriteGroup {
    started: Instant,
    puts: u32,
    txns: u32,
    /// The one whose caller has waited longest, or else the first.
    oldest: AppliedWrite,
}

/// A simple write that was applied.
struct AppliedWrite {
    entry: Bytes,
    response: SimpleResponse,
    waiter: Option<Waiter>,
}

impl Stopwatch {
    pub(super) fn new(handles: &Handles, log_writes: Arc<LogWrites>) -> Stopwatch {
        Stopwatch {
            clock: Arc::clone(&handles.clock),
            metrics: Arc::clone(&handles.metrics),
            ended: None,
            log_writes,
            log: LogTimes::default(),
            log_index: 0,
            announced: 0,
            singly_timed_left: 0,
            group: None,
            batch: BatchTimes::default(),
        }
    }

    /// This many proposals follow without a pause. Only those may share a clock read.
    pub(super) fn announce(&mut self, proposals: usize) {
        self.end_group();
        self.announced = proposals;
    }

    /// Returns the time of the last clock read before the proposal at `index`. Only a member without peers applies
    /// uncommitted entries.
    #[inline]
    pub(super) fn begin(&mut self, index: u64, has_peers: impl FnOnce() -> bool) -> Instant {
        self.announced = self.announced.saturating_sub(1);
        self.singly_timed_left = self.singly_timed_left.saturating_sub(1);
        if index > self.log_index {
            self.ended = self.end_group();
            let write = self.log_writes.write_of(index);
            self.log_index = write.map_or(index + self.announced as u64, |(last_index, _)| last_index);
            self.log = LogTimes { started: write.map(|(_, started)| started), durable: None };
            if write.is_none() || has_peers() {
                self.log.durable = Some(*self.ended.get_or_insert_with(|| (self.clock)()));
            }
        }
        if self.log.durable.is_none() && self.log_writes.is_durable(index) {
            self.ended = Some(self.end_group().unwrap_or_else(|| (self.clock)()));
            self.log.durable = self.ended;
        }
        match &self.group {
            Some(group) => group.started,
            None => self.ended.take().unwrap_or_else(|| (self.clock)()),
        }
    }

    /// Records a simple write. Its caller gets the response at the end of the batch.
    #[inline]
    pub(super) fn applied_simple(
        &mut self,
        started: Instant,
        entry: &Bytes,
        response: &SimpleResponse,
        waiter: Option<&Waiter>,
    ) {
        let write = || AppliedWrite { entry: entry.clone(), response: *response, waiter: waiter.copied() };
        let group = match &mut self.group {
            Some(group) => {
                let oldest_since = group.oldest.waiter.map(|oldest| oldest.since);
                if waiter.is_some_and(|waiter| oldest_since.is_none_or(|since| waiter.since < since)) {
                    group.oldest = write();
                }
                group
            }
            none @ None => none.insert(WriteGroup { started, puts: 0, txns: 0, oldest: write() }),
        };
        match response.operation() {
            Operation::Put => group.puts += 1,
            _ => group.txns += 1,
        }
        if let Some(waiter) = waiter
            && let Some(span) = self.add_waiter(waiter)
            && let Some(now) = self.end_group()
        {
            self.record_span(span, waiter.since, now);
        } else if self.announced == 0 || self.singly_timed_left > 0 {
            self.end_group();
        }
    }

    /// Times the simple writes since the last clock read. Returns the current time if there were any.
    pub(super) fn end_group(&mut self) -> Option<Instant> {
        let WriteGroup { started, puts, txns, oldest } = self.group.take()?;
        let now = self.end_proposal();
        let took = now.duration_since(started);
        for (kind, count) in [(Request::Put, puts), (Request::Txn, txns)] {
            if count > 0 {
                self.metrics.applying().apply(kind, true, took / (puts + txns), count.into());
            }
        }
        let AppliedWrite { entry, response, waiter } = oldest;
        if took > self.metrics.slow_apply || waiter.is_some_and(|waiter| self.is_slowest(&waiter, now)) {
            let proposal = Proposal::decode(entry).expect("a simple write is a proposal");
            let caller = waiter.and_then(|waiter| waiter.ticket.caller());
            let response = caller.map(|_| response.encode(&mut BytesMut::new()));
            self.report_if_slow(&proposal, &Ok(ApplyResponse::Done(response)), waiter, took, now);
        }
        Some(now)
    }

    /// Records any other proposal. Its caller gets the response at the end of the batch.
    pub(super) fn applied(
        &mut self,
        started: Instant,
        proposal: &Proposal,
        result: &Result<ApplyResponse, Failure>,
        waiter: Option<Waiter>,
    ) {
        let now = self.end_proposal();
        let took = now.duration_since(started);
        let success = is_success(result);
        self.metrics.applying().apply(proposal.operation.kind(), success, took, 1);
        self.report_if_slow(proposal, result, waiter, took, now);
        if !success && let Err(status) = response_of(result) {
            request_log::warn_failed_apply(proposal.operation, &proposal.body, status, took, now);
        }
        if let Some(waiter) = waiter
            && let Some(span) = self.add_waiter(&waiter)
        {
            self.record_span(span, waiter.since, now);
        }
    }

    /// Moves the times of the batch to `times`, which must be empty.
    pub(super) fn end_batch(&mut self, times: &mut BatchTimes) {
        self.announce(0);
        self.ended = None;
        self.batch.log = self.log;
        std::mem::swap(&mut self.batch, times);
    }

    fn end_proposal(&mut self) -> Instant {
        let now = (self.clock)();
        self.ended = Some(now);
        self.batch.applied = Some(now);
        now
    }

    /// Returns its span, if the request is traced.
    #[inline]
    fn add_waiter(&mut self, waiter: &Waiter) -> Option<Span> {
        self.batch.add_waiter(waiter);
        self.metrics.traced.take(waiter.ticket.caller()?)
    }

    fn is_slowest(&self, waiter: &Waiter, now: Instant) -> bool {
        now.duration_since(waiter.since) > self.metrics.slow_request
            && self.batch.slowest.as_ref().is_none_or(|slowest| waiter.since < slowest.group.since)
    }

    /// Warns of a slow apply, and keeps the slowest request of the batch for its own warning.
    fn report_if_slow(
        &mut self,
        proposal: &Proposal,
        result: &Result<ApplyResponse, Failure>,
        waiter: Option<Waiter>,
        took: Duration,
        now: Instant,
    ) {
        if self.metrics.note_apply(took) {
            self.singly_timed_left = SINGLY_TIMED_PROPOSALS;
            let request = describe(proposal.operation, proposal.body.clone());
            request_log::warn_slow_apply(
                &request,
                response_of(result).as_ref().map(Option::as_ref).map_err(|status| *status),
                took,
                self.metrics.slow_apply,
            );
        }
        if let Some(waiter) = waiter.filter(|waiter| self.is_slowest(waiter, now)) {
            let response = response_of(result).ok().flatten();
            let stats =
                RequestStats::of_proposal(proposal.operation, proposal.body.clone(), response.as_ref());
            self.batch.slowest = Some(SlowRequest { group: WaiterGroup::of(&waiter), ended: now, stats });
        }
    }

    /// Adds the phases so far to the span. The remaining time is the rest of the batch, and sending.
    fn record_span(&mut self, span: Span, since: Instant, now: Instant) {
        let started = self.log.started.unwrap_or(since).max(since);
        span.record_phase("queue", since, started);
        match self.log.durable {
            Some(durable) => {
                span.record_phase("sync", started, durable);
                span.record_phase("apply", durable.max(started), now);
                span.event(RESULT_EVENT, now);
            }
            None => {
                span.record_phase("apply", started, now);
                self.batch.unwritten.push((span, now));
            }
        }
    }
}

/// The response, if a local caller waits for one, or the error.
fn response_of(result: &Result<ApplyResponse, Failure>) -> Result<Option<Frame>, &Status> {
    match result {
        Ok(ApplyResponse::Done(frame)) => Ok(frame.clone().map(Frame::with_prefix)),
        Ok(ApplyResponse::TooLarge(status)) | Err(Failure::Rejected(status)) => Err(status),
        Ok(ApplyResponse::AfterCompaction) | Err(Failure::Storage(_)) => Ok(None),
    }
}

/// Whether etcd's metrics count this as a success.
fn is_success<T>(result: &Result<T, Failure>) -> bool {
    match result {
        Ok(_) => true,
        Err(Failure::Rejected(status)) => *status == net::front::grpc::COMPACTED,
        Err(Failure::Storage(_)) => false,
    }
}

/// Entries of older writes get the time of the oldest one kept.
const MAX_KEPT: usize = 64;

/// When the log's recent writes started, for the phases of traces and slow-request warnings.
pub(super) struct LogWrites {
    clock: Clock,
    /// The last index of each write, and its start.
    starts: Mutex<VecDeque<(u64, Instant)>>,
    durable: AtomicU64,
}

impl LogWrites {
    pub(super) fn new(clock: Clock) -> LogWrites {
        LogWrites { clock, starts: Mutex::default(), durable: AtomicU64::new(0) }
    }

    pub(super) fn started(&self, last_index: u64) {
        let (now, mut starts) = ((self.clock)(), lock(&self.starts));
        while starts.pop_back_if(|(replaced, _)| *replaced >= last_index).is_some() {}
        if starts.len() == MAX_KEPT {
            starts.pop_front();
        }
        starts.push_back((last_index, now));
    }

    pub(super) fn finished(&self, index: u64) {
        self.durable.store(index, Ordering::Relaxed);
    }

    pub(super) fn is_durable(&self, index: u64) -> bool {
        index <= self.durable.load(Ordering::Relaxed)
    }

    /// The last index and the start of the write that has this entry. Forgets earlier writes.
    pub(super) fn write_of(&self, index: u64) -> Option<(u64, Instant)> {
        let mut starts = lock(&self.starts);
        while starts.pop_front_if(|(last_index, _)| *last_index < index).is_some() {}
        starts.front().copied()
    }
}
