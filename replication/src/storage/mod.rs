//! The log stage: persists raft's entries and hard state in the write-ahead log, in a crash-safe order.
//!
//! [`Storage`] belongs to the raft core and never waits for the disk, except in `flush` and `replace`. It queues raft's
//! outputs (`batches.rs`) and hands out jobs (`job.rs`). Ordinary writes may be in flight together and complete in any
//! order; an output counts as durable only together with all earlier ones. Every other job borrows the whole log.
//!
//! The stage assumes that the log recovers whole batches, in order. A crash then leaves a prefix of the batches, and each
//! prefix is a valid raft log. An output's votes and acknowledgments are sent only when `durable_output` has reached it,
//! so no peer counts on a batch that is lost.

mod erasure;
pub(crate) mod read_job;

pub(crate) mod batches;
pub(crate) mod job;
pub(crate) mod space;
#[cfg(test)]
mod tests;

use std::mem;
use std::time::Duration;

use entries::Error;

use self::batches::{Batch, Batches};
use self::erasure::Erasure;
use self::job::{Job, LogWrite, NewLog, Task};
use crate::node::ready::Persist;

#[derive(Default)]
pub(crate) struct Storage {
    /// `None` while a job has it.
    wal: Option<Box<wal::Wal>>,
    /// The log's headroom, and whether it was out of space, when a job took it.
    lent_headroom: u64,
    was_out_of_space: bool,
    /// Maximum bytes of entries in one append. Larger batches are split.
    append_bytes: usize,
    batches: Batches,
    /// Runs as soon as no write is in flight.
    task: Option<Task>,
    /// The results of `Reserve` (by size) and of `AwaitSegment` (as size 0), until `forget_reservations`.
    reservations: Vec<(u64, bool)>,
    /// The log takes no further write until one in flight completes.
    is_saturated: bool,
    is_reading: bool,
    /// A write in flight found no space. The next one tries other segments.
    must_retry: bool,
    /// That failed too. The next batch waits for `retry`.
    no_space: Option<wal::Error>,
    has_restarted: bool,
    needs_seal: bool,
    written_since_tick: bool,
    /// Consecutive ticks without a write.
    idle_ticks: u32,
    /// Ticks for which the oldest job has been running.
    stalled_ticks: u64,
    /// The entries before this index may be released.
    releasable_before: u64,
    /// The same, as far as the log has been told. It lags while a job has the log.
    released_before: u64,
    erasure: Erasure,
}

/// After this many idle ticks, ten seconds by default, the log releases its extra spare segments.
const IDLE_TICKS: u32 = 100;

impl Storage {
    pub(crate) fn new(mut wal: wal::Wal, append_bytes: usize) -> Storage {
        // Another member may accept larger requests than this one.
        wal.allow_longer_segments();
        Storage {
            wal: Some(Box::new(wal)),
            append_bytes,
            needs_seal: true,
            written_since_tick: true,
            ..Storage::default()
        }
    }

    fn wal(&mut self) -> &mut wal::Wal {
        self.wal.as_mut().expect("no job has the log")
    }

    pub(crate) fn set_write_depth(&mut self, depth: wal::WriteDepth) {
        self.wal().set_write_depth(depth);
    }

    /// Queues the data of raft's output with this number.
    pub(crate) fn push(&mut self, output: u64, persist: Persist) {
        self.needs_seal |= !persist.can_wait || persist.hard_state.is_some();
        self.batches.push(output, persist, self.append_bytes);
    }

    /// Makes `persist` durable with one write of any size, so that a crash leaves all of it or nothing.
    pub(crate) fn write_atomically(&mut self, persist: Persist) -> Result<(), Error> {
        self.needs_seal = true;
        self.batches.push(0, persist, usize::MAX);
        self.flush()
    }

    /// This output and all earlier ones are durable.
    pub(crate) fn durable_output(&self) -> u64 {
        self.batches.durable_output()
    }

    /// Whether a write that replaces entries is not durable yet.
    pub(crate) fn has_truncation(&self) -> bool {
        self.batches.has_truncation()
    }

