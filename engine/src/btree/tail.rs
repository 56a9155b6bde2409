//! The open value: an arena run that grows in place while views see its earlier contents.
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

use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::OpenRun;
use crate::schema::Bucket;

use super::edit::put_u32;
use super::page::{RUN_HEADER_BYTES, Ref, RunRef};
use super::shared::Shared;
use super::{Tree, Weight};

/// Bytes of the key of an open value.
pub(crate) const OPEN_KEY_BYTES: usize = 16;

#[derive(Debug)]
pub(crate) struct OpenValue {
    key: [u8; OPEN_KEY_BYTES],
    weight: Weight,
    /// Bytes of the value before its front.
    head: usize,
    run: OpenRun,
}

impl OpenValue {
    pub(crate) fn view(&self) -> OpenView {
        let gap = self.run.gap();
        let start = RUN_HEADER_BYTES + self.head;
        let end = self.run.pages() as usize * PAGE_BYTES;
        let offset = |at: usize| u32::try_from(at).expect("a run is shorter than 4 GiB");
        let offsets = [start, gap.start, gap.end, end].map(offset);
        OpenView { key: self.key, weight: self.weight, slot: self.run.slot(), offsets }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenView {
    key: [u8; OPEN_KEY_BYTES],
    weight: Weight,
    slot: u32,
    /// Offsets in the run: where the front begins and ends, where the back begins and ends.
    pub(super) offsets: [u32; 4],
}

impl OpenView {
    pub(crate) fn bytes(self, shared: &Shared) -> OpenBytes<'_> {
        let [start, front, back, end] = self.offsets.map(|offset| offset as usize);
        let part = |bytes| shared.arena().part(self.slot, bytes);
        let front = part(start..front);
        let back = part(back..end);
        OpenBytes { key: self.key, weight: self.weight, front, back }
    }
}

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

impl Tree {
    pub(crate) fn open_value(&self) -> Option<OpenBytes<'_>> {
        self.open.as_ref().map(|open| open.view().bytes(&self.shared))
    }

    /// Opens a value that can grow to `pages` pages. No value may be open. `head` bytes are reserved and written on
    /// close.
    pub(crate) fn open_at(
        &mut self,
        key: [u8; OPEN_KEY_BYTES],
        pages: u32,
        head: usize,
        weight: Weight,
    ) -> Result<(), Error> {
        assert!(self.open.is_none(), "one value is open at a time");
        self.check_usable()?;
        let slot = self.pages.alloc(pages)?;
        let run = self.pages.arena().open(slot, pages, RUN_HEADER_BYTES + head);
        self.open = Some(OpenValue { key, weight, head, run });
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
        self.pages.arena().append(&mut open.run, front);
        self.pages.arena().prepend(&mut open.run, back);
        Ok(())
    }

    /// Closes the open value and puts it under its key: `head`, then the front, then the back.
    pub(crate) fn close_open(&mut self, bucket: Bucket, head: &[u8]) -> Result<(), Error> {
        self.check_usable()?;
        let Some(OpenValue { key, weight, head: reserved, mut run }) = self.open.take() else {
            return Ok(());
        };
        assert_eq!(head.len(), reserved, "the head has the reserved length");
        let slot = run.slot();
        let pages = run.pages();
        let back = self.shared.arena().part(slot, run.gap().end..pages as usize * PAGE_BYTES);
        self.pages.arena().append(&mut run, [back]);
        let len = u32::try_from(run.gap().start - RUN_HEADER_BYTES).expect("a run is shorter than 4 GiB");
        let mut start = vec![0; RUN_HEADER_BYTES];
        put_u32(&mut start, 4, len);
        start.extend_from_slice(head);
        let used = self.pages.arena().close(run, &start);
        if used < pages {
            self.pages.retire_slots(slot + used, pages - used);
        }
        let run = RunRef { page: Ref::arena(slot), len, checksum: 0 };
        self.queue_early_write(bucket, key.to_vec(), run);
        self.put_run(bucket, &key, run, weight)
    }
}
