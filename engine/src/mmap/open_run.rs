//! A run of the arena that grows while views see its earlier bytes.

use std::ops::Range;

use super::{ArenaWriter, LINE_BYTES, SlotRange};
use crate::limits::PAGE_BYTES;
use crate::short_bytes::copy_short;

/// The most bytes to prefetch for the next append. The CPU's own prefetcher covers longer copies.
const MAX_PREFETCH_BYTES: usize = 512;

/// The handle that can write the gap of one run, which no reader has seen. The gap starts after the head, ends at the
/// end of the run, and shrinks from both sides.
#[derive(Debug)]
pub(crate) struct OpenRun {
    slots: SlotRange,
    /// They identify the arena, and this use of the slots.
    address: usize,
    birth: u64,
    /// Bytes at the start that [`ArenaWriter::close`] writes.
    head: usize,
    /// The range that is not yet written.
    gap: Range<usize>,
}

impl OpenRun {
    pub(crate) fn slots(&self) -> SlotRange {
        self.slots
    }

    /// The bytes that were never written, as offsets in the run.
    pub(crate) fn gap(&self) -> Range<usize> {
        self.gap.clone()
    }
}

impl ArenaWriter {
    /// Opens a run that was allocated in the epoch being built. Its first `head` bytes are written on close.
    ///
    /// # Safety
    ///
    /// The slots must be newly allocated for this run, have no other handle, and stay allocated while
    /// the handle is used.
    pub(crate) unsafe fn open(&mut self, slots: SlotRange, head: usize) -> OpenRun {
        let end = slots.bytes();
        assert!(head <= end, "the head fits into the run");
        let address = self.arena.address(slots.first, end).addr();
        assert!(self.is_unpublished(slots), "slot {} may be seen by a view", slots.first);
        OpenRun { slots, address, birth: self.epoch, head, gap: head..end }
    }

    /// Writes the first bytes of the gap.
    #[inline]
    pub(crate) fn append<const N: usize>(&mut self, run: &mut OpenRun, parts: [&[u8]; N]) {
        let at = run.gap.start;
        let len = parts.iter().map(|part| part.len()).sum::<usize>();
        assert!(len <= run.gap.len(), "the gap of the run at slot {} is too small", run.slots.first);
        run.gap.start += len;

        // SAFETY: the bytes were just removed from the gap.
        let mut rest = unsafe { self.unwritten(run, at..at + len) };
        for part in parts {
            copy_short(part, rest.split_off_mut(..part.len()).expect("the lengths were added"));
        }

        // The next append is probably about as long, and would wait for these cache lines.
        let next = run.gap.start;
        let end = run.gap.end.min(next + len.min(MAX_PREFETCH_BYTES) + LINE_BYTES);
        self.arena.prefetch(run.slots.first, (next..end).step_by(LINE_BYTES));
    }

    /// Writes the last bytes of the gap.
    #[inline]
    pub(crate) fn prepend(&mut self, run: &mut OpenRun, bytes: &[u8]) {
        assert!(bytes.len() <= run.gap.len(), "the gap of the run at slot {} is too small", run.slots.first);
        run.gap.end -= bytes.len();
        // SAFETY: the bytes were just removed from the gap.
        unsafe { self.unwritten(run, run.gap.end..run.gap.end + bytes.len()) }.copy_from_slice(bytes);
    }

    /// Writes the head and pads the front with zeros to a page boundary. Returns the number of pages used. They are now
    /// an ordinary run, and the remaining pages can be freed.
    pub(crate) fn close(&mut self, mut run: OpenRun, head: &[u8]) -> u32 {
        assert_eq!(head.len(), run.head, "the head has the reserved length");
        let pages = run.gap.start.div_ceil(PAGE_BYTES);
        let zeros = pages * PAGE_BYTES - run.gap.start;
        self.append(&mut run, [&[0; PAGE_BYTES][..zeros]]);
        // SAFETY: the bytes are the head (asserted).
        unsafe { self.unwritten(&run, 0..head.len()) }.copy_from_slice(head);
        u32::try_from(pages).expect("a run has fewer pages than the arena")
    }

    /// # Safety
    ///
    /// The bytes must be the head, or must just have been removed from the gap.
    #[inline]
    unsafe fn unwritten(&mut self, run: &OpenRun, bytes: Range<usize>) -> &mut [u8] {
        let address = self.arena.address(run.slots.first, run.slots.bytes());
        let is_allocated = address.addr() == run.address && self.birth(run.slots.first) == run.birth;
        let is_within_run = bytes.start <= bytes.end && bytes.end <= run.slots.bytes();
        assert!(is_allocated && is_within_run, "slot {} is open", run.slots.first);
        // SAFETY: in bounds (asserted). The bytes are unwritten, so `Arena::part` may not be asked for them.
        unsafe { std::slice::from_raw_parts_mut(address.add(bytes.start), bytes.len()) }
    }
}
