//! The log's work that encodes frames or waits for the disk. It runs outside raft's lock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use entries::{Entry, Error, HardState, Position, from_wal, to_wal};

use super::Storage;
use super::batches::Batch;
use crate::node::stored::Terms;
use crate::transport::FreeBytes;

/// One job of the log, usually a durable write. See [`Stepper::start_write`](crate::Stepper::start_write).
pub struct LogWrite {
    pub(super) job: Job,
    /// The index of the last entry that it writes.
    pub(crate) last_index: Option<u64>,
}

pub(super) enum Job {
    /// Others may be in flight beside it.
    Write(wal::Write),
    /// It runs beside the writes.
    Read(LogRead),
    /// It needs the whole log.
    Exclusive { wal: Box<wal::Wal>, task: Task, result: Option<Result<(), wal::Error>> },
}

pub(super) enum Task {
    /// A write that may have to wait for a segment.
    Append(Batch),
    /// Writes the commit index, and seals the log.
    Seal(Option<HardState>),
    /// Makes sure that one segment has this much space.
    Reserve(u64),
    AwaitSegment,
    /// Seals the log, releases all entries and continues in a new segment.
    ReleaseAll(Option<HardState>),
    Replace(NewLog),
    /// A step of an erasure. The state has the entries before `stored`.
    Erase {
        stored: u64,
        result: wal::Erasure,
    },
}

/// The contents that replace the whole log.
pub(crate) struct NewLog {
    pub(crate) after: Position,
    pub(crate) entries: Vec<Entry>,
    pub(crate) hard_state: HardState,
}

impl LogWrite {
    /// The index of the last entry that it writes.
    pub fn last_index(&self) -> Option<u64> {
        self.last_index
    }

    /// Does the work, and returns when the disk has finished.
    pub fn run(&mut self) {
        self.encode();
        match &mut self.job {
            Job::Write(write) => write.wait(),
            Job::Read(read) => read.run(),
            Job::Exclusive { wal, task, result } => *result = Some(task.run(wal)),
        }
    }

    /// Copies, compresses and checksums the entries. The write's latency excludes that, and the thread's earlier work.
    fn encode(&mut self) {
        if let Job::Write(write) = &mut self.job {
            write.encode();
        }
    }

    /// Whether `start` is expected to succeed. Unlike that, it is cheap enough for raft's lock.
    pub fn can_start(&self) -> bool {
        matches!(&self.job, Job::Write(write) if write.can_start())
    }

    /// Starts the write if that is possible without waiting. `run` follows on the same thread.
    pub fn start(&mut self) -> bool {
        self.encode();
        match &mut self.job {
            Job::Write(write) => write.start(),
            Job::Read(_) | Job::Exclusive { .. } => false,
        }
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(self.job, Job::Read(_))
    }

    /// Notes the time if a started write has ended, so that other work does not count as its latency. Returns whether it
    /// is still running.
    pub(crate) fn poll(&mut self) -> bool {
        match &mut self.job {
            Job::Write(write) => !write.has_ended(),
            Job::Read(_) | Job::Exclusive { .. } => false,
        }
    }
}

impl Task {
    pub(super) fn run(&mut self, wal: &mut wal::Wal) -> Result<(), wal::Error> {
        match self {
            Task::Append(batch) => wal.append(&batch.to_wal()),
            Task::Seal(hard_state) => seal(wal, *hard_state),
            Task::Reserve(bytes) => wal.reserve(*bytes),
            Task::AwaitSegment => wal.await_segment(),
            Task::ReleaseAll(hard_state) => {
                seal(wal, *hard_state)?;
                wal.release_all()
            }
            Task::Erase { stored, result } => {
                *result = wal.continue_erasure(*stored)?;
                Ok(())
            }
            Task::Replace(NewLog { after, entries, hard_state }) => {
                let entries: Vec<_> = entries.drain(..).map(to_wal).collect();
                wal.reset(*after, &entries, *hard_state)
            }
        }
    }
}

fn seal(wal: &mut wal::Wal, hard_state: Option<HardState>) -> Result<(), wal::Error> {
    wal.append(&wal::Batch { entries: &[], hard_state })?;
    wal.seal()
}

// Jobs that read the log for followers, and measure the free space of its disk. One runs at a time, beside the writes.

pub(crate) enum LogRead {
    Entries(Box<EntriesRead>),
    FreeBytes(FreeBytes, Option<u64>),
}

pub(crate) struct EntriesRead {
    member: u64,
    indexes: Range<u64>,
    result: Result<Vec<Entry>, Error>,
    reader: wal::EntryReader,
    segment: u64,
    max_bytes: u64,
    terms: Terms,
}

/// What a read for the follower `member` has returned.
pub(crate) struct ReadResult {
    pub(crate) member: u64,
    /// The first index that was asked for.
    pub(crate) first: u64,
    pub(crate) entries: Result<Vec<Entry>, Error>,
}

impl EntriesRead {
    fn run(&mut self) -> Result<Vec<Entry>, Error> {
        let term_at = |index| self.terms.at(index);
        let entries = self.reader.read(self.segment, self.indexes.clone(), self.max_bytes, &term_at)?;
        entries.into_iter().map(from_wal).collect()
    }
}

