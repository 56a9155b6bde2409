//! Keeps a write from resting on corrupt bytes that its thread has read outside of a transaction.
//!
//! A read accepts a verification of the last five seconds, because a new one would take many times as long as the read.
//! So each thread notes which keys it has read, and its next write to that store first reads them again, with every page
//! verified anew. A page that was corrupt at the read is then found, and the store is poisoned before anything is written.
//!
//! A thread notes only its last reads, so that a small write stays fast after any amount of reading. A write with many
//! parts takes the older ones over before they are forgotten: see [`take_older`].
//!
//! The notes have keys, and no pages: those may be reused or cut off once the reader's view is dropped.

use std::cell::RefCell;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use engine::{Contents, End, KeyRange};

use super::owned_iter::Side;
use crate::member::{Hold, MemberState};
use crate::{Condition, Result, Revision};

const MAX_READS: u64 = 64;
/// [`take_older`] leaves this many reads, and has nothing to do while [`FREE_READS`] more fit.
const KEPT_READS: u64 = 32;
const FREE_READS: u64 = 16;
/// A longer scan counts as several reads.
pub(super) const KEYS_PER_READ: usize = 256;
/// A read with longer bounds is verified at once, so that a thread keeps at most 1 MiB.
const MAX_BOUNDS_BYTES: usize = 16 << 10;
/// The tickets of different threads begin this far apart.
const TICKETS_PER_THREAD: u64 = 1 << 40;

thread_local! {
    static RECENT: RefCell<Recent> = const { RefCell::new(Recent { reads: Vec::new(), first: 0, next: 0 }) };
}

/// A ring of a thread's reads. Each has a *ticket*, which is not 0.
struct Recent {
    /// Empty before the first read.
    reads: Vec<Read>,
    first: u64,
    next: u64,
}

/// What a read has returned.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Returned {
    #[default]
    Keys,
    Values,
    Count,
}

/// The start and the end of a range.
type Bounds<'k> = (&'k [u8], Limit<&'k [u8]>);

/// An [`End`] that does not own its key.
#[derive(Clone, Copy, Default)]
enum Limit<K> {
    #[default]
    Single,
    Before(K),
    Unbounded,
}

/// A read that is not yet verified.
#[derive(Clone, Default)]
pub(crate) struct Read {
    /// See [`id_of`]. It is 0 in a free place of the ring.
    store: usize,
    revision: Revision,
    returned: Returned,
    is_backward: bool,
    /// The keys that a scan has visited.
    keys: usize,
    /// The start of the range, and then its end.
    bounds: Vec<u8>,
    /// With the offset of the end.
    end: Limit<usize>,
}

/// Notes the reads of one state of a store.
#[derive(Clone, Copy)]
pub(crate) struct Notes<'m> {
    pub(crate) member: &'m Arc<MemberState>,
    pub(crate) revision: Revision,
}

/// The ticket of the read to which a scan adds its keys.
#[derive(Default)]
pub(super) struct Ticket(u64);

impl Notes<'_> {
    #[inline]
    pub(crate) fn key(self, key: &[u8], returned: Returned) {
        self.add((key, Limit::Single), returned, Side::Front, 1);
    }

    /// Notes the first `keys` keys of a range, seen from one side.
    #[inline]
    pub(super) fn range(self, range: &KeyRange, returned: Returned, side: Side, keys: usize) -> Ticket {
        self.add((&range.start, limit_of(range)), returned, side, keys)
    }

    /// Notes a further key of a scan with its value.
    #[inline]
    pub(super) fn next_key(self, ticket: &mut Ticket, range: &KeyRange, side: Side, key: &[u8]) {
        if RECENT.try_with(|recent| recent.borrow_mut().extend(ticket.0)) != Ok(true) {
            *ticket = self.rest_of_range(range, side, key);
        }
    }

    #[cold]
    fn rest_of_range(self, range: &KeyRange, side: Side, key: &[u8]) -> Ticket {
        match side {
            Side::Front => self.add((key, limit_of(range)), Returned::Values, side, 1),
            Side::Back => {
                self.add((&range.start, Limit::Before(&[key, b"\0"].concat())), Returned::Values, side, 1)
            }
        }
    }

    #[inline]
    fn add(self, (start, end): Bounds<'_>, returned: Returned, side: Side, keys: usize) -> Ticket {
        let (end, end_key) = match end {
            Limit::Single => (Limit::Single, &[][..]),
            Limit::Before(key) => (Limit::Before(start.len()), key),
            Limit::Unbounded => (Limit::Unbounded, &[][..]),
        };
        let fill = |read: &mut Read| {
            read.store = id_of(self.member);
            read.revision = self.revision;
            read.returned = returned;
            read.is_backward = side == Side::Back;
            read.keys = keys;
            read.end = end;
            read.bounds.clear();
            read.bounds.extend_from_slice(start);
            read.bounds.extend_from_slice(end_key);
        };
        // The thread-local variable may be gone in the destructor of another one.
        if start.len() + end_key.len() <= MAX_BOUNDS_BYTES
            && let Ok(ticket) = RECENT.try_with(|recent| recent.borrow_mut().push(fill))
        {
            return ticket;
        }
        self.verify_at_once(&fill);
        Ticket::default()
    }

    #[cold]
    fn verify_at_once(self, fill: &dyn Fn(&mut Read)) {
        let mut read = Read::default();
        fill(&mut read);
        // An error poisons the store, so no write follows.
        let _ = verify(self.member, [&read]);
    }
}

