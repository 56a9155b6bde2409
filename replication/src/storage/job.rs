//! The log's work that encodes frames or waits for the disk. It runs outside raft's lock.

use entries::{Entry, HardState, Position, to_wal};

use super::batches::Batch;
use super::read_job::LogRead;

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
