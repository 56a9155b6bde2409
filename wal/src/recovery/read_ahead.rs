//! Reads and scans segments on another thread, before recovery asks for them.
//!
//! If there is no such thread, or no job for a file, recovery's own thread does the work when it needs the result.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::thread::Scope;

use base::threads;
use base::threads::Kind;

use super::headers::{Headers, NextFile};
use super::reading::{ReadRequest, ReadSegment, SINGLE_THREAD_BYTES};
use super::scan::{Frame, Scanned, Successor};
use super::streaming::{BatchEmitter, BatchGroup, ChainedBatch, RecoveredBatch};
use super::{Keep, Recovery};
use crate::error::Error;
use crate::segment::header::SegmentHeader;

pub(super) enum Job<'a> {
    Segment(&'a SegmentHeader, Successor<'a>),
    NextFile(ReadRequest),
}

enum JobResult {
    Segment(Result<Scanned, Error>),
    NextFile(Result<ReadSegment, Error>),
}

struct FinishedJob {
    /// The id of its file.
    id: u64,
    result: JobResult,
}

/// A message of the thread that streams.
struct Progress {
    batches: Vec<ChainedBatch>,
    /// Set if these are the last batches of a job.
    finished: Option<FinishedJob>,
}

/// Lists the files to read, most urgent first. Without `after`, that is the newest segment, which names the others that
/// are needed. With `after`, it is the segments that contain later entries, so that streaming starts at once. These
/// cannot have been released, because the caller still needs them.
pub(super) fn jobs(headers: &Headers, after: Option<u64>) -> Vec<Job<'_>> {
    let started = &headers.started;
    let newest = headers.newest();
    let last = started.len() - 1;
    let first_needed = started.iter().position(|header| header.id >= newest.oldest).unwrap_or(last);
    let first_urgent = after.map_or(last, |after| first_to_stream(started, after));

    let segment_job = |at: usize| {
        let successor = match started.get(at + 1) {
            Some(next) => Successor::Started(next),
            None => headers.successor_of_newest(),
        };
        Job::Segment(&started[at], successor)
    };
    let mut jobs = Vec::from_iter((first_urgent..=last).map(segment_job));
    if let Some(id) = headers.next_file {
        jobs.push(Job::NextFile(NextFile::read_request(id, newest)));
    }
    jobs.extend((first_needed..first_urgent).map(segment_job));
    jobs
}

/// The place in `started` of the segment with the first entry after `after`, but of none before a missing segment.
fn first_to_stream(started: &[SegmentHeader], after: u64) -> usize {
    let with_entry = started.iter().rposition(|header| header.start.index <= after).unwrap_or(0);
    match started.windows(2).rposition(|pair| pair[0].id + 1 != pair[1].id) {
        Some(before_gap) => with_entry.max(before_gap + 1),
        None => with_entry,
    }
}

impl Job<'_> {
    fn file_bytes(&self) -> u64 {
        match self {
            Self::Segment(header, _) => header.file_bytes,
            Self::NextFile(request) => request.file_bytes,
        }
    }

    fn run(&self, recovery: &Recovery<'_>, on_frame: &mut dyn FnMut(&mut Frame)) -> FinishedJob {
        match self {
            Self::Segment(header, successor) => {
                let scanned = recovery.scan_segment(header, successor, on_frame);
                FinishedJob { id: header.id, result: JobResult::Segment(scanned) }
            }
            Self::NextFile(request) => {
                let read = recovery.read(*request);
                FinishedJob { id: request.id, result: JobResult::NextFile(read) }
            }
        }
    }
}

/// The results of jobs, fetched on demand.
pub(super) struct ReadAhead<'a> {
    recovery: &'a Recovery<'a>,
    /// Results in job order. The reader thread runs at most one job ahead.
    results: Option<Receiver<FinishedJob>>,
    /// The results of all jobs, after streaming.
    finished: BTreeMap<u64, JobResult>,
    keep: Keep,
}

