//! The model's steps that read the log while it is open.

use std::path::Path;
use std::sync::Arc;

use rand::RngExt;
use wal::{EntryReader, Follower, Io, Maintenance, Options, Scrub, SegmentContent, Wal};

use super::Run;

/// Each continues where its last read has ended.
pub(super) struct Readers {
    entries: EntryReader,
    /// The last entry that `entries` has returned.
    read_up_to: u64,
    follower: Follower,
    followed_up_to: u64,
    scrub: Scrub,
}

impl Readers {
    pub(super) fn new(dir: &Path, io: &Arc<dyn Io>, wal: &Wal, options: &Options) -> Readers {
        let before = wal.first_index() - 1;
        Readers {
            entries: wal.entry_reader(dir),
            read_up_to: before,
            follower: Follower::new(dir, Arc::clone(io), before),
            followed_up_to: before,
            scrub: Scrub::new(dir, Arc::clone(io), options.watch.clone()),
        }
    }
}

impl Run {
    pub(super) fn read(&mut self) {
        match self.rng.random_range(0..8) {
            0..3 => self.read_entries(),
            3..5 => self.scrub(),
            5 if self.rng.random_bool(0.5) => self.read_commit_file(),
            5 => self.inspect(),
            _ if self.plan.replaces => self.read_entries(),
            _ => self.follow(),
        }
    }

    fn read_entries(&mut self) {
        let indexes = self.wal.first_index()..self.wal.last_index() + 1;
        if indexes.is_empty() {
            return;
        }
        let mut first = self.readers.read_up_to + 1;
        if !indexes.contains(&first) || self.rng.random_ratio(1, 4) {
            first = self.rng.random_range(indexes.clone());
        }
        let max_bytes = self.rng.random_range(1..30_000);
        let entries = &self.model.entries;
        let term_at = |index: u64| entries[(index - self.start.index - 1) as usize].term;
        let segment = self.wal.segment_of(first);
        let read = self.readers.entries.read(segment, first..indexes.end, max_bytes, &term_at).unwrap();
        assert!(!read.is_empty() && self.entries_after(first - 1).starts_with(&read), "from {first}");
        self.readers.read_up_to = first - 1 + read.len() as u64;
    }

    /// The file is never synced, so only the process that has written it can rely on it.
    fn read_commit_file(&mut self) {
        let open = || self.wal.commit_file(&self.dir).unwrap();
        let mut file = open();
        for committed in [self.start, self.last()] {
            file.write(committed).unwrap();
            assert_eq!(open().read().unwrap(), Some(committed));
        }
        file.remove().unwrap();
        assert_eq!(open().read().unwrap(), None);
    }

    fn scrub(&mut self) {
        let max_bytes = self.rng.random_range(0..100_000);
        let progress = self.readers.scrub.slice(max_bytes).unwrap();
        assert!(progress.bytes > 0 && self.readers.scrub.log_bytes().unwrap() >= self.options.segment_bytes);
    }

    /// Readers in other processes may fail while files are recycled.
    fn await_maintenance(&mut self) {
        if self.options.upkeep == Maintenance::Thread {
            self.wal.await_idle().unwrap();
        }
    }

    fn follow(&mut self) {
        self.await_maintenance();
        let after = self.readers.followed_up_to;
        let max_bytes = if self.rng.random_ratio(1, 8) { 2000 } else { u64::MAX };
        match self.readers.follower.read_new(max_bytes) {
            Ok(Some(read)) => {
                assert!(read == self.entries_after(after), "after {after}");
                self.readers.followed_up_to = self.wal.last_index();
            }
            Ok(None) => assert!(max_bytes < u64::MAX && after < self.wal.last_index()),
            Err(error) => {
                assert!(after + 1 < self.wal.first_index(), "after {after}: {error}");
                self.readers = Readers::new(&self.dir, &self.io, &self.wal, &self.options);
            }
        }
    }

    /// A tool finds what recovery would, which may include a rejected batch.
    fn inspect(&mut self) {
        self.await_maintenance();
        let inspection = wal::inspect(&self.dir, Arc::clone(&self.io)).unwrap();
        let summary = inspection.rest.verdict.unwrap();
        assert_eq!(Wal::read_headers(&self.dir, &self.io).unwrap().0, summary.metadata);
        let read = summary.entries(&self.dir, &self.io, 0).collect::<Result<Vec<_>, _>>().unwrap();
        let skipped = (summary.start.index - self.start.index) as usize;
        let mut models = self.rejected.iter().chain([&self.model]);
        assert!(models.any(|model| {
            model.entries.get(skipped..) == Some(&read[..]) && model.hard_state == summary.hard_state
        }));

        let newest =
            inspection.segments.iter().rfind(|report| !matches!(report.content, SegmentContent::Unused));
        let (report, verdict) = wal::inspect_segment(&newest.unwrap().file, Arc::clone(&self.io)).unwrap();
        assert!(verdict.is_ok() && matches!(report.content, SegmentContent::Frames { .. }), "{verdict:?}");
    }
}