impl Recent {
    #[inline]
    fn push(&mut self, fill: impl FnOnce(&mut Read)) -> Ticket {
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
    fn extend(&mut self, ticket: u64) -> bool {
        if !(self.first..self.next).contains(&ticket) {
            return false;
        }
        let read = self.read(ticket);
        let has_room = read.store != 0 && read.keys < KEYS_PER_READ;
        read.keys += usize::from(has_room);
        has_room
    }

    /// Moves the reads before the ticket `end` whose store is wanted.
    fn take(&mut self, end: u64, is_wanted: impl Fn(usize) -> bool, taken: &mut Vec<Read>) {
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
    /// Reads the same pages again. Values are not decompressed, because that has a checksum of its own.
    fn repeat(&self, contents: Contents<'_>) -> Result<(), engine::Error> {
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
            return contents.count(&range, at).map(drop);
        }

        let keys = contents.range(&range, at).with_record_limit(self.keys);
        let keys = if has_values { keys } else { keys.heads_only() };
        let mut keys = if self.is_backward { keys.descending() } else { keys };
        // The step after the last key covers the pages in which the scan may have found no more.
        for index in 0..=self.keys {
            let Some(item) = keys.try_next()? else { break };
            if has_values && index < self.keys {
                item.value_len()?;
            }
        }
        Ok(())
    }
}

fn read_key(contents: Contents<'_>, key: &[u8], at: Revision, has_value: bool) -> Result<(), engine::Error> {
    match contents.get(key, at)? {
        Some(item) if has_value => item.value_len().map(drop),
        _ => Ok(()),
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

/// Like [`take_older`], for a write that knows its store and so need not keep the reads.
#[inline]
pub(crate) fn verify_older(member: &Arc<MemberState>) -> Result<()> {
    let mut older = Vec::new();
    take_older(&mut older);
    if older.is_empty() { Ok(()) } else { verify(member, &older) }
}

/// Call it before a write. It verifies the thread's reads of this store, those that the write has taken over, and the
/// values that its conditions show to have been read, perhaps by another thread.
#[inline]
pub(crate) fn verify_for_write(
    member: &Arc<MemberState>,
    taken: &[Read],
    conditions: &[Condition],
) -> Result<()> {
    let mut reads = Vec::new();
    let _ = RECENT.try_with(|recent| {
        let mut recent = recent.borrow_mut();
        let end = recent.next;
        recent.take(end, |store| store == id_of(member), &mut reads);
    });
    reads.extend(conditions.iter().filter_map(Condition::read_key).map(|key| Read {
        store: id_of(member),
        returned: Returned::Values,
        bounds: key.to_vec(),
        ..Read::default()
    }));
    if reads.is_empty() && taken.is_empty() { Ok(()) } else { verify(member, taken.iter().chain(&reads)) }
}

/// Verifies each page once, and ignores the reads of other stores.
fn verify<'r>(member: &Arc<MemberState>, reads: impl IntoIterator<Item = &'r Read>) -> Result<()> {
    member.check_process()?;
    let hold = Hold::new(Arc::clone(member));
    hold.check_locked()?;
    let view = member.reader().view().verifying();
    let mut own = reads.into_iter().filter(|read| read.store == id_of(member));
    own.try_for_each(|read| read.repeat(view.contents())).map_err(|error| member.read_failed(error))
}

/// A later store may get the same id, and then only verifies a few keys more.
#[inline]
fn id_of(member: &Arc<MemberState>) -> usize {
    Arc::as_ptr(member).addr()
}

#[inline]
fn limit_of(range: &KeyRange) -> Limit<&[u8]> {
    match &range.end {
        End::Single => Limit::Single,
        End::Before(end) => Limit::Before(end),
        End::Unbounded => Limit::Unbounded,
    }
}