impl<'scope> ReadAhead<'scope> {
    /// Starts the jobs, in order. Dropping the result stops them.
    pub(super) fn start(
        recovery: &'scope Recovery<'scope>,
        jobs: &'scope [Job<'scope>],
        scope: &'scope Scope<'scope, '_>,
        keep: Keep,
    ) -> Self {
        let mut ahead = ReadAhead { recovery, results: None, finished: BTreeMap::new(), keep };
        if are_small(jobs) {
            return ahead;
        }
        let (sender, receiver) = sync_channel(0);
        let run_jobs = move || {
            for job in jobs {
                let finished = job.run(recovery, &mut |frame| keep.reduce(frame));
                if sender.send(finished).is_err() {
                    return;
                }
            }
        };
        if threads::spawn_scoped(Kind::Job, scope, run_jobs).is_ok() {
            ahead.results = Some(receiver);
        }
        ahead
    }

    /// Runs all jobs in order, and meanwhile delivers the valid frames on this thread. There is no backpressure: the
    /// opened log keeps the queued entries anyway.
    pub(super) fn stream(
        recovery: &'scope Recovery<'scope>,
        jobs: &'scope [Job<'scope>],
        scope: &'scope Scope<'scope, '_>,
        on_batch: &mut dyn FnMut(RecoveredBatch),
    ) -> Self {
        let mut emitter = BatchEmitter::new(on_batch);
        let mut finished = BTreeMap::new();
        let (sender, receiver) = channel();
        let run_jobs = move || run_and_send(recovery, jobs, &sender);
        let has_thread = !are_small(jobs) && threads::spawn_scoped(Kind::Job, scope, run_jobs).is_ok();
        if has_thread {
            for progress in receiver {
                for batch in progress.batches {
                    emitter.push(batch);
                }
                if let Some(job) = progress.finished {
                    finished.insert(job.id, job.result);
                }
            }
        } else {
            for job in jobs {
                let job = job.run(recovery, &mut |frame| emitter.push(ChainedBatch::of(frame)));
                finished.insert(job.id, job.result);
            }
        }
        ReadAhead { recovery, results: None, finished, keep: Keep::Entries }
    }

    /// Scans a segment that has a header.
    pub(super) fn segment(
        &mut self,
        header: &SegmentHeader,
        successor: &Successor<'_>,
    ) -> Result<Scanned, Error> {
        match self.take(header.id) {
            Some(JobResult::Segment(scanned)) => scanned,
            _ => self.recovery.scan_segment(header, successor, &mut |frame| self.keep.reduce(frame)),
        }
    }

    /// Reads the preallocated file.
    pub(super) fn next_file(&mut self, request: ReadRequest) -> Result<ReadSegment, Error> {
        match self.take(request.id) {
            Some(JobResult::NextFile(read)) => read,
            _ => self.recovery.read(request),
        }
    }

    /// Waits for the job of file `id`, and discards the thread's results of earlier jobs.
    fn take(&mut self, id: u64) -> Option<JobResult> {
        let Some(results) = &self.results else { return self.finished.remove(&id) };
        let job = results.iter().find(|job| job.id == id)?;
        Some(job.result)
    }
}

/// The work of the thread that streams. Sending fails only if the receiver has panicked.
fn run_and_send(recovery: &Recovery<'_>, jobs: &[Job<'_>], sender: &Sender<Progress>) {
    for job in jobs {
        let mut group = BatchGroup::default();
        let finished = job.run(recovery, &mut |frame| {
            group.add(ChainedBatch::of(frame));
            if group.is_full() {
                let _ = sender.send(Progress { batches: group.take(), finished: None });
            }
        });
        let _ = sender.send(Progress { batches: group.take(), finished: Some(finished) });
    }
}

fn are_small(jobs: &[Job<'_>]) -> bool {
    jobs.iter().map(Job::file_bytes).sum::<u64>() <= SINGLE_THREAD_BYTES
}
