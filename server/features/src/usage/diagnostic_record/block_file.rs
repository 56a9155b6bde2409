//! The index of the record's entries, and the job that saves them.
//!
//! An entry stays in memory until it is written. Only one job at a time writes, and it holds no lock meanwhile,
//! so a hung or full disk delays nobody. Nothing is synced.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base::threads::lock;

use super::format::{BLOCK_BYTES, Header, Kind, decode_block, encode_block};

/// The blocks of each [`Kind`]. Steps last four hours, and minutes two days.
pub(super) const QUOTAS: [usize; 4] = [400, 1800, 2900, 2900];
const MAX_BLOCKS: usize = QUOTAS[0] + QUOTAS[1] + QUOTAS[2] + QUOTAS[3];
const _: () = assert!(MAX_BLOCKS * BLOCK_BYTES < 16 << 20);
/// With less free space, the file does not grow.
pub(super) const MIN_FREE_BYTES: u64 = 64 << 20;
/// The number of this run in memory. Its number in the file is known only once the file is read.
pub(super) const THIS_RUN: i64 = i64::MAX;

/// Returns the free bytes of the file's disk.
pub(super) type FreeSpace = Box<dyn Fn(&File) -> io::Result<u64> + Send + Sync>;

#[derive(Clone)]
pub(super) struct Entry {
    /// 0 for those of earlier runs.
    id: u64,
    pub(super) header: Header,
    block: Option<usize>,
    /// The body, until the block has it.
    unsaved: Option<Arc<[u8]>>,
}

impl Entry {
    pub(super) fn in_memory(header: Header, body: &[u8]) -> Entry {
        Entry { id: 0, header, block: None, unsaved: Some(body.into()) }
    }

    /// `None` if the block is corrupt, or has been reused.
    pub(super) fn body(&self, file: Option<&File>) -> Option<Vec<u8>> {
        if let Some(body) = &self.unsaved {
            return Some(body.to_vec());
        }
        let mut bytes = [0; BLOCK_BYTES];
        file?.read_exact_at(&mut bytes, (self.block? * BLOCK_BYTES) as u64).ok()?;
        let (found, body) = decode_block(&bytes)?;
        (found.kind == self.header.kind && found.start_ms == self.header.start_ms).then(|| body.to_vec())
    }
}

#[derive(Default)]
pub(super) struct Index {
    /// Within each kind, oldest first.
    pub(super) entries: Vec<Entry>,
    pub(super) is_attached: bool,
    pub(super) file: Option<Arc<File>>,
    pub(super) error: String,
    /// 0 while unknown.
    pub(super) free_bytes: u64,
    /// The log's directory, if it is outside the data directory, and the free bytes there.
    pub(super) log_dir: Option<PathBuf>,
    pub(super) log_free_bytes: Option<u64>,
    counts: [usize; 4],
    last_id: u64,
    file_blocks: usize,
    unused_blocks: Vec<usize>,
    /// The number of this run. `None` until the file is read.
    run: Option<i64>,
    pub(super) is_saving: bool,
}

impl Index {
    /// Replaces the entry `id`, or adds one. Returns its id.
    pub(super) fn put(&mut self, id: Option<u64>, header: Header, body: &[u8]) -> u64 {
        if let Some(entry) = id.and_then(|id| self.find(id)) {
            (entry.header, entry.unsaved) = (header, Some(body.into()));
            return entry.id;
        }
        while self.counts[header.kind as usize] >= QUOTAS[header.kind as usize] {
            self.evict(header.kind);
        }
        self.last_id += 1;
        self.counts[header.kind as usize] += 1;
        self.entries.push(Entry { id: self.last_id, ..Entry::in_memory(header, body) });
        self.last_id
    }

    fn find(&mut self, id: u64) -> Option<&mut Entry> {
        self.entries.iter_mut().rfind(|entry| entry.id == id)
    }

