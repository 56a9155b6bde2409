//! The open value: an arena span that grows in place while views see its earlier contents.
//!
//! An ordinary value is copied into the tree once and never changes. But history grows by one record at a time, so one
//! value of the tree may be open. The writer appends to its *front* and prepends to its *back*. A published state
//! records the length of both. When the value is closed, its head, front and back are joined into an ordinary large
//! value.
//!
//! ```text
//!  slot        slot + 1              slot + pages - 1
//!  | header, head | front ->        ...        <- back |     open, as the newest state sees it
//!  | header, head | front ->   ...          <- back    |     an older state sees less of both
//!  | header, head | front | back | 0 |                       closed; the remaining pages are freed
//! ```
#![expect(unsafe_code, reason = "readers share the span; each block has its safety argument")]

use crate::error::Error;
use crate::mmap::{ArenaSlot, OpenSpan, SlotRange};
use crate::schema::Bucket;

use super::page::ArenaSpan;
use super::page::span::{self, SPAN_HEADER_BYTES};
use super::pager::Pager;
use super::search::descent::Descent;
use super::{ReadTxn, Tree, Weight};

/// Bytes of the key of an open value.
pub(crate) const OPEN_KEY_BYTES: usize = 16;

/// The open value of the working state.
#[derive(Debug)]
pub(crate) struct OpenValue {
    key: [u8; OPEN_KEY_BYTES],
    weight: Weight,
    /// Bytes of the value before its front.
    head_bytes: usize,
    span: OpenSpan,
}

impl OpenValue {
    pub(super) fn slots(&self) -> SlotRange {
        self.span.slots()
    }

    /// The pages that closing the value now would free.
    pub(super) fn unused_pages(&self) -> u64 {
        (self.span.gap().len() / crate::limits::PAGE_BYTES) as u64
    }

    pub(crate) fn view(&self) -> OpenView {
        let slots = self.span.slots();
        let gap = self.span.gap();
        OpenView {
            key: self.key,
            weight: self.weight,
            first: slots.first,
            front_start: offset_in_span(SPAN_HEADER_BYTES + self.head_bytes),
            front_end: offset_in_span(gap.start),
            back_start: offset_in_span(gap.end),
            back_end: offset_in_span(slots.bytes()),
        }
    }
}

fn offset_in_span(offset: usize) -> u32 {
    u32::try_from(offset).expect("a span is shorter than 4 GiB")
}

/// The part of the open value that one view sees. The offsets count from the start of the span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenView {
    key: [u8; OPEN_KEY_BYTES],
    weight: Weight,
    first: ArenaSlot,
    front_start: u32,
    pub(super) front_end: u32,
    pub(super) back_start: u32,
    back_end: u32,
}

impl OpenView {
    /// # Safety
    ///
    /// It must be part of a state of `pager`, which lives as long as the result.
    unsafe fn bytes(self, pager: &Pager) -> OpenBytes<'_> {
        // SAFETY: the state holds the span, and both ranges were already written in `OpenValue::view`.
        let part =
            |start: u32, end: u32| unsafe { pager.arena().part(self.first, start as usize..end as usize) };
        OpenBytes {
            key: self.key,
            weight: self.weight,
            front: part(self.front_start, self.front_end),
            back: part(self.back_start, self.back_end),
        }
    }
}

/// The bytes of an open value, without its head.
#[derive(Clone, Copy)]
pub(crate) struct OpenBytes<'t> {
    pub(crate) key: [u8; OPEN_KEY_BYTES],
    /// The weight that the value will have in its bucket.
    pub(crate) weight: Weight,
    /// Grows at its end.
    pub(crate) front: &'t [u8],
    /// Grows at its start.
    pub(crate) back: &'t [u8],
}

impl ReadTxn {
    /// The part of the open value that is visible in this state.
    pub(crate) fn open_value(&self) -> Option<OpenBytes<'_>> {
        // SAFETY: the result borrows the view.
        self.view.open.map(|open| unsafe { open.bytes(&self.view.pager) })
    }
}

impl Tree {
    pub(crate) fn open_value(&self) -> Option<OpenBytes<'_>> {
        // SAFETY: the result borrows the tree, which has the working state.
        self.open.as_ref().map(|open| unsafe { open.view().bytes(&self.pager) })
    }

    /// Opens a value that can grow to `pages` pages. No value may be open. `head_bytes` are reserved, and written
    /// on close.
    pub(crate) fn open_at(
        &mut self,
        key: [u8; OPEN_KEY_BYTES],
        pages: u32,
        head_bytes: usize,
        weight: Weight,
    ) -> Result<(), Error> {
        assert!(self.open.is_none(), "one value is open at a time");
        self.check_usable()?;
        let slots = SlotRange::new(self.pages.alloc_open_span(pages)?, pages);
        // SAFETY: the slots were just allocated.
        let span = unsafe { self.pages.arena().open(slots, SPAN_HEADER_BYTES + head_bytes) };
        self.open = Some(OpenValue { key, weight, head_bytes, span });
        Ok(())
    }

    /// Extends the front and the back of the open value. Readers see the change after [`Tree::publish`].
    #[inline]
    pub(crate) fn extend_open<const N: usize>(
        &mut self,
        front: [&[u8]; N],
        back: &[u8],
    ) -> Result<(), Error> {
        self.check_usable()?;
        let open = self.open.as_mut().expect("a value is open");
        self.pages.arena().append(&mut open.span, front);
        self.pages.arena().prepend(&mut open.span, back);
        Ok(())
    }

    /// Closes the open value and puts it under its key: `head`, then the front, then the back.
    pub(crate) fn close_open(&mut self, bucket: Bucket, head: &[u8]) -> Result<(), Error> {
        self.check_usable()?;
        let Some(OpenValue { key, weight, head_bytes, mut span }) = self.open.take() else {
            return Ok(());
        };
        assert_eq!(head.len(), head_bytes, "the head has the reserved length");
        let slots = span.slots();

        // The back is copied, not moved, because views still read it at the end of the span.
        // SAFETY: the back is written, and only `append` uses the slice, which writes to the gap.
        let back = unsafe { self.pager.arena().part(slots.first, span.gap().end..slots.bytes()) };
        self.pages.arena().append(&mut span, [back]);
        let len = offset_in_span(span.gap().start - SPAN_HEADER_BYTES);
        let before_front = [&span::new_header(len)[..], head].concat();
        let used_pages = self.pages.arena().close(span, &before_front);

        // For the same reason the remaining slots are retired, not freed.
        if used_pages < slots.pages {
            self.pages.retire_slots(SlotRange::new(slots.first + used_pages, slots.pages - used_pages));
        }
        let span = ArenaSpan { first: slots.first, len };
        self.put_span(&Descent::unknown(bucket, &key), span, weight)
    }
}
