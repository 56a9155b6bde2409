//! A [`Page`], and the parts of it that never change while it is read.
#![expect(unsafe_code, reason = "a slice must not cover the gap; each block has its safety argument")]

use std::ops::Range;

use super::cell::POINTER_BYTES;
use super::header::HEADER_BYTES;
use super::{COVERED_OFFSET, HeaderOffset, NEWEST_EPOCH, patches};
use crate::limits::PAGE_BYTES;
use crate::mmap::{PageBytes, SharedPage, WriterPage};

/// A leaf or branch with a valid structure: built in memory, or validated after its checksum.
///
/// A mapped page can become corrupt after that. So no method panics: a field that reaches beyond its part reads as
/// zeros, and a key or value that reaches beyond it is empty.
#[derive(Clone, Copy)]
pub(crate) struct Page<'a> {
    bytes: SharedPage<'a>,
    version: Version,
}

/// Which contents of a leaf in the arena are meant: the offset of a header, and above its bits the newest epoch whose
/// patches count. That is zero if the page has no patches. With one word for both, a [`Page`] fits in two registers.
#[derive(Clone, Copy)]
struct Version(u64);

impl Version {
    const EPOCH_SHIFT: u32 = PAGE_BYTES.ilog2();

    #[inline(always)]
    fn new(header: HeaderOffset, epoch: u64) -> Version {
        Version(epoch << Version::EPOCH_SHIFT | header.get() as u64)
    }

    #[inline(always)]
    fn epoch(self) -> u64 {
        self.0 >> Version::EPOCH_SHIFT
    }
}

impl<'a> Page<'a> {
    /// A page that has its header at the start, and no patches.
    #[inline]
    pub(crate) fn new(bytes: &'a PageBytes) -> Self {
        Page { bytes: SharedPage::of(bytes), version: Version::new(HeaderOffset::START, 0) }
    }

    /// A page of the arena, as the view of `epoch` contains it.
    ///
    /// # Safety
    ///
    /// `bytes` must be in the arena. Either they do not change during `'a`, or they are a [held](crate::mmap) leaf to
    /// which a view that lives for `'a` refers with this `header`.
    #[inline]
    pub(crate) unsafe fn in_arena(bytes: SharedPage<'a>, header: HeaderOffset, epoch: u64) -> Self {
        // SAFETY: the caller guarantees it.
        let has_patches = unsafe { patches::lowest_patch(bytes, header) }.is_some();
        Page { bytes, version: Version::new(header, if has_patches { epoch } else { 0 }) }
    }

    /// A page of the arena with all its patches.
    #[inline]
    pub(crate) fn of_writer(page: WriterPage<'a>, header: HeaderOffset) -> Self {
        // SAFETY: a `WriterPage` is in the arena, and does not change.
        unsafe { Page::in_arena(page.shared(), header, NEWEST_EPOCH) }
    }

    #[inline(always)]
    pub(super) fn shared(self) -> SharedPage<'a> {
        self.bytes
    }

    /// The newest epoch whose patches count.
    #[inline(always)]
    pub(super) fn epoch(self) -> u64 {
        self.version.epoch()
    }

    #[inline(always)]
    pub(crate) fn header(self) -> HeaderOffset {
        HeaderOffset::from_low_bits(self.version.0)
    }

    /// Whether the leaf had patches when it was visited.
    #[inline(always)]
    pub(crate) fn has_patches(self) -> bool {
        self.version.epoch() != 0
    }

    #[inline(always)]
    pub(in crate::btree) fn prefetch(self, bytes: Range<usize>) {
        self.bytes.prefetch(bytes);
    }

    #[inline(always)]
    pub(in crate::btree) fn prefetch_line(self, at: usize) {
        self.bytes.prefetch(at..at + 1);
    }
}

