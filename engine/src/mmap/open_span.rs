//! A span of the arena that grows while views see its earlier bytes.

use std::ops::Range;

use super::{ArenaWriter, LINE_BYTES, SlotRange};
use crate::limits::PAGE_BYTES;
use crate::short_bytes::copy_short;

/// The most bytes to prefetch for the next append. The CPU's own prefetcher covers longer copies.
const MAX_PREFETCH_BYTES: usize = 512;

/// The handle that can write the gap of one span, which no reader has seen. The gap starts after the head, ends at the
/// end of the span, and shrinks from both sides.
#[derive(Debug)]
pub(crate) struct OpenSpan {
    slots: SlotRange,
    /// They identify the arena, and this use of the slots.
    address: usize,
    birth: u64,
    /// Bytes at the start that [`ArenaWriter::close`] writes.
    head: usize,
    /// The range that is not yet written.
    gap: Range<usize>,
}

impl OpenSpan {
    pub(crate) fn slots(&self) -> SlotRange {
        self.slots
    }

    /// The bytes that were never written, as offsets in the span.
    pub(crate) fn gap(&self) -> Range<usize> {
        self.gap.clone()
    }
}

impl ArenaWriter {
    /// Opens a span that was allocated in the epoch being built. Its first `head` bytes are written on close.
    ///
    /// # Safety
    ///
    /// The slots must be newly allocated for this span, have no other handle, and stay allocated while
    /// the handle is used.
    pub(crate) unsafe fn open(&mut self, slots: SlotRange, head: usize) -> OpenSpan {
        let end = slots.bytes();
        assert!(head <= end, "the head fits into the span");
        let address = self.arena.address(slots.first, end).addr();
        assert!(self.is_unpublished(slots), "slot {} may be seen by a view", slots.first);
        OpenSpan { slots, address, birth: self.epoch, head, gap: head..end }
    }

    /// Writes the first bytes of the gap.
    #[inline]
    pub(crate) fn append<const N: usize>(&mut self, span: &mut OpenSpan, parts: [&[u8]; N]) {
        let at = span.gap.start;
        let len = parts.iter().map(|part| part.len()).sum::<usize>();
        assert!(len <= span.gap.len(), "the gap of the span at slot {} is too small", span.slots.first);
        span.gap.start += len;

        // SAFETY: the bytes were just removed from the gap.
        let mut rest = unsafe { self.unwritten(span, at..at + len) };
        for part in parts {
            copy_short(part, rest.split_off_mut(..part.len()).expect("the lengths were added"));
        }

        // The next append is probably about as long, and would wait for these cache lines.
        let next = span.gap.start;
        let end = span.gap.end.min(next + len.min(MAX_PREFETCH_BYTES) + LINE_BYTES);
        self.arena.prefetch(span.slots.first, (next..end).step_by(LINE_BYTES));
    }

    /// Writes the last bytes of the gap.
    #[inline]
    pub(crate) fn prepend(&mut self, span: &mut OpenSpan, bytes: &[u8]) {
        assert!(
            bytes.len() <= span.gap.len(),
            "the gap of the span at slot {} is too small",
            span.slots.first
        );
        span.gap.end -= bytes.len();
        // SAFETY: the bytes were just removed from the gap.
        unsafe { self.unwritten(span, span.gap.end..span.gap.end + bytes.len()) }.copy_from_slice(bytes);
    }

    /// Writes the head and pads the front with zeros to a page boundary. Returns the number of pages used. They are now
    /// an ordinary span, and the remaining pages can be freed.
    pub(crate) fn close(&mut self, mut span: OpenSpan, head: &[u8]) -> u32 {
        assert_eq!(head.len(), span.head, "the head has the reserved length");
        let pages = span.gap.start.div_ceil(PAGE_BYTES);
        let zeros = pages * PAGE_BYTES - span.gap.start;
        self.append(&mut span, [&[0; PAGE_BYTES][..zeros]]);
        // SAFETY: the bytes are the head (asserted).
        unsafe { self.unwritten(&span, 0..head.len()) }.copy_from_slice(head);
        u32::try_from(pages).expect("a span has fewer pages than the arena")
    }

    /// # Safety
    ///
    /// The bytes must be the head, or must just have been removed from the gap.
    #[inline]
    unsafe fn unwritten(&mut self, span: &OpenSpan, bytes: Range<usize>) -> &mut [u8] {
        let address = self.arena.address(span.slots.first, span.slots.bytes());
        let is_allocated = address.addr() == span.address && self.birth(span.slots.first) == span.birth;
        let is_within_span = bytes.start <= bytes.end && bytes.end <= span.slots.bytes();
        assert!(is_allocated && is_within_span, "slot {} is open", span.slots.first);
        // SAFETY: in bounds (asserted). The bytes are unwritten, so `Arena::part` may not be asked for them.
        unsafe { std::slice::from_raw_parts_mut(address.add(bytes.start), bytes.len()) }
    }
}