impl LogRead {
    pub(super) fn run(&mut self) {
        match self {
            LogRead::Entries(read) => read.result = read.run(),
            LogRead::FreeBytes(measure, result) => *result = measure(),
        }
    }
}

/// For each follower, a reader that continues where its last read has ended.
pub(crate) struct Readers {
    dir: PathBuf,
    idle: BTreeMap<u64, wal::EntryReader>,
}

impl Readers {
    pub(crate) fn new(dir: PathBuf) -> Readers {
        Readers { dir, idle: BTreeMap::new() }
    }

    /// Keeps the reader for the follower's next read.
    pub(crate) fn put_back(&mut self, read: EntriesRead) -> ReadResult {
        self.idle.insert(read.member, read.reader);
        ReadResult { member: read.member, first: read.indexes.start, entries: read.result }
    }

    pub(crate) fn retain(&mut self, is_needed: impl Fn(u64) -> bool) {
        self.idle.retain(|member, _| is_needed(*member));
    }
}

impl Storage {
    /// A read takes the worker of one write, so that one stays free for raft.
    pub(crate) fn can_read(&self) -> bool {
        self.wal.is_some() && !self.is_reading && self.batches.started < wal::MAX_WRITES_IN_FLIGHT
    }

    pub(crate) fn start_read(
        &mut self,
        readers: &mut Readers,
        member: u64,
        indexes: Range<u64>,
        max_bytes: u64,
        terms: Terms,
    ) -> LogWrite {
        let wal = self.wal();
        let reader = readers.idle.remove(&member).unwrap_or_else(|| {
            let member = format_args!("{member:x}");
            tracing::info!(%member, index = indexes.start, "sending a follower entries from the log on disk");
            wal.entry_reader(&readers.dir)
        });
        let segment = wal.segment_of(indexes.start);
        let read = EntriesRead { member, indexes, result: Ok(Vec::new()), reader, segment, max_bytes, terms };
        self.start(LogRead::Entries(Box::new(read)))
    }

    pub(crate) fn start_measuring(&mut self, measure: &FreeBytes) -> LogWrite {
        self.start(LogRead::FreeBytes(Arc::clone(measure), None))
    }

    fn start(&mut self, read: LogRead) -> LogWrite {
        self.is_reading = true;
        LogWrite { job: Job::Read(read), last_index: None }
    }

    pub(crate) fn is_reading(&self) -> bool {
        self.is_reading
    }

    /// Takes back a job for which `is_read` is true.
    pub(crate) fn end_read(&mut self, job: LogWrite) -> LogRead {
        let Job::Read(read) = job.job else { unreachable!("the job is a read") };
        self.is_reading = false;
        read
    }

    /// The first entry in the log. `None` while a job has the log.
    pub(crate) fn first_index(&self) -> Option<u64> {
        self.wal.as_ref().map(|wal| wal.first_index())
    }

    /// The bytes that the log takes only to keep the entries from `index` on, if the state has those before `stored`.
    pub(crate) fn bytes_kept_for(&self, index: u64, stored: u64) -> u64 {
        self.wal.as_ref().map_or(0, |wal| wal.bytes_between(index..stored))
    }
}

/// Runs the steps of the log's erasure (`wal::Erasure`) as jobs: at its start, after each release, and at each tick.
#[derive(Default)]
pub(super) struct Erasure {
    stage: Stage,
    /// The next step may make progress.
    is_due: bool,
    /// The outcome, until it is taken.
    ended: Option<Result<(), String>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// The log does not know yet.
    Requested,
    Running,
}

impl Storage {
    pub(crate) fn begin_erasure(&mut self) {
        self.erasure = Erasure { stage: Stage::Requested, is_due: true, ended: None };
    }

    pub(crate) fn is_erasing(&self) -> bool {
        self.erasure.stage != Stage::Idle
    }

    /// Whether only a `restart` can release the old segments, although the state has the entries before `stored`.
    pub(crate) fn is_erasure_blocked(&self, stored: u64) -> bool {
        self.wal.as_ref().is_some_and(|wal| wal.is_erasure_blocked(stored))
    }

    /// The outcome of an erasure that has ended since the last call.
    pub(crate) fn take_erased(&mut self) -> Option<Result<(), String>> {
        self.erasure.ended.take()
    }

    pub(super) fn retry_erasure(&mut self) {
        self.erasure.is_due = self.is_erasing();
    }

    /// Asks for the next step, if one is due and the log has no other task.
    pub(crate) fn continue_erasure(&mut self) {
        if !self.erasure.is_due || self.task.is_some() {
            return;
        }
        let Some(wal) = &mut self.wal else { return };
        if self.erasure.stage == Stage::Requested {
            wal.begin_erasure();
        }
        self.erasure.stage = Stage::Running;
        self.erasure.is_due = false;
        self.task = Some(Task::Erase { stored: self.releasable_before, result: wal::Erasure::Pending });
    }

    pub(super) fn complete_erasure_step(&mut self, result: wal::Erasure) {
        self.erasure.ended = match result {
            wal::Erasure::Pending => return,
            wal::Erasure::Done => Some(Ok(())),
            wal::Erasure::Failed(reason) => Some(Err(reason)),
        };
        self.erasure.stage = Stage::Idle;
        self.erasure.is_due = false;
    }
}
