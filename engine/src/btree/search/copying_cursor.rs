//! A cursor for callers that copy, send or hash what they read.
//!
//! It copies each page and span out of the file and verifies the copy. So its results are correct however long the
//! caller takes between two steps, and whatever happens to the file meanwhile.

use super::cursor::Direction;
use super::read::BucketView;
use crate::btree::Weight;
use crate::btree::cache::page_cache::ScanReadAhead;
use crate::btree::cache::scan_pages::DirectReader;
use crate::btree::page::span::{self, SPAN_HEADER_BYTES};
use crate::btree::page::{ExpectedPage, Page, SpanRef, Value};
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::PageBytes;

/// A cursor that has copied this much counts as a long scan. A compression job copies less.
const LONG_SCAN_BYTES: u64 = 8 << 20;

/// A position in one bucket, which only moves forward. An error makes it unpositioned.
pub(crate) struct CopyingCursor<'t> {
    bucket: BucketView<'t>,
    /// The path from the root to a leaf; empty if unpositioned.
    frames: Vec<Frame>,
    key: Vec<u8>,
    /// The span of the current entry, once [`CopyingCursor::load`] has copied it.
    span: Vec<u8>,
    /// The read-ahead for the children of branches, and for the spans of leaves.
    children: ScanReadAhead,
    spans: ScanReadAhead,
    copied_bytes: u64,
    direct: DirectReader,
}

/// The copy of a page on the path, and the index of the cell that the cursor is in or below.
struct Frame {
    bytes: Box<PageBytes>,
    index: usize,
}

impl Frame {
    fn page(&self) -> Page<'_> {
        Page::new(&self.bytes)
    }
}

impl<'t> CopyingCursor<'t> {
    pub(crate) fn new(bucket: BucketView<'t>) -> Self {
        CopyingCursor {
            bucket,
            frames: Vec::new(),
            key: Vec::new(),
            span: Vec::new(),
            children: ScanReadAhead::default(),
            spans: ScanReadAhead::default(),
            copied_bytes: 0,
            direct: DirectReader::default(),
        }
    }

    /// Moves to the first key >= `key`. Returns false, and becomes unpositioned, if there is none.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<bool, Error> {
        self.frames.clear();
        if let Some(root) = self.bucket.expected_root() {
            self.descend(root, key)?;
        }
        self.load_current()
    }

    /// Moves to the next key. After the last key the cursor becomes unpositioned and stays so.
    pub(crate) fn next(&mut self) -> Result<bool, Error> {
        base::threads::pace_item(self.span.len());
        if let Some(leaf) = self.frames.last_mut() {
            leaf.index += 1;
        }
        self.load_current()
    }

    /// The current key; empty if unpositioned.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// The weight of the current entry; dead if unpositioned.
    pub(crate) fn weight(&self) -> Weight {
        self.frames.last().map_or(Weight::Dead, |leaf| leaf.page().weight(leaf.index))
    }

    /// The length of the current value, without reading the value; 0 if unpositioned.
    pub(crate) fn value_len(&self) -> usize {
        self.frames.last().map_or(0, |leaf| leaf.page().value(leaf.index).len())
    }

    /// Copies and verifies the current value, for [`CopyingCursor::value`].
    pub(crate) fn load(&mut self) -> Result<(), Error> {
        let Some(leaf) = self.frames.last() else { return Ok(()) };
        let page = leaf.page();
        let Some(span) = page.span(leaf.index) else { return Ok(()) };
        let BucketView { pager, context, .. } = self.bucket;
        pager.check_len(span)?;
        self.copied_bytes += span.len() as u64;

        let reads_directly = self.copied_bytes > LONG_SCAN_BYTES
            && !self.direct.has_failed()
            && context.mode.may_wait()
            && pager.reads_directly();
        self.spans.stops_at_direct_reads = reads_directly;
        if reads_directly
            && let SpanRef::File(span) = span
            && let following = page.file_ranges_from(leaf.index + 1)
            && let Some(bytes) = self.direct.read(pager, span.range(), span.checksum, following)
            && span::value_len(bytes) == span.len
        {
            bytes.clone_into(&mut self.span);
            return Ok(());
        }

        self.spans.step(&self.bucket, page, leaf.index, Direction::Forward);
        self.span.resize(span.pages() as usize * PAGE_BYTES, 0);
        if let Err(error) = pager.copy_span(span, &mut self.span, context) {
            self.frames.clear();
            return Err(error);
        }
        Ok(())
    }

    /// The current value, after [`CopyingCursor::load`]; empty if unpositioned.
    pub(crate) fn value(&self) -> &[u8] {
        match self.frames.last().map(|leaf| leaf.page().value(leaf.index)) {
            Some(Value::Inline(bytes)) => bytes,
            Some(Value::Span(span)) => &self.span[SPAN_HEADER_BYTES..][..span.len()],
            None => &[],
        }
    }

    /// Pushes the path from a page to the position of `key` in its leaf. Each step lowers the level by one.
    fn descend(&mut self, mut expected: ExpectedPage, key: &[u8]) -> Result<(), Error> {
        loop {
            let mut bytes = Box::new([0; PAGE_BYTES]);
            if let Err(error) = self.bucket.pager.copy_page(expected, &mut bytes, self.bucket.context) {
                self.frames.clear();
                return Err(error);
            }
            let page = Page::new(&bytes);
            if page.is_leaf() {
                let index = page.lower_bound(key);
                self.frames.push(Frame { bytes, index });
                return Ok(());
            }
            let index = page.child_for(key);
            expected = self.bucket.expected_child(page, index);
            self.frames.push(Frame { bytes, index });
        }
    }

    /// Moves on to the next leaf if the position is at the end of one, and builds the key.
    fn load_current(&mut self) -> Result<bool, Error> {
        self.key.clear();
        self.span.clear();
        while let Some(frame) = self.frames.last() {
            let page = frame.page();
            if frame.index == page.len() {
                self.frames.pop();
                if let Some(parent) = self.frames.last_mut() {
                    parent.index += 1;
                }
            } else if page.is_leaf() {
                page.key(frame.index, &mut self.key);
                return Ok(true);
            } else {
                self.children.step(&self.bucket, page, frame.index, Direction::Forward);
                self.descend(self.bucket.expected_child(page, frame.index), &[])?;
            }
        }
        Ok(false)
    }
}