    /// Whether `take_job` may return one.
    pub(crate) fn has_job(&self) -> bool {
        let Some(wal) = &self.wal else { return false };
        if self.batches.started == 0 {
            let may_write = self.must_retry || !self.is_blocked();
            return self.task.is_some() || (self.batches.has_queued() && may_write);
        }

        // A task needs the whole log, so no further write starts while it waits.
        if self.task.is_some() || !self.batches.has_queued() || self.is_saturated {
            return false;
        }
        // A read takes the place of one write.
        let max_writes =
            if self.is_reading { wal::MAX_WRITES_IN_FLIGHT - 1 } else { wal::MAX_WRITES_IN_FLIGHT };
        self.batches.started < wal.write_depth().min(max_writes)
    }

    pub(crate) fn take_job(&mut self) -> Result<Option<LogWrite>, Error> {
        if !self.has_job() {
            return Ok(None);
        }
        if let Some(task) = self.task.take() {
            return Ok(Some(self.lend(task, None)));
        }

        // The usual case: the batch fits into the log's prepared space, and its write can be in flight beside others.
        let Some(wal) = &mut self.wal else { return Ok(None) };
        let Some(batch) = self.batches.next() else { return Ok(None) };
        let last_index = batch.last_index();
        let has_segment = space::cost(batch.bytes) <= wal.headroom() && batch.bytes <= self.append_bytes;
        self.written_since_tick = true;
        if has_segment && !self.must_retry {
            match wal.prepare_shared(&batch.entries, batch.to_wal().hard_state) {
                Ok(Some(write)) => {
                    self.batches.start_next();
                    return Ok(Some(LogWrite { job: Job::Write(write), last_index }));
                }
                Ok(None) => {}
                Err(wal::Error::NoSegment { .. }) => self.batches.restart(),
                Err(error) => return Err(error.into()),
            }
        }

        // Otherwise the write may have to wait for a segment or a read. It needs the whole log, so the others must end
        // first.
        if self.batches.started > 0 {
            self.is_saturated = true;
            return Ok(None);
        }
        self.must_retry = false;
        let batch = self.batches.start_copy();
        let last_index = batch.last_index();
        Ok(Some(self.lend(Task::Append(batch), last_index)))
    }

    fn lend(&mut self, task: Task, last_index: Option<u64>) -> LogWrite {
        let written = if let Task::Append(batch) = &task { space::cost(batch.bytes) } else { 0 };
        self.lent_headroom = self.headroom().saturating_sub(written);
        self.was_out_of_space = self.is_out_of_space();
        let wal = self.wal.take().expect("no job has the log");
        LogWrite { job: Job::Exclusive { wal, task, result: None }, last_index }
    }

    /// Takes back a job that has run. An error is fatal.
    pub(crate) fn complete(&mut self, write: LogWrite) -> Result<(), Error> {
        self.is_saturated = false;
        match write.job {
            Job::Write(write) => match self.wal().complete(write) {
                // An earlier write is still in flight, so the oldest job goes on stalling.
                Ok(0) => return Ok(()),
                Ok(count) => self.batches.complete(count),
                Err(wal::Error::NoSegment { .. }) => {
                    self.batches.restart();
                    self.must_retry = true;
                }
                Err(error) => return Err(error.into()),
            },
            Job::Read(_) => unreachable!("`end_read` takes back a read"),
            Job::Exclusive { wal, task, result } => {
                self.wal = Some(wal);
                self.complete_task(task, result.expect("the job has run"))?;
                // A release may have been requested while the job had the log.
                self.release_before(self.releasable_before)?;
            }
        }
        self.stalled_ticks = 0;
        Ok(())
    }

