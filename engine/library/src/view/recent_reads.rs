//! Keeps a write from resting on corrupt bytes that its thread has read outside of a transaction.
//!
//! A very busy thread accepts verifications of the last five seconds ([`contents`]), and borrowed bytes can change after
//! any read. So each thread notes which keys it has read, and its next write to that store first reads them again, with
//! every page verified anew. If one is corrupt, the store is poisoned before anything is written.
//!
//! A thread notes only its last reads, so that a small write stays fast after any amount of reading. A write with many
//! parts takes the older ones over before they are forgotten: see [`take_older`].
//!
//! The notes have keys, and no pages: those may be reused or cut off once the reader's view is dropped.

use std::cell::Cell;
use std::sync::Arc;

use base::thresholds::crossed;
use engine::{Contents, End, KeyRange};

use super::owned_iter::Side;
use crate::member::{Hold, MemberState, now_millis};
use crate::read_ring::{Limit, RECENT, Read, Returned, Ticket, take_older};
use crate::thresholds::{MAX_NOTED_BOUNDS_BYTES, MAX_VERIFIED_BYTES};
use crate::{Condition, Result, Revision};

/// The start and the end of a range.
type Bounds<'k> = (&'k [u8], Limit<&'k [u8]>);

/// Notes the reads of one state of a store.
#[derive(Clone, Copy)]
pub(crate) struct Notes<'m> {
    pub(crate) member: &'m Arc<MemberState>,
    pub(crate) revision: Revision,
}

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
        if start.len() + end_key.len() <= MAX_NOTED_BOUNDS_BYTES.get()
            && let Ok(ticket) = RECENT.try_with(|recent| recent.borrow_mut().push(fill))
        {
            return ticket;
        }
        crossed!(MAX_NOTED_BOUNDS_BYTES);
        self.verify_at_once(&fill);
        Ticket::default()
    }

    #[cold]
    fn verify_at_once(self, fill: &dyn Fn(&mut Read)) {
        let mut read = Read::default();
        fill(&mut read);
        // An error poisons the store, so no write follows.
        let _ = verify(self.member, [&read], &[]);
    }
}

/// Like [`take_older`], for a write that knows its store and so need not keep the reads.
#[inline]
pub(crate) fn verify_older(member: &Arc<MemberState>) -> Result<()> {
    let mut older = Vec::new();
    take_older(&mut older);
    if older.is_empty() { Ok(()) } else { verify(member, &older, &[]) }
}

/// Call it before a write. It verifies the thread's reads of this store, those that the write has taken over, and the
/// values that its conditions show to have been read, perhaps by another thread.
#[inline]
pub(crate) fn verify_for_write(
    member: &Arc<MemberState>,
    taken: &[Read],
    conditions: &[Condition],
) -> Result<()> {
    let mut last = Vec::new();
    let _ = RECENT.try_with(|recent| {
        let mut recent = recent.borrow_mut();
        let end = recent.next;
        recent.take(end, |store| store == id_of(member), &mut last);
    });
    let compared = Vec::from_iter(conditions.iter().filter_map(Condition::read_key).map(|key| Read {
        store: id_of(member),
        returned: Returned::Values,
        bounds: key.to_vec(),
        ..Read::default()
    }));
    if last.is_empty() && taken.is_empty() && compared.is_empty() {
        return Ok(());
    }
    verify(member, taken.iter().chain(&compared), &last)
}

/// Verifies all `reads`, and `last` up to [`MAX_VERIFIED_BYTES`]. It verifies each page once, and ignores other stores.
fn verify<'r>(
    member: &Arc<MemberState>,
    reads: impl IntoIterator<Item = &'r Read>,
    last: &[Read],
) -> Result<()> {
    member.check_process()?;
    let hold = Hold::new(Arc::clone(member));
    hold.check_locked()?;
    let view = member.reader().view().verifying();
    let repeat = |read: &Read, max_bytes| {
        read.repeat(view.contents(), max_bytes).map_err(|error| member.read_failed(error))
    };
    for read in reads.into_iter().filter(|read| read.store == id_of(member)) {
        repeat(read, usize::MAX)?;
    }
    let mut bytes = 0;
    for read in last.iter().rev() {
        if bytes >= MAX_VERIFIED_BYTES.get() {
            crossed!(MAX_VERIFIED_BYTES);
            break;
        }
        bytes += repeat(read, MAX_VERIFIED_BYTES.get() - bytes)?;
    }
    Ok(())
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

/// This takes about 1 % of a core, and suffices for a few thousand gets a second.
const BYTES_PER_MILLI: u64 = 64 << 10;
/// The allowance of a new or idle thread is that of this time.
const MAX_SAVED_MILLIS: u64 = 1024;

thread_local! {
    /// The time up to which the allowance is spent, multiplied by [`BYTES_PER_MILLI`].
    static SPENT: Cell<u64> = const { Cell::new(0) };
}

/// The contents for one read or scan whose result the program gets. It verifies its pages anew, as long as its thread
/// can afford that.
///
/// Such a read fails instead of returning corrupt bytes, so no write rests on them, whichever thread or store makes it.
/// But it takes several times as long as one that accepts a verification of the last five seconds. So each thread has an
/// *allowance* of bytes, which grows with the time. A read that begins without any leaves the verification to the
/// thread's next write.
///
/// Verifying all reads later would be no cheaper. A write would wait for everything that any thread has read since the
/// write before it.
#[inline]
pub(crate) fn contents(view: &engine::View) -> Contents<'_> {
    let contents = view.contents();
    if !view.is_verifying() && is_left(engine::take_repeated_bytes(), now_millis()) {
        contents.verifying_again()
    } else {
        contents
    }
}

#[inline]
fn is_left(spent_bytes: u64, now_millis: u64) -> bool {
    let spent =
        (SPENT.get() + spent_bytes).max(now_millis.saturating_sub(MAX_SAVED_MILLIS) * BYTES_PER_MILLI);
    SPENT.set(spent);
    spent < now_millis * BYTES_PER_MILLI
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_has_64_mib_at_once_and_then_64_kib_for_each_millisecond() {
        let reads_at =
            |now| if is_left(0, now) { 1 + (0..).take_while(|_| is_left(64 << 10, now)).count() } else { 0 };
        assert_eq!([2000, 2000, 2001, 2011, 100_000].map(reads_at), [1024, 0, 1, 10, 1024]);
        // A long scan overdraws it.
        assert_eq!(
            [is_left(250 << 20, 100_001), is_left(0, 104_000), is_left(0, 104_001)],
            [false, false, true]
        );
    }
}
