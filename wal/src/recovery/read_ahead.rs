//! Reads and verifies segments on another thread during recovery, and streams valid batches before recovery is
//! complete.
//!
//! Each streamed frame is valid, continues the chain, and is not torn: the scan passed on a later one. Recovery may
//! still fail on corruption elsewhere. So the consumer may only change memory, and must expose nothing before
//! [`crate::Wal::open_streaming`] returns.

use std::collections::BTreeMap;
use std::mem;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use std::thread::Scope;

use mutants::fault;
use threads::Kind;

use crate::batch::{Entry, HardState, Position};
use crate::error::Error;
use crate::recovery::reading::{ReadRequest, ReadSegment, SINGLE_THREAD_BYTES, read};
use crate::recovery::{Keep, Recovery};
use crate::scan::{Frame, Scanned, Successor};
use crate::segment::header::SegmentHeader;

/// One append, as [`crate::Wal::open_streaming`] delivers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredBatch {
    /// The position before the first entry. These entries replace any earlier ones after it.
    pub before: Position,
    /// Consecutive; may be empty.
    pub entries: Vec<Entry>,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
}

pub(crate) struct BatchConsumer<'a> {
    /// Entries up to this index need not be delivered.
    pub(crate) after: u64,
    pub(crate) on_batch: &'a mut dyn FnMut(RecoveredBatch),
}

pub(crate) enum Job<'a> {
    Segment(&'a SegmentHeader, Successor<'a>),
    Blank(ReadRequest),
}

enum JobResult {
    Segment(Result<Scanned, Error>),
    Blank(Result<ReadSegment, Error>),
}

/// A batch and its position in the chain of frames.
struct ChainedBatch {
    batch: RecoveredBatch,
    sequence: u64,
    previous: u32,
    checksum: u32,
}

impl ChainedBatch {
    fn of(frame: &Frame) -> Self {
        let batch = RecoveredBatch {
            before: frame.header.before,
            entries: frame.entries.clone(),
            hard_state: frame.hard_state,
        };
        Self {
            batch,
            sequence: frame.header.sequence,
            previous: frame.header.previous,
            checksum: frame.checksum,
        }
    }
}

impl Job<'_> {
    fn id(&self) -> u64 {
        match self {
            Self::Segment(header, _) => header.id,
            Self::Blank(request) => request.id,
        }
    }

    fn file_bytes(&self) -> u64 {
        match self {
            Self::Segment(header, _) => header.file_bytes,
            Self::Blank(request) => request.file_bytes,
        }
    }

    fn run(&self, recovery: &Recovery<'_>, on_frame: &mut dyn FnMut(&mut Frame)) -> JobResult {
        match self {
            Self::Segment(header, successor) => {
                JobResult::Segment(recovery.segment(header, successor, on_frame))
            }
            Self::Blank(request) => JobResult::Blank(read(recovery, *request)),
        }
    }
}

/// The results of jobs, fetched on demand.
pub(crate) struct ReadAhead<'a> {
    recovery: &'a Recovery<'a>,
    /// Results in job order. The reader thread runs at most one job ahead.
    results: Option<Receiver<(u64, JobResult)>>,
    finished: BTreeMap<u64, JobResult>,
    keep: Keep,
}