/// The parts on both sides of the gap. The writer changes none of them while a view uses this header.
impl<'a> Page<'a> {
    /// The header without the checksum field, which a patch changes.
    #[inline(always)]
    pub(super) fn header_bytes(self) -> &'a [u8] {
        let start = self.header().get() + COVERED_OFFSET;
        // SAFETY: the range lies between the checksum field and the gap.
        unsafe { self.bytes.get(start, HEADER_BYTES - COVERED_OFFSET) }.unwrap_or_default()
    }

    /// [`Page::header_bytes`], the common prefix and the pointers.
    #[inline]
    pub(crate) fn header_and_pointers(self) -> &'a [u8] {
        let start = self.header().get() + COVERED_OFFSET;
        // SAFETY: the range lies between the checksum field and the gap.
        unsafe { self.bytes.get(start, self.pointers_end() - start) }.unwrap_or_default()
    }

    #[inline]
    pub(crate) fn common_prefix(self) -> &'a [u8] {
        // SAFETY: the range lies between the checksum field and the gap.
        unsafe { self.bytes.get(self.common_prefix_start(), self.common_prefix_len()) }.unwrap_or_default()
    }

    /// The pointer to the cell `index`; `None` if there is no such cell.
    #[inline(always)]
    pub(super) fn pointer(self, index: usize) -> Option<&'a [u8]> {
        if index >= self.len() {
            return None;
        }
        // SAFETY: the pointer of an existing cell lies between the checksum field and the gap.
        unsafe { self.bytes.get(self.pointer_offset(index), POINTER_BYTES) }
    }

    /// All pointers, for a caller that reads several.
    #[inline(always)]
    pub(super) fn pointers(self) -> &'a [[u8; POINTER_BYTES]] {
        // SAFETY: the range lies between the checksum field and the gap.
        let bytes = unsafe { self.bytes.get(self.pointers_start(), self.len() * POINTER_BYTES) };
        bytes.map_or(&[], |bytes| bytes.as_chunks().0)
    }

    /// The bytes from `at` to the end of the page; empty if that is not in the cell area.
    #[inline(always)]
    pub(super) fn cells_from(self, at: usize) -> &'a [u8] {
        if at < self.cells_start() || at > PAGE_BYTES {
            std::hint::cold_path();
            return &[];
        }
        // SAFETY: the range lies after the gap.
        unsafe { self.bytes.get(at, PAGE_BYTES - at) }.unwrap_or_default()
    }
}

/// Bytes in a part of a page; empty if they reach beyond it.
#[inline(always)]
pub(super) fn slice(part: &[u8], at: usize, len: usize) -> &[u8] {
    part.get(at..at + len).unwrap_or_default()
}

/// A field in a part of a page; zeros if it reaches beyond it.
#[inline(always)]
pub(super) fn field<const N: usize>(part: &[u8], at: usize) -> [u8; N] {
    slice(part, at, N).first_chunk().copied().unwrap_or([0; N])
}

#[inline(always)]
pub(super) fn u16_field(part: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(field(part, at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::btree::page::Shape;
    use crate::btree::page::build::{Entry, build};
    use crate::schema::KEYS;

    #[test]
    fn no_index_and_no_offset_leads_into_the_gap() {
        let entries = [b"a", b"b"].map(|key| Entry::new(key, &[1, 0], b"v"));
        let mut bytes = [0; PAGE_BYTES];
        assert!(build(&mut bytes, Shape::new(KEYS, 0), &entries, 0));
        let gap = Page::new(&bytes).pointers_end()..Page::new(&bytes).cells_start();
        // These bytes look like pointers to cells in the gap.
        bytes[gap.clone()].fill(1);

        let page = Page::new(&bytes);
        for index in (entries.len()..PAGE_BYTES).chain([usize::MAX]) {
            assert_eq!(page.cell_offset(index), PAGE_BYTES);
            assert!(page.suffix(index).is_empty() && page.value_part(index).is_empty());
        }
        assert!(gap.into_iter().all(|at| page.cells_from(at).is_empty()));
    }
}