    fn complete_task(&mut self, task: Task, result: Result<(), wal::Error>) -> Result<(), Error> {
        // A lack of space is the only error that the member survives.
        let may_be_too_large = matches!(task, Task::Reserve(_) | Task::Replace(_));
        let no_space = match result {
            Ok(()) => None,
            Err(error @ wal::Error::NoSegment { .. }) => Some(error),
            Err(error @ wal::Error::TooLarge { .. }) if may_be_too_large => Some(error),
            Err(error) => return Err(error.into()),
        };

        let succeeded = no_space.is_none();
        match task {
            Task::Append(_) => {
                if succeeded {
                    self.batches.complete(1)
                } else {
                    self.batches.restart()
                }
                self.no_space = no_space;
            }
            Task::Seal(hard_state) | Task::ReleaseAll(hard_state) if !succeeded => {
                self.batches.is_hard_state_new |= hard_state.is_some();
                self.needs_seal = true;
            }
            Task::Seal(_) => {}
            Task::Reserve(bytes) => self.reservations.push((bytes, succeeded)),
            Task::AwaitSegment => self.reservations.push((0, succeeded)),
            Task::ReleaseAll(_) | Task::Replace(_) => {
                self.has_restarted = succeeded;
                self.needs_seal = true;
            }
            Task::Erase { result, .. } => self.complete_erasure_step(result),
        }
        Ok(())
    }

    /// Runs all jobs on this thread. None may be in flight. Fails if a batch finds no space.
    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        self.retry();
        while let Some(mut write) = self.take_job()? {
            write.run();
            self.complete(write)?;
        }
        self.no_space.take().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Whether a write has found no space, and none has succeeded since.
    pub(crate) fn is_blocked(&self) -> bool {
        self.no_space.is_some()
    }

    /// Lets a blocked write try again.
    pub(crate) fn retry(&mut self) {
        self.must_retry |= self.is_blocked() && self.wal.is_some();
    }

    pub(crate) fn has_jobs_in_flight(&self) -> bool {
        self.wal.is_none() || self.batches.started > 0
    }

    /// Whether everything is durable, and no job waits or runs.
    pub(crate) fn is_idle(&self) -> bool {
        self.wal.is_some() && self.task.is_none() && self.batches.is_empty()
    }

    /// Whether new entries would have to wait for a write in flight.
    pub(crate) fn is_busy(&self) -> bool {
        let is_full = self.wal.as_ref().is_none_or(|wal| self.batches.started >= wal.write_depth());
        !self.is_blocked() && (is_full || self.batches.has_queued())
    }

    /// Whether the started batches are the log's writes in flight. A job that has the whole log writes at most one.
    pub(crate) fn agrees_with_wal(&self) -> bool {
        let started = self.batches.started;
        self.wal.as_ref().map_or(started <= 1, |wal| started == wal.writes_in_flight())
    }

    /// The batch being written, if no other is.
    pub(crate) fn only_write(&self) -> Option<&Batch> {
        self.batches.only_started()
    }

