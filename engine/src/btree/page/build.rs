//! Building a whole page from a list of entries, and choosing where to split a list that needs two pages.

use super::cell::{POINTER_BYTES, cell_bytes};
use super::edit::push_cell;
use super::header::{self, HEADER_BYTES};
use super::{Page, Shape};
use crate::limits::PAGE_BYTES;
use crate::mmap::PageBytes;

/// The contents of a cell. The key is in two parts, as the page that it came from stores it.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) prefix: &'a [u8],
    pub(crate) suffix: &'a [u8],
    /// The value word in a leaf, and the child in a branch.
    pub(crate) fixed: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl<'a> Entry<'a> {
    #[inline]
    pub(crate) fn new(key: &'a [u8], fixed: &'a [u8], value: &'a [u8]) -> Entry<'a> {
        Entry { prefix: &[], suffix: key, fixed, value }
    }

    /// An entry of a branch. `child` is an encoded [`Child`](super::Child).
    pub(crate) fn of_child(separator: &'a [u8], child: &'a [u8]) -> Entry<'a> {
        Entry::new(separator, child, &[])
    }

    #[inline]
    pub(crate) fn key_len(&self) -> usize {
        self.prefix.len() + self.suffix.len()
    }

    pub(crate) fn key(&self) -> Vec<u8> {
        [self.prefix, self.suffix].concat()
    }

    /// The same entry without the first `bytes` bytes of its key.
    fn without_key_bytes(self, bytes: usize) -> Entry<'a> {
        match bytes.checked_sub(self.prefix.len()) {
            Some(of_suffix) => Entry { prefix: &[], suffix: &self.suffix[of_suffix..], ..self },
            None => Entry { prefix: &self.prefix[bytes..], ..self },
        }
    }

    /// The length of a cell that has the whole key.
    #[inline]
    pub(super) fn cell_bytes(&self) -> usize {
        cell_bytes(self.fixed.len(), self.key_len(), self.value.len())
    }

    /// The length of that cell and its pointer.
    #[inline]
    pub(super) fn stored_bytes(&self) -> usize {
        POINTER_BYTES + self.cell_bytes()
    }
}

impl<'a> Page<'a> {
    pub(crate) fn entry(self, index: usize) -> Entry<'a> {
        // The first separator of a branch is empty, so it lacks the common prefix too.
        let is_first_separator = index == 0 && !self.is_leaf();
        Entry {
            prefix: if is_first_separator { &[] } else { self.common_prefix() },
            suffix: self.suffix(index),
            fixed: self.fixed_part(index),
            value: self.value_part(index),
        }
    }

    /// All entries, in key order.
    pub(crate) fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        (0..self.len()).map(move |index| self.entry(index))
    }

    /// The key of the cell that follows `index`; `None` for the last cell.
    pub(crate) fn key_after(self, index: usize) -> Option<Vec<u8>> {
        if index + 1 < self.len() { Some(self.entry(index + 1).key()) } else { None }
    }
}

/// The number of bytes with which both keys begin.
pub(crate) fn common_prefix_len(a: &Entry<'_>, b: &Entry<'_>) -> usize {
    let left = a.prefix.iter().chain(a.suffix);
    let right = b.prefix.iter().chain(b.suffix);
    left.zip(right).take_while(|(x, y)| x == y).count()
}

/// The length of the common prefix of a page with these entries; `None` if they do not fit with `slack` bytes to spare.
fn measure(shape: Shape, entries: &[Entry<'_>], slack: usize) -> Option<usize> {
    let (without_key, with_key) = entries.split_at(shape.first_key_index().min(entries.len()));
    // The keys are sorted, so the first and the last one decide what all have in common.
    let prefix_len = match (with_key.first(), with_key.last()) {
        (Some(first), Some(last)) => common_prefix_len(first, last),
        _ => 0,
    };

    let mut bytes = HEADER_BYTES + prefix_len;
    for entry in without_key {
        bytes += entry.stored_bytes() - entry.key_len();
    }
    for entry in with_key {
        bytes += entry.stored_bytes() - prefix_len;
    }
    (bytes + slack <= PAGE_BYTES).then_some(prefix_len)
}

/// Builds a page. Returns false, without a change, if the entries do not fit with `slack` bytes to spare.
pub(crate) fn build(bytes: &mut PageBytes, shape: Shape, entries: &[Entry<'_>], slack: usize) -> bool {
    let Some(prefix_len) = measure(shape, entries, slack) else { return false };

    bytes.fill(0);
    header::set_kind_and_shape(bytes, shape.kind(), shape);
    header::set_common_prefix_len(bytes, prefix_len);
    header::set_cells_start(bytes, PAGE_BYTES);
    if let Some(entry) = entries.get(shape.first_key_index()) {
        let key = entry.key();
        bytes[HEADER_BYTES..HEADER_BYTES + prefix_len].copy_from_slice(&key[..prefix_len]);
    }

    for (index, entry) in entries.iter().enumerate() {
        let omitted = if index < shape.first_key_index() { entry.key_len() } else { prefix_len };
        push_cell(bytes, index, &entry.without_key_bytes(omitted));
    }
    true
}

/// The index of the first entry of the right page, for entries that need two pages. It is as near as possible to
/// `preferred`, or else to the middle of their bytes.
pub(crate) fn split_index(shape: Shape, entries: &[Entry<'_>], preferred: Option<usize>) -> usize {
    let last = entries.len() - 1;
    let is_possible = |index: usize| {
        (1..=last).contains(&index)
            && measure(shape, &entries[..index], 0).is_some()
            && measure(shape, &entries[index..], 0).is_some()
    };

    let best = preferred.unwrap_or_else(|| middle_by_size(entries)).clamp(1, last);
    for distance in 0..entries.len() {
        if distance <= best && is_possible(best - distance) {
            return best - distance;
        }
        if is_possible(best + distance) {
            return best + distance;
        }
    }
    // An entry that shortens the common prefix is first or last. Splitting it off leaves a page that fitted before.
    unreachable!("a full page and one entry make two pages")
}

/// The index of the first entry whose middle is beyond half of all bytes.
fn middle_by_size(entries: &[Entry<'_>]) -> usize {
    let total: usize = entries.iter().map(Entry::stored_bytes).sum();
    let mut sum = 0;
    for (index, entry) in entries.iter().enumerate() {
        sum += entry.stored_bytes();
        if 2 * sum - entry.stored_bytes() > total {
            return index;
        }
    }
    entries.len() - 1
}
