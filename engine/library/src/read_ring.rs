//! The last reads of each thread, which its next write verifies (`view/recent_reads.rs`).

use std::cell::RefCell;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use engine::{Contents, End, KeyRange};

use crate::Revision;

const MAX_READS: u64 = 64;
/// [`take_older`] leaves this many reads, and has nothing to do while [`FREE_READS`] more fit.
const KEPT_READS: u64 = 32;
const FREE_READS: u64 = 16;
/// A longer scan counts as several reads.
pub(crate) const KEYS_PER_READ: usize = 256;
/// The tickets of different threads begin this far apart.
const TICKETS_PER_THREAD: u64 = 1 << 40;

thread_local! {
    pub(crate) static RECENT: RefCell<Recent> = const { RefCell::new(Recent { reads: Vec::new(), first: 0, next: 0 }) };
}

/// A ring of a thread's reads. Each has a *ticket*, which is not 0.
pub(crate) struct Recent {
    /// Empty before the first read.
    reads: Vec<Read>,
    first: u64,
    pub(crate) next: u64,
}

/// What a read has returned.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Returned {
    #[default]
    Keys,
    Values,
    Count,
}

/// An [`End`] that does not own its key.
#[derive(Clone, Copy, Default)]
pub(crate) enum Limit<K> {
    #[default]
    Single,
    Before(K),
    Unbounded,
}

/// A read that is not yet verified.
#[derive(Clone, Default)]
pub(crate) struct Read {
    /// The address of its store. It is 0 in a free place of the ring.
    pub(crate) store: usize,
    pub(crate) revision: Revision,
    pub(crate) returned: Returned,
    pub(crate) is_backward: bool,
    /// The keys that a scan has visited.
    pub(crate) keys: usize,
    /// The start of the range, and then its end.
    pub(crate) bounds: Vec<u8>,
    /// With the offset of the end.
    pub(crate) end: Limit<usize>,
}

/// The ticket of the read to which a scan adds its keys.
#[derive(Default)]
pub(crate) struct Ticket(pub(crate) u64);

impl Recent {
    #[inline]
    pub(crate) fn push(&mut self, fill: impl FnOnce(&mut Read)) -> Ticket {
        if self.reads.is_empty() {
            self.allocate();
        }
        let ticket = self.next;
        self.next += 1;
        self.first = self.first.max(self.next - MAX_READS);
        fill(self.read(ticket));
        Ticket(ticket)
    }

    #[cold]
    fn allocate(&mut self) {
        static THREADS: AtomicU64 = AtomicU64::new(0);
        self.next = THREADS.fetch_add(TICKETS_PER_THREAD, Ordering::Relaxed) + MAX_READS;
        self.first = self.next;
        self.reads.resize_with(MAX_READS as usize, Read::default);
    }

    #[inline]
    fn read(&mut self, ticket: u64) -> &mut Read {
        &mut self.reads[(ticket % MAX_READS) as usize]
    }

    /// Adds a key to a read. Returns false if that is full or gone.
    #[inline]
    pub(crate) fn extend(&mut self, ticket: u64) -> bool {
        if !(self.first..self.next).contains(&ticket) {
            return false;
        }
        let read = self.read(ticket);
        let has_room = read.store != 0 && read.keys < KEYS_PER_READ;
        read.keys += usize::from(has_room);
        has_room
    }

    /// Moves the reads before the ticket `end` whose store is wanted.
    pub(crate) fn take(&mut self, end: u64, is_wanted: impl Fn(usize) -> bool, taken: &mut Vec<Read>) {
        for ticket in self.first..end {
            let read = self.read(ticket);
            if read.store != 0 && is_wanted(read.store) {
                taken.push(mem::take(read));
            }
            if read.store == 0 && ticket == self.first {
                self.first += 1;
            }
        }
    }
}

impl Read {
    /// Reads the same pages again, until the values have `max_bytes`. Returns their size. They are not decompressed,
    /// because that has a checksum of its own.
    pub(crate) fn repeat(&self, contents: Contents<'_>, max_bytes: usize) -> Result<usize, engine::Error> {
        // After a compaction, the current values are the best that is left.
        let at = contents.check(self.revision).unwrap_or(0);
        let has_values = self.returned == Returned::Values;
        let (start, end) = match self.end {
            Limit::Single => return read_key(contents, &self.bounds, at, has_values),
            Limit::Before(at) => {
                (&self.bounds[..at], End::Before(Bytes::copy_from_slice(&self.bounds[at..])))
            }
            Limit::Unbounded => (&self.bounds[..], End::Unbounded),
        };
        let range = KeyRange { start: Bytes::copy_from_slice(start), end };
        if self.returned == Returned::Count {
            return contents.count(&range, at).map(|_| 0);
        }

        let keys = contents.range(&range, at).with_record_limit(self.keys);
        // Prefetching would verify values beyond the limit.
        let keys = if has_values && max_bytes == usize::MAX { keys } else { keys.heads_only() };
        let mut keys = if self.is_backward { keys.descending() } else { keys };
        let mut bytes = 0;
        // The step after the last key covers the pages in which the scan may have found no more.
        for index in 0..=self.keys {
            let Some(item) = keys.try_next()? else { break };
            if has_values && index < self.keys {
                bytes += item.value_len()?;
            }
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(bytes)
    }
}

fn read_key(
    contents: Contents<'_>,
    key: &[u8],
    at: Revision,
    has_value: bool,
) -> Result<usize, engine::Error> {
    match contents.get(key, at)? {
        Some(item) if has_value => item.value_len(),
        _ => Ok(0),
    }
}

/// Call it for each part of a write. It moves the reads that the thread would soon forget.
#[inline]
pub(crate) fn take_older(taken: &mut Vec<Read>) {
    let _ = RECENT.try_with(|recent| {
        let mut recent = recent.borrow_mut();
        if recent.next - recent.first > MAX_READS - FREE_READS {
            let end = recent.next - KEPT_READS;
            recent.take(end, |_| true, taken);
        }
    });
}
