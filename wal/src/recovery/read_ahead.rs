//! Reads and scans segments on another thread, before recovery asks for them.
//!
//! If there is no such thread, or no job for a file, recovery's own thread does the work when it needs the result.

use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::Scope;

use base::threads;
use base::threads::Kind;
use base::thresholds::crossed;

use super::headers::Headers;
use super::next_file::NextFile;
use super::reading::{ReadRequest, ReadSegment};
use super::scan::{Scanned, Successor};
use super::{Keep, Recovery};
use crate::error::Error;
use crate::segment::header::SegmentHeader;
use crate::thresholds::MAX_UNTHREADED_LOG_BYTES;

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

/// Lists the files to read. The newest segment comes first, because it names the others that are needed.
pub(super) fn jobs(headers: &Headers) -> Vec<Job<'_>> {
    let started = &headers.started;
    let newest = headers.newest();
    let last = started.len() - 1;
    let first_needed = started.iter().position(|header| header.id >= newest.oldest).unwrap_or(last);

    let segment_job = |at: usize| {
        let successor = match started.get(at + 1) {
            Some(next) => Successor::Started(next),
            None => headers.successor_of_newest(),
        };
        Job::Segment(&started[at], successor)
    };
    let mut jobs = vec![segment_job(last)];
    if let Some(id) = headers.next_file {
        jobs.push(Job::NextFile(NextFile::read_request(id, newest)));
    }
    jobs.extend((first_needed..last).map(segment_job));
    jobs
}

impl Job<'_> {
    fn file_bytes(&self) -> u64 {
        match self {
            Self::Segment(header, _) => header.file_bytes,
            Self::NextFile(request) => request.file_bytes,
        }
    }

    fn run(&self, recovery: &Recovery<'_>, keep: Keep) -> FinishedJob {
        match self {
            Self::Segment(header, successor) => {
                let scanned = recovery.scan_segment(header, successor, &mut |frame| keep.reduce(frame));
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
        let mut ahead = ReadAhead { recovery, results: None, keep };
        if jobs.iter().map(Job::file_bytes).sum::<u64>() <= MAX_UNTHREADED_LOG_BYTES.get() {
            return ahead;
        }
        crossed!(MAX_UNTHREADED_LOG_BYTES, let keep = Keep::Terms);
        let (sender, receiver) = sync_channel(0);
        let run_jobs = move || {
            for job in jobs {
                if sender.send(job.run(recovery, keep)).is_err() {
                    return;
                }
            }
        };
        if threads::spawn_scoped(Kind::Job, scope, run_jobs).is_ok() {
            ahead.results = Some(receiver);
        }
        ahead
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
        let job = self.results.as_ref()?.iter().find(|job| job.id == id)?;
        Some(job.result)
    }
}