    /// Bytes of the entries that are not durable.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        self.batches.bytes as u64
    }

    /// Log space needed for the batches whose writes have not started.
    pub(crate) fn queued_cost(&self) -> u64 {
        if self.batches.has_queued() { space::cost(self.batches.queued_bytes) } else { 0 }
    }

    pub(crate) fn stalled_ticks(&self) -> u64 {
        self.stalled_ticks
    }

    pub(crate) fn write_latency(&self) -> Option<Duration> {
        self.wal.as_ref().map(|wal| wal.write_latency())
    }

    /// After a tick without writes, persists the commit index and seals the log.
    pub(crate) fn tick(&mut self) {
        if self.has_jobs_in_flight() {
            self.stalled_ticks += 1;
        }
        let is_idle = !mem::take(&mut self.written_since_tick) && self.is_idle();
        self.idle_ticks = if is_idle { self.idle_ticks.saturating_add(1) } else { 0 };
        if self.idle_ticks >= IDLE_TICKS {
            self.release_spares();
        }
        if is_idle {
            self.seal();
        }
        self.retry_erasure();
    }

    /// Whether ticks have any effect before the next write, release or erasure.
    pub(crate) fn needs_tick(&self) -> bool {
        let is_settled =
            self.is_idle() && !self.needs_seal && !self.written_since_tick && self.idle_ticks >= IDLE_TICKS;
        let has_segment =
            || self.wal.as_ref().is_some_and(|wal| wal.next_segment() == wal::NextSegment::Ready);
        !is_settled || self.is_erasing() || self.is_blocked() || !has_segment()
    }

    /// Asks an idle log to persist the commit index and to seal itself. No caller depends on its success.
    pub(crate) fn seal(&mut self) {
        if self.is_idle() && mem::take(&mut self.needs_seal) {
            self.task = Some(Task::Seal(self.batches.take_hard_state()));
        }
    }

    /// Whether the log has all that was pushed, including the commit index.
    pub(crate) fn is_sealed(&self) -> bool {
        self.is_idle() && !self.needs_seal
    }

    pub(crate) fn release_spares(&mut self) {
        if let Some(wal) = &mut self.wal {
            wal.trim_spares();
        }
    }

    pub(crate) fn release_before(&mut self, index: u64) -> Result<(), Error> {
        self.releasable_before = self.releasable_before.max(index);
        if self.releasable_before > self.released_before
            && let Some(wal) = &mut self.wal
        {
            self.released_before = self.releasable_before;
            self.needs_seal = true;
            wal.release_before(self.releasable_before)?;
            self.retry_erasure();
        }
        Ok(())
    }

    /// Asks an idle log to continue in a new segment, with these contents or none. See `take_restarted`.
    pub(crate) fn restart(&mut self, contents: Option<NewLog>) {
        self.task = Some(match contents {
            Some(contents) => Task::Replace(contents),
            None => Task::ReleaseAll(self.batches.take_hard_state()),
        });
    }

    /// Whether a `restart` has succeeded since the last call.
    pub(crate) fn take_restarted(&mut self) -> bool {
        mem::take(&mut self.has_restarted)
    }

    /// Replaces an idle log, on this thread.
    pub(crate) fn replace(&mut self, contents: NewLog) -> Result<(), Error> {
        self.written_since_tick = true;
        self.needs_seal = true;
        self.batches.is_hard_state_new = false;
        Ok(Task::Replace(contents).run(self.wal())?)
    }

    /// Bytes that can certainly be appended after the writes in flight.
    pub(crate) fn headroom(&self) -> u64 {
        self.wal.as_ref().map_or(self.lent_headroom, |wal| wal.headroom())
    }

    pub(crate) fn append_bytes(&self) -> u64 {
        self.append_bytes as u64
    }

    /// Whether preallocating the next segment failed for lack of space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.wal.as_ref().map_or(self.was_out_of_space, |wal| wal.is_out_of_space())
    }

    /// Why preallocation failed, with the path and the OS error.
    pub(crate) fn no_space_reason(&self) -> Option<String> {
        match self.wal.as_ref()?.next_segment() {
            wal::NextSegment::Refused { reason, .. } | wal::NextSegment::Failed { reason, .. } => {
                Some(reason)
            }
            wal::NextSegment::Preparing | wal::NextSegment::Ready => None,
        }
    }

    /// Whether the next segment can be had. `None`: ask again after the next job.
    pub(crate) fn await_space(&mut self) -> Option<bool> {
        self.reserve(0)
    }

    /// Whether one segment can have this much space. `None`: ask again after the next job.
    pub(crate) fn reserve(&mut self, bytes: u64) -> Option<bool> {
        let known = self.reservations.iter().find(|(reserved, _)| *reserved == bytes);
        if known.is_none() && self.task.is_none() && self.wal.is_some() {
            self.task = Some(if bytes == 0 { Task::AwaitSegment } else { Task::Reserve(bytes) });
        }
        known.map(|(_, succeeded)| *succeeded)
    }

    /// Call it after each step. The results are kept while a request that needs several is in progress.
    pub(crate) fn forget_reservations(&mut self) {
        if self.task.is_none() && self.wal.is_some() {
            self.reservations.clear();
        }
    }

    /// Waits on this thread for the next segment of an idle log. Returns false if the disk is full.
    pub(crate) fn wait_for_segment(&mut self) -> Result<bool, Error> {
        match self.wal().await_segment() {
            Ok(()) => Ok(true),
            Err(wal::Error::NoSegment { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// `None` while a job has the log.
    pub(crate) fn stats(&self) -> Option<wal::Stats> {
        self.wal.as_ref().map(|wal| wal.stats())
    }
}