    /// The oldest frame. An event that is older than two days of frames. Otherwise the second oldest run or event
    /// of the largest group: a flood then replaces only itself, and keeps its beginning.
    fn least_needed(&self, kind: Kind) -> usize {
        let of_kind = |kind: Kind| {
            let headers = self.entries.iter().map(|entry| &entry.header).enumerate();
            headers.filter(move |(_, header)| header.kind == kind)
        };
        let (oldest, first) = of_kind(kind).next().expect("its quota is used up");
        let has_two_days = self.counts[Kind::Minute as usize] >= QUOTAS[Kind::Minute as usize];
        let is_before =
            |(_, minute): (usize, &Header)| (first.run, first.end_ms) < (minute.run, minute.start_ms);
        let is_expired =
            || has_two_days && kind == Kind::Event && of_kind(Kind::Minute).next().is_some_and(is_before);
        if matches!(kind, Kind::Step | Kind::Minute) || is_expired() {
            return oldest;
        }
        let mut groups = HashMap::<i64, Vec<usize>>::new();
        of_kind(kind).for_each(|(at, header)| groups.entry(header.group).or_default().push(at));
        let largest = groups.values().max_by_key(|own| (own.len(), std::cmp::Reverse(own[0])));
        largest.and_then(|own| own.get(1).copied()).unwrap_or(oldest)
    }

    /// Adds the entries of earlier runs. `blocks` has the header of each valid block.
    fn load(&mut self, blocks: Vec<Option<Header>>) {
        self.file_blocks = blocks.len();
        let mut earlier = Vec::new();
        for (block, header) in blocks.into_iter().enumerate() {
            match header {
                Some(header) => earlier.push(Entry { id: 0, header, block: Some(block), unsaved: None }),
                None => self.unused_blocks.push(block),
            }
        }
        earlier.sort_by_key(|entry| std::cmp::Reverse((entry.header.run, entry.header.start_ms)));
        self.run = Some(earlier.first().map_or(0, |newest| newest.header.run + 1));
        let mut counts = [0; 4];
        earlier.retain(|entry| {
            let kind = entry.header.kind as usize;
            let fits = counts[kind] < QUOTAS[kind];
            counts[kind] += usize::from(fits);
            self.unused_blocks.extend(entry.block.filter(|_| !fits));
            fits
        });
        self.counts = std::array::from_fn(|kind| self.counts[kind] + counts[kind]);
        self.entries.splice(..0, earlier.into_iter().rev());
        // With a full file, the new entries need the blocks of old ones now.
        for kind in Kind::ALL {
            while self.counts[kind as usize] > QUOTAS[kind as usize] {
                self.evict(kind);
            }
        }
    }

    fn evict(&mut self, kind: Kind) {
        let at = self.least_needed(kind);
        self.unused_blocks.extend(self.entries.remove(at).block);
        self.counts[kind as usize] -= 1;
    }

    /// The newest entry that is not saved, and that has a block or can get one.
    fn next_to_save(&mut self) -> Option<(Entry, usize)> {
        let may_grow = self.free_bytes >= MIN_FREE_BYTES && self.file_blocks < MAX_BLOCKS;
        let spare = self.unused_blocks.last().copied().or(may_grow.then_some(self.file_blocks));
        let mut unsaved = self.entries.iter().rev().filter(|entry| entry.unsaved.is_some());
        unsaved.find_map(|entry| entry.block.or(spare).map(|block| (entry.clone(), block)))
    }

    /// The entry may have been replaced or evicted during the write.
    fn mark_saved(&mut self, saved: &Entry, block: usize) {
        if block == self.file_blocks {
            self.file_blocks += 1;
            self.unused_blocks.push(block);
        }
        let Some(entry) = self.find(saved.id) else { return };
        entry.block = Some(block);
        if (&entry.unsaved, entry.header.end_ms) == (&saved.unsaved, saved.header.end_ms) {
            entry.unsaved = None;
        }
        self.unused_blocks.retain(|unused| *unused != block);
    }
}

pub(super) struct BlockFile {
    index: Mutex<Index>,
    changed: Condvar,
    free_space: FreeSpace,
}

