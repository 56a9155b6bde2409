//! The locks by which readers in other processes tell the writer which checkpoints they read.
//!
//! A reader takes two shared locks on the database file. They protect no bytes: their positions are the message. The
//! writer only asks for them, so it never waits for a reader, and the kernel removes those of a reader that has ended.
//!
//! | lock | start | length |
//! |---|---|---|
//! | the *pin* | generation x 2^31 | the number of pages of that checkpoint |
//! | the process, for reports | 2^62 + generation x 2^22 + process id | 1 |
//!
//! Generations count modulo 2^31 here, and are only compared for equality.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::file::OsFile;
use crate::limits::{MAX_PAGES, PAGE_BYTES};
use crate::mmap::{
    ForkDetector, HAS_RANGE_LOCKS, find_range_lock, find_range_locks, lock_range, unlock_ranges,
};

const GENERATIONS: u64 = 1 << 31;
/// Linux gives no process a higher id.
const PROCESS_IDS: u64 = 1 << 22;
const PINS: Range<u64> = 0..GENERATIONS * MAX_PAGES;
const PROCESSES: Range<u64> = PINS.end..PINS.end + GENERATIONS * PROCESS_IDS;

const _: () = assert!(PROCESSES.end <= i64::MAX as u64);

/// A generation, as the locks name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PinId(u64);

impl PinId {
    pub(crate) fn of(generation: u64) -> PinId {
        PinId(generation % GENERATIONS)
    }

    fn range(self, pages: u64) -> Range<u64> {
        let start = self.0 * MAX_PAGES;
        start..start + pages.clamp(1, MAX_PAGES)
    }
}

/// A reader's locks on one checkpoint, until this value is dropped.
pub(crate) struct Pin {
    file: Arc<OsFile>,
    fork: ForkDetector,
}

impl Pin {
    /// Pins a checkpoint that has `pages` pages. `file` must have no other locks.
    pub(crate) fn lock(file: Arc<OsFile>, id: PinId, pages: u64) -> io::Result<Pin> {
        let pin = Pin { file, fork: ForkDetector::default() };
        let file = pin.file.descriptor();
        lock_range(file, id.range(pages))?;
        let process = u64::from(std::process::id()) % PROCESS_IDS;
        let start = PROCESSES.start + id.0 * PROCESS_IDS + process;
        lock_range(file, start..start + 1)?;
        Ok(pin)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        // The child of a `fork` shares the locks with its parent, which may still read the pages.
        if !self.fork.is_child() {
            // If this fails, closing the last copy of the descriptor unlocks the file.
            let _ = unlock_ranges(self.file.descriptor());
        }
    }
}

/// The writer's access to the locks of its readers. Any thread may use it.
#[derive(Debug)]
pub struct ReaderLocks {
    file: OsFile,
    /// The number of pages that wait for the end of each pin.
    held_pages: Mutex<BTreeMap<PinId, u64>>,
}

impl ReaderLocks {
    /// Whether this system has the locks.
    pub const IS_SUPPORTED: bool = HAS_RANGE_LOCKS;

    /// `file` is the database, opened for reading.
    pub fn new(file: OsFile) -> ReaderLocks {
        ReaderLocks { file, held_pages: Mutex::default() }
    }

    /// The id of each process that reads the file, with the bytes that wait for its checkpoints. A page that several
    /// pinned checkpoints contain counts for the oldest.
    pub fn held_bytes_by_process(&self) -> io::Result<BTreeMap<u32, u64>> {
        let locks = find_range_locks(self.file.descriptor(), PROCESSES)?;
        let held_pages = self.held_pages();
        let mut by_process = BTreeMap::new();
        for lock in locks {
            let number = lock.start - PROCESSES.start;
            let pages = held_pages.get(&PinId(number / PROCESS_IDS)).copied().unwrap_or(0);
            *by_process.entry((number % PROCESS_IDS) as u32).or_default() += pages * PAGE_BYTES as u64;
        }
        Ok(by_process)
    }

    /// Also true after an error, because holding pages is always safe.
    pub(crate) fn is_pinned(&self, pin: PinId) -> bool {
        !matches!(find_range_lock(self.file.descriptor(), pin.range(1)), Ok(None))
    }

    /// All pins, with the number of pages of their checkpoints.
    pub(crate) fn pins(&self) -> io::Result<BTreeMap<PinId, u64>> {
        let mut pins = BTreeMap::new();
        for lock in find_range_locks(self.file.descriptor(), PINS)? {
            let pin = PinId(lock.start / MAX_PAGES);
            let pages = lock.end - pin.0 * MAX_PAGES;
            // Such a lock, usually of the whole file, hides the pins that it overlaps.
            if pages > MAX_PAGES {
                return Err(io::Error::other("another program has locked the file"));
            }
            let longest = pins.entry(pin).or_insert(pages);
            *longest = pages.max(*longest);
        }
        Ok(pins)
    }

    pub(crate) fn held_pages(&self) -> MutexGuard<'_, BTreeMap<PinId, u64>> {
        self.held_pages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
