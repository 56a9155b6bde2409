//! Page writing: edits of single cells in place, and building of whole pages from entries.

use crate::limits::PAGE_BYTES;
use crate::mmap::PageBytes;
use crate::short_bytes::{copy_short, strip_prefix};

use super::page::{Child, HEADER_BYTES, Kind, Page, Ref, RunRef, SLOT_BYTES, checksum, hint};
use super::space::previous_copies::Lines;

/// A copy removes the gaps between cells if that frees this much.
const MIN_PACKED_BYTES: usize = PAGE_BYTES / 16;

/// A cell has at least four bytes.
const MAX_CELLS: usize = PAGE_BYTES / (SLOT_BYTES + 4);

/// An entry to be written into a page. The key is in two parts, as its source page stored it.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) prefix: &'a [u8],
    pub(crate) suffix: &'a [u8],
    /// The fixed part of the cell: the value word in a leaf, the child in a branch.
    pub(crate) fixed: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(crate) fn key_len(&self) -> usize {
        self.prefix.len() + self.suffix.len()
    }

    /// Key bytes from `skip` on, in two parts.
    fn tail(&self, skip: usize) -> (&'a [u8], &'a [u8]) {
        match skip.checked_sub(self.prefix.len()) {
            Some(rest) => (&[], &self.suffix[rest..]),
            None => (&self.prefix[skip..], self.suffix),
        }
    }

    pub(crate) fn key(&self) -> Vec<u8> {
        [self.prefix, self.suffix].concat()
    }

    /// The size of slot and cell, without prefix compression.
    fn bytes(&self) -> usize {
        SLOT_BYTES + 2 + self.fixed.len() + self.key_len() + self.value.len()
    }
}

/// The header fields that identify a page's position in a tree.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) kind: Kind,
    pub(crate) bucket: u8,
    pub(crate) level: u8,
}

impl Shape {
    pub(crate) fn at(bucket: u8, level: u8) -> Shape {
        Shape { kind: if level == 0 { Kind::Leaf } else { Kind::Branch }, bucket, level }
    }

    /// The index of the first entry with a key. The first separator of a branch is empty and does not affect the
    /// prefix.
    fn first_key(self) -> usize {
        usize::from(self.kind == Kind::Branch)
    }
}

/// Appends all entries of a page, in order.
pub(crate) fn entries<'a>(page: Page<'a>, into: &mut Vec<Entry<'a>>) {
    for index in 0..page.len() {
        into.push(entry(page, index));
    }
}