impl BlockFile {
    pub(super) fn new(free_space: FreeSpace) -> BlockFile {
        BlockFile { index: Mutex::default(), changed: Condvar::new(), free_space }
    }

    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        lock(&self.index)
    }

    /// Starts the job, unless it runs.
    pub(super) fn save(self: &Arc<Self>) {
        let mut index = self.index();
        let Some(file) = index.file.clone().filter(|_| !index.is_saving) else { return };
        index.is_saving = true;
        drop(index);
        let block_file = Arc::clone(self);
        base::threads::io().run(move || {
            if let Err(error) = block_file.write_all(&file) {
                block_file.finish(block_file.index(), error.to_string());
            }
        });
    }

    /// Waits at most `timeout` for the entries of earlier runs.
    pub(super) fn wait_until_loaded(&self, timeout: Duration) {
        drop(
            self.changed
                .wait_timeout_while(self.index(), timeout, |index| index.is_saving && index.run.is_none()),
        );
    }

    /// Waits at most `timeout` for the job.
    pub(super) fn wait_until_saved(&self, timeout: Duration) -> MutexGuard<'_, Index> {
        let waited = self.changed.wait_timeout_while(self.index(), timeout, |index| index.is_saving);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Waits at most `timeout` for the job, and then releases the file.
    pub(super) fn close(&self, timeout: Duration) {
        let mut index = self.wait_until_saved(timeout);
        let file = index.file.take();
        if !index.is_saving {
            drop(index);
            // Closing the file unlocks it too, unless a fork has copied it.
            let _ = file.map(|file| file.unlock());
        }
    }

    fn write_all(&self, file: &File) -> io::Result<()> {
        if self.index().run.is_none() {
            let headers = read_headers(file)?;
            let is_cut = !file.metadata()?.len().is_multiple_of(BLOCK_BYTES as u64);
            if is_cut || headers.iter().any(Option::is_none) {
                tracing::warn!(
                    name: "corrupt-record",
                    "the record is partly corrupt, so earlier events may be missing or have wrong times"
                );
            }
            self.index().load(headers);
            self.changed.notify_all();
        }
        let free_bytes = (self.free_space)(file)?.max(1);
        let is_deleted = file.metadata()?.nlink() == 0;
        let log_dir = self.index().log_dir.clone();
        let log_disk = log_dir.and_then(|dir| rustix::fs::statvfs(&dir).ok());
        let mut index = self.index();
        index.free_bytes = free_bytes;
        index.log_free_bytes = log_disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize).max(1));
        while let Some((entry, block)) = index.next_to_save() {
            let header = Header { run: index.run.unwrap_or(0), ..entry.header };
            drop(index);
            let bytes = encode_block(&header, entry.unsaved.as_deref().unwrap_or_default());
            file.write_all_at(&bytes, (block * BLOCK_BYTES) as u64)?;
            index = self.index();
            index.mark_saved(&entry, block);
        }
        let is_saved = index.entries.iter().all(|entry| entry.unsaved.is_none());
        let error = match (is_deleted, is_saved) {
            (true, _) => "the file was deleted, and the next start begins a new one",
            (false, true) => "",
            (false, false) => "the disk has less than 64 MiB of free space",
        };
        self.finish(index, error.to_owned());
        Ok(())
    }

    fn finish(&self, mut index: MutexGuard<'_, Index>, error: String) {
        (index.is_saving, index.error) = (false, error);
        self.changed.notify_all();
    }
}

/// A block that cannot be read counts as unused.
fn read_headers(file: &File) -> io::Result<Vec<Option<Header>>> {
    let (len, max_len) = (file.metadata()?.len(), (MAX_BLOCKS * BLOCK_BYTES) as u64);
    if len > max_len {
        file.set_len(max_len)?;
    }
    let mut bytes = [0; BLOCK_BYTES];
    let read = |block: u64| {
        file.read_exact_at(&mut bytes, block * BLOCK_BYTES as u64).ok()?;
        decode_block(&bytes).map(|(header, _)| header)
    };
    Ok((0..len.min(max_len) / BLOCK_BYTES as u64).map(read).collect())
}