impl<'a> ReadAhead<'a> {
    /// Starts the jobs, in order. Dropping the result stops them.
    pub(crate) fn start<'scope>(
        recovery: &'scope Recovery<'scope>,
        jobs: &'scope [Job<'scope>],
        scope: &'scope Scope<'scope, '_>,
        keep: Keep,
    ) -> ReadAhead<'scope> {
        let mut ahead = ReadAhead { recovery, results: None, finished: BTreeMap::new(), keep };
        if !are_small(jobs) {
            let (sender, receiver) = sync_channel(0);
            let work = move || {
                for job in jobs {
                    if sender.send((job.id(), job.run(recovery, &mut |frame| keep.reduce(frame)))).is_err() {
                        return;
                    }
                }
            };
            let started = threads::spawn_scoped(Kind::Job, scope, work);
            ahead.results = started.is_ok().then_some(receiver);
        }
        ahead
    }

    /// Runs all jobs in order, and meanwhile delivers the valid frames on this thread. There is no backpressure: the
    /// opened log keeps the queued entries anyway.
    pub(crate) fn stream<'scope>(
        recovery: &'scope Recovery<'scope>,
        jobs: &'scope [Job<'scope>],
        scope: &'scope Scope<'scope, '_>,
        on_batch: &mut dyn FnMut(RecoveredBatch),
    ) -> ReadAhead<'scope> {
        let mut ahead = ReadAhead { recovery, results: None, finished: BTreeMap::new(), keep: Keep::Entries };
        let mut emitter = BatchEmitter { held_back: None, has_gap: false, on_batch };
        let (sender, receiver) = channel();
        let work = move || {
            for job in jobs {
                let mut links = BatchGroup::default();
                let done = job.run(recovery, &mut |frame| {
                    if let Some(full) = links.add(ChainedBatch::of(frame)) {
                        // Fails only if the receiver has panicked.
                        let _ = sender.send((full, None));
                    }
                });
                let _ = sender.send((links.links, Some((job.id(), done))));
            }
        };
        let started = match are_small(jobs) {
            // Drops the sender too, so that the loop over the receiver ends.
            true => {
                drop(work);
                false
            }
            false => threads::spawn_scoped(Kind::Job, scope, work).is_ok(),
        };
        if !started {
            for job in jobs {
                let done = job.run(recovery, &mut |frame| emitter.next(ChainedBatch::of(frame)));
                ahead.finished.insert(job.id(), done);
            }
        }
        for (links, done) in receiver {
            links.into_iter().for_each(|link| emitter.next(link));
            ahead.finished.extend(done);
        }
        ahead
    }

    /// Scans a segment that has a header.
    pub(crate) fn segment(
        &mut self,
        header: &SegmentHeader,
        successor: &Successor<'_>,
    ) -> Result<Scanned, Error> {
        match self.take(header.id) {
            Some(JobResult::Segment(scanned)) => scanned,
            _ => self.recovery.segment(header, successor, &mut |frame| self.keep.reduce(frame)),
        }
    }

    pub(crate) fn blank(&mut self, request: ReadRequest) -> Result<ReadSegment, Error> {
        match self.take(request.id) {
            Some(JobResult::Blank(read)) => read,
            _ => read(self.recovery, request),
        }
    }

    /// Discards the results of earlier jobs.
    fn take(&mut self, id: u64) -> Option<JobResult> {
        let passed = |(found, done)| (found == id).then_some(done);
        self.finished.remove(&id).or_else(|| self.results.iter().flatten().find_map(passed))
    }
}

fn are_small(jobs: &[Job<'_>]) -> bool {
    jobs.iter().map(Job::file_bytes).sum::<u64>() <= SINGLE_THREAD_BYTES
}

/// Batches that are sent together, to avoid a wakeup for every frame.
#[derive(Default)]
struct BatchGroup {
    links: Vec<ChainedBatch>,
    bytes: usize,
}

const GROUP_BYTES: usize = 64 << 10;

impl BatchGroup {
    /// Returns the collected batches once they reach [`GROUP_BYTES`].
    fn add(&mut self, link: ChainedBatch) -> Option<Vec<ChainedBatch>> {
        self.bytes +=
            link.batch.entries.iter().map(|entry| entry.data.len() + size_of::<Entry>()).sum::<usize>();
        self.links.push(link);
        (self.bytes >= GROUP_BYTES).then(|| mem::take(self).links)
    }
}

/// Delivers each frame of a chain when the next one arrives, because the last frame may turn out to be torn.
struct BatchEmitter<'a> {
    held_back: Option<ChainedBatch>,
    /// The chain has a gap; recovery will report the reason.
    has_gap: bool,
    on_batch: &'a mut dyn FnMut(RecoveredBatch),
}

impl BatchEmitter<'_> {
    fn next(&mut self, link: ChainedBatch) {
        if let Some(held_back) = &self.held_back {
            if link.sequence <= held_back.sequence {
                // The segment is being read a second time.
                return;
            }
            self.has_gap |= link.sequence != held_back.sequence + 1 || link.previous != held_back.checksum;
        }
        if self.has_gap {
            return;
        }
        fault!(WalFault::StreamsLastFrame, return (self.on_batch)(self.held_back.insert(link).batch.clone()));
        if let Some(confirmed) = self.held_back.replace(link) {
            (self.on_batch)(confirmed.batch);
        }
    }
}