pub(crate) fn entry(page: Page<'_>, index: usize) -> Entry<'_> {
    let (fixed, value) = page.body(index);
    // The first separator of a branch covers all smaller keys. Its key is empty, without the prefix.
    let prefix = if index == 0 && !page.is_leaf() { &[][..] } else { page.prefix() };
    Entry { prefix, suffix: page.suffix(index), fixed, value }
}

pub(crate) fn common_prefix_len(a: &Entry<'_>, b: &Entry<'_>) -> usize {
    let left = a.prefix.iter().chain(a.suffix);
    let right = b.prefix.iter().chain(b.suffix);
    left.zip(right).take_while(|(x, y)| x == y).count()
}

/// The common prefix length of a page with these entries; `None` if they do not fit with `slack` bytes to spare.
fn measure(shape: Shape, entries: &[Entry<'_>], slack: usize) -> Option<usize> {
    let keyed = &entries[shape.first_key().min(entries.len())..];
    let prefix = match (keyed.first(), keyed.last()) {
        (Some(first), Some(last)) => common_prefix_len(first, last),
        _ => 0,
    };
    let head: usize = entries[..entries.len() - keyed.len()].iter().map(|e| e.bytes() - e.key_len()).sum();
    let rest: usize = keyed.iter().map(|e| e.bytes() - prefix).sum();
    (HEADER_BYTES + prefix + head + rest + slack <= PAGE_BYTES).then_some(prefix)
}

/// Builds a page. Returns false if the entries do not fit with `slack` bytes to spare.
pub(crate) fn build(out: &mut PageBytes, shape: Shape, entries: &[Entry<'_>], slack: usize) -> bool {
    let Some(prefix) = measure(shape, entries, slack) else { return false };
    out.fill(0);
    out[4] = shape.kind as u8;
    out[5] = shape.bucket;
    out[6] = shape.level;
    if let Some(entry) = entries.get(shape.first_key()) {
        let key = entry.key();
        out[HEADER_BYTES..HEADER_BYTES + prefix].copy_from_slice(&key[..prefix]);
    }
    put_u16(out, 18, prefix);
    put_u16(out, 20, PAGE_BYTES);
    for (index, entry) in entries.iter().enumerate() {
        let tail = if index < shape.first_key() { (&[][..], &[][..]) } else { entry.tail(prefix) };
        push_cell(out, index, tail, entry.fixed, entry.value);
    }
    true
}

/// The index of the first entry of the right page, for entries that need two pages. With `ascending` the left page
/// stays as full as possible.
pub(crate) fn split_at(shape: Shape, entries: &[Entry<'_>], ascending: bool) -> usize {
    let fits = |split_index: usize| {
        measure(shape, &entries[..split_index], 0).is_some()
            && measure(shape, &entries[split_index..], 0).is_some()
    };
    let last = entries.len() - 1;
    if ascending && last > 0 && fits(last) {
        return last;
    }
    let total: usize = entries.iter().map(Entry::bytes).sum();
    let mut sum = 0;
    let middle = entries.iter().position(|entry| {
        sum += entry.bytes();
        sum * 2 >= total
    });
    let middle = middle.unwrap_or(last).clamp(1, last);
    // Try split points outward from the middle by size.
    let outward = (0..entries.len()).flat_map(|d| [middle.checked_sub(d), Some(middle + d)]);
    let mut cuts = outward.flatten().filter(|split_index| (1..=last).contains(split_index));
    // An entry that shortens the prefix is first or last. Splitting it off leaves a page that fitted before.
    cuts.find(|split_index| fits(*split_index)).expect("a full page and one entry make two pages")
}

#[inline]
pub(crate) fn put_u16(bytes: &mut [u8], at: usize, number: usize) {
    let number = u16::try_from(number).expect("offsets in a page fit 16 bits");
    bytes[at..at + 2].copy_from_slice(&number.to_le_bytes());
}

#[inline]
pub(crate) fn put_u32(bytes: &mut [u8], at: usize, number: u32) {
    bytes[at..at + 4].copy_from_slice(&number.to_le_bytes());
}

pub(crate) fn put_u64(bytes: &mut [u8], at: usize, number: u64) {
    bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
}

pub(crate) fn child_bytes(child: Child) -> [u8; 16] {
    let mut bytes = [0; 16];
    put_u32(&mut bytes, 0, child.page.0);
    put_u32(&mut bytes, 4, child.checksum);
    put_u64(&mut bytes, 8, child.count);
    bytes
}

/// Encodes a run reference for a leaf cell.
pub(crate) fn run_bytes(run: RunRef) -> [u8; 12] {
    let mut bytes = [0; 12];
    put_u32(&mut bytes, 0, run.page.0);
    put_u32(&mut bytes, 4, run.len);
    put_u32(&mut bytes, 8, run.checksum);
    bytes
}

/// Adds a slot at `index` and its cell. The caller has checked the space.
fn push_cell(bytes: &mut PageBytes, index: usize, tail: (&[u8], &[u8]), fixed: &[u8], value: &[u8]) {
    let page = Page::new(bytes);
    let key_len = tail.0.len() + tail.1.len();
    let len = 2 + fixed.len() + key_len + value.len();
    let slots_end = page.slots_end();
    let count = page.len();
    let cell = page.heap_start() - len;
    assert!(slots_end + SLOT_BYTES <= cell, "the caller has checked the space");
    let slot = slots_end - (count - index) * SLOT_BYTES;
    if index < count {
        bytes.copy_within(slot..slots_end, slot + SLOT_BYTES);
    }
    let mut at = cell;
    put_u16(bytes, at, key_len);
    at += 2;
    for part in [fixed, tail.0, tail.1, value] {
        copy_short(part, &mut bytes[at..at + part.len()]);
        at += part.len();
    }
    let key = cell + 2 + fixed.len();
    let first = hint(&bytes[key..key + key_len]);
    put_u16(bytes, slot, cell);
    put_u32(bytes, slot + 2, first);
    put_u16(bytes, 16, count + 1);
    put_u16(bytes, 20, cell);
}

/// Inserts an entry at `index`. Returns false, without a change, if the page is full or the key lacks its prefix.
pub(crate) fn insert(bytes: &mut PageBytes, index: usize, key: &[u8], fixed: &[u8], value: &[u8]) -> bool {
    let page = Page::new(bytes);
    let Some(suffix) = strip_prefix(key, page.prefix()) else { return false };
    let need = SLOT_BYTES + 2 + fixed.len() + suffix.len() + value.len();
    if page.used() + need > PAGE_BYTES {
        return false;
    }
    if page.heap_start() - page.slots_end() < need {
        compact(bytes);
    }
    push_cell(bytes, index, (suffix, &[]), fixed, value);
    true
}

/// Removes the gaps between cells. The prefix and the order stay the same.
fn compact(bytes: &mut PageBytes) {
    let old = *bytes;
    pack_cells(Page::new(&old), bytes);
}

/// Writes the cells of `page` without gaps into a page that has a copy of its header. Returns their offset.
fn pack_cells(page: Page<'_>, into: &mut PageBytes) -> usize {
    let slots = HEADER_BYTES + page.prefix_len();
    let mut at = PAGE_BYTES;
    // The lengths come first, because a load that follows a store may have to wait for the address of that store.
    let mut cells = [(0_u16, 0_u16); MAX_CELLS];
    let cells = &mut cells[..page.len()];
    for (index, cell) in cells.iter_mut().enumerate() {
        *cell = (page.cell_at(index) as u16, page.cell_len(index) as u16);
    }
    for (index, &(from, len)) in cells.iter().enumerate() {
        let cell = page.slice(from.into(), len.into());
        at -= cell.len();
        copy_short(cell, &mut into[at..at + cell.len()]);
        put_u16(into, slots + index * SLOT_BYTES, at);
    }
    put_u16(into, 20, at);
    put_u16(into, 22, 0);
    at
}

/// Copies a page in the arena without reading its free bytes. The copy has its header at offset 0.
pub(crate) fn copy(page: Page<'_>, into: &mut PageBytes) {
    let header = page.header_bytes();
    let mut cells = page.heap_start();
    into[..header.len()].copy_from_slice(header);
    if page.dead() < MIN_PACKED_BYTES {
        into[cells..].copy_from_slice(page.slice(cells, PAGE_BYTES - cells));
    } else {
        cells = pack_cells(page, into);
    }
    into[header.len()..cells].fill(0);
}

pub(crate) fn remove(bytes: &mut PageBytes, index: usize) {
    let page = Page::new(bytes);
    let cell = page.cell_at(index);
    let len = page.cell_len(index);
    let slots_end = page.slots_end();
    let count = page.len();
    let heap = page.heap_start();
    let dead = page.dead();
    let slot = slots_end - (count - index) * SLOT_BYTES;
    bytes.copy_within(slot + SLOT_BYTES..slots_end, slot);
    put_u16(bytes, 16, count - 1);
    if cell == heap {
        put_u16(bytes, 20, heap + len);
    } else {
        put_u16(bytes, 22, dead + len);
    }
    if count == 1 {
        // The page is empty: reset the prefix and the cell area.
        put_u16(bytes, 18, 0);
        put_u16(bytes, 20, PAGE_BYTES);
        put_u16(bytes, 22, 0);
    }
}

/// Removes a child from a branch. A child that becomes the first loses its separator.
pub(crate) fn remove_child(bytes: &mut PageBytes, index: usize) {
    remove(bytes, index);
    let page = Page::new(bytes);
    if index == 0 && page.len() > 0 && !page.suffix(0).is_empty() {
        let fixed = child_bytes(page.child(0));
        remove(bytes, 0);
        let end = Page::new(bytes);
        if end.heap_start() - end.slots_end() < SLOT_BYTES + 2 + fixed.len() {
            compact(bytes);
        }
        push_cell(bytes, 0, (&[], &[]), &fixed, &[]);
    }
}

/// Sets an entry of a leaf at the place that a search has `found`. Returns the changed lines, or `None` without a change
/// if the entry does not fit.
#[inline]
pub(crate) fn put(
    bytes: &mut PageBytes,
    found: Result<usize, usize>,
    key: &[u8],
    word: [u8; 2],
    value: &[u8],
) -> Option<Lines> {
    let (page, Ok(index) | Err(index)) = (Page::new(bytes), found);
    let may_compact =
        page.heap_start() - page.slots_end() < SLOT_BYTES + 2 + word.len() + key.len() + value.len();
    if found.is_ok() {
        let (_, old) = page.body(index);
        if old.len() == value.len() {
            let at = page.cell_at(index);
            let end = at + page.cell_len(index);
            bytes[at + 2..at + 4].copy_from_slice(&word);
            bytes[end - value.len()..end].copy_from_slice(value);
            return Some(Lines::NONE.with(at..end));
        }
        if page.used() - old.len() + value.len() > PAGE_BYTES {
            return None;
        }
        remove(bytes, index);
    }
    if !insert(bytes, index, key, &word, value) {
        assert!(found.is_err(), "the space was checked above");
        return None;
    }
    let page = Page::new(bytes);
    let slots_end = page.slots_end();
    let cell = page.cell_at(index);
    let moved_slots = slots_end - (page.len() - index) * SLOT_BYTES..slots_end;
    let lines = Lines::NONE.with(0..HEADER_BYTES).with(moved_slots).with(cell..cell + page.cell_len(index));
    Some(if may_compact { Lines::ALL } else { lines })
}

/// Returns the changed lines.
#[inline]
pub(crate) fn set_child(bytes: &mut PageBytes, index: usize, child: Child) -> Lines {
    let at = Page::new(bytes).cell_at(index) + 2;
    bytes[at..at + 16].copy_from_slice(&child_bytes(child));
    Lines::NONE.with(at..at + 16)
}

pub(crate) fn set_run(bytes: &mut PageBytes, index: usize, run: RunRef) {
    let page = Page::new(bytes);
    let end = page.cell_at(index) + page.cell_len(index);
    bytes[end - 12..end].copy_from_slice(&run_bytes(run));
}

/// Sets a page's generation and checksum before it is written to the file. Returns the checksum.
pub(crate) fn seal(bytes: &mut PageBytes, page: u32, generation: u64) -> u32 {
    assert!(Ref(page).slot().is_none(), "page numbers have 31 bits");
    put_u64(bytes, 8, generation);
    let sum = checksum(bytes, page);
    put_u32(bytes, 0, sum);
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::btree::page::validate;

    #[test]
    fn a_leaf_is_valid_only_if_its_keys_ascend() {
        let keys: [&[u8]; 7] = [b"a", b"a\0", b"a\0\0\0", b"a\0\0\0\0", b"abcdx", b"abcdy", b"b"];
        for (first, second) in keys.into_iter().flat_map(|first| keys.map(|second| (first, second))) {
            let entries = [&b""[..], first, second].map(|suffix| Entry {
                prefix: &[],
                suffix,
                fixed: &[0; 2],
                value: &[],
            });
            let mut bytes = [0; PAGE_BYTES];
            assert!(build(&mut bytes, Shape::at(0, 0), &entries, 0));
            assert_eq!(validate(&bytes).err(), (first >= second).then_some("keys do not ascend"));
        }
    }
}
