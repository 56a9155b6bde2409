//! Jobs that read the log for followers, and measure the free space of its disk. One runs at a time, beside the writes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use entries::{Entry, Error, from_wal};

use super::Storage;
use super::job::{Job, LogWrite};
use crate::node::stored::Terms;
use crate::transport::FreeBytes;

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
