//! Sorting by revision in bounded memory.
//!
//! A full buffer is sorted and written to a temporary file as a *chunk*, and the chunks are merged at the end. If that is
//! impossible, as on a full disk, the sorter forgets its highest revisions and accepts only lower ones. Its caller then
//! offers everything again to another sorter, which begins where this one has ended.
//!
//! ```text
//! chunk   blocks
//! block   length of its items u64 | their CRC-32 u32 | items
//! item    revision 16 | length u64 | bytes
//! ```

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use base::thresholds::crossed;

use crate::error::Error;
use crate::mvcc::Revision;
use crate::thresholds::{MAX_SORTER_BYTES, SORTER_BLOCK_BYTES};

const BLOCK_HEADER_BYTES: usize = size_of::<u64>() + size_of::<u32>();
/// The blocks of the merge may take as much memory as the buffer, but there can always be this many chunks.
const MIN_CHUNKS: usize = 16;

/// An item in the buffer.
struct Slot {
    revision: Revision,
    bytes: Range<usize>,
}

/// Collects items. No two have the same revision.
pub(super) struct Sorter {
    max_bytes: usize,
    /// It has all offered items of these revisions.
    revisions: Range<Revision>,
    bytes: Vec<u8>,
    slots: Vec<Slot>,
    file: Option<File>,
    /// Their places in the file.
    chunks: Vec<Range<u64>>,
    has_failed_to_write: bool,
}

impl Sorter {
    pub(super) fn new(revisions: Range<Revision>, max_bytes: usize) -> Sorter {
        Sorter {
            max_bytes,
            revisions,
            bytes: Vec::new(),
            slots: Vec::new(),
            file: None,
            chunks: Vec::new(),
            has_failed_to_write: false,
        }
    }

    pub(super) fn accepts(&self, revision: Revision) -> bool {
        self.revisions.contains(&revision)
    }

    /// Adds an item that it [accepts](Sorter::accepts).
    pub(super) fn push(&mut self, revision: Revision, item: &[u8], new_file: impl FnOnce() -> Option<File>) {
        debug_assert!(self.accepts(revision), "{revision:?} is not in {:?}", self.revisions);
        self.slots.push(Slot { revision, bytes: self.bytes.len()..self.bytes.len() + item.len() });
        self.bytes.extend_from_slice(item);
        if self.bytes.len() + self.slots.len() * size_of::<Slot>() <= self.max_bytes {
            return;
        }

        crossed!(MAX_SORTER_BYTES, self.slots.pop());
        self.slots.sort_unstable_by_key(|slot| slot.revision);
        self.has_failed_to_write = self.has_failed_to_write || self.write_chunk(new_file).is_none();
        if self.has_failed_to_write {
            self.forget_highest();
        }
    }

    /// Empties the sorted buffer. `None` if it cannot.
    fn write_chunk(&mut self, new_file: impl FnOnce() -> Option<File>) -> Option<()> {
        if self.file.is_none() {
            self.file = new_file();
        }
        let file = self.file.as_ref()?;
        let start = self.chunks.last().map_or(0, |last| last.end);
        // The store keeps at least half of the free space.
        let disk = rustix::fs::fstatvfs(file).ok()?;
        let has_room = start + 2 * self.max_bytes as u64 <= disk.f_bavail.saturating_mul(disk.f_frsize);
        if !has_room || self.chunks.len() >= (self.max_bytes / SORTER_BLOCK_BYTES.get()).max(MIN_CHUNKS) {
            return None;
        }

        let mut end = start;
        let mut block = vec![0; BLOCK_HEADER_BYTES];
        for (index, slot) in self.slots.iter().enumerate() {
            block.extend_from_slice(&slot.revision.to_key());
            block.extend_from_slice(&(slot.bytes.len() as u64).to_le_bytes());
            block.extend_from_slice(&self.bytes[slot.bytes.clone()]);
            if block.len() >= SORTER_BLOCK_BYTES.get() || index + 1 == self.slots.len() {
                let (header, items) = block.split_at_mut(BLOCK_HEADER_BYTES);
                header.copy_from_slice(&header_of(items));
                // Beyond `ulimit -f` the write would end the process.
                base::files::check_file_size(end + block.len() as u64).ok()?;
                file.write_all_at(&block, end).ok()?;
                end += block.len() as u64;
                block.truncate(BLOCK_HEADER_BYTES);
            }
        }
        self.chunks.push(start..end);
        self.slots.clear();
        self.bytes.clear();
        Some(())
    }

    /// Frees a quarter of the sorted buffer. The lowest item stays, however large it is.
    fn forget_highest(&mut self) {
        let mut bytes = 0;
        let fits = |slot: &&Slot| {
            bytes += slot.bytes.len() + size_of::<Slot>();
            bytes <= self.max_bytes / 4 * 3
        };
        let kept = self.slots.iter().take_while(fits).count().max(1);
        let Some(first_forgotten) = self.slots.get(kept) else { return };
        self.revisions.end = first_forgotten.revision;
        self.slots.truncate(kept);

        self.slots.sort_unstable_by_key(|slot| slot.bytes.start);
        let mut end = 0;
        for slot in &mut self.slots {
            self.bytes.copy_within(slot.bytes.clone(), end);
            slot.bytes = end..end + slot.bytes.len();
            end = slot.bytes.end;
        }
        self.bytes.truncate(end);
    }

    pub(super) fn finish(self) -> Result<Sorted, Error> {
        let Sorter { revisions, bytes, mut slots, file, chunks, .. } = self;
        slots.sort_unstable_by_key(|slot| Reverse(slot.revision));
        let readers = chunks.into_iter().map(|unread| ChunkReader { unread, block: Vec::new(), item: 0..0 });
        let mut sorted = Sorted {
            end: revisions.end,
            bytes,
            slots,
            file,
            readers: readers.collect(),
            next_of_chunks: BinaryHeap::new(),
        };
        (0..sorted.readers.len()).try_for_each(|chunk| sorted.advance_chunk(chunk))?;
        Ok(sorted)
    }
}

fn header_of(items: &[u8]) -> [u8; BLOCK_HEADER_BYTES] {
    let mut header = [0; BLOCK_HEADER_BYTES];
    let (len, checksum) = header.split_at_mut(size_of::<u64>());
    len.copy_from_slice(&(items.len() as u64).to_le_bytes());
    checksum.copy_from_slice(&crc32fast::hash(items).to_le_bytes());
    header
}

/// The items of a [`Sorter`], ascending.
pub(super) struct Sorted {
    /// It lacks the items from this revision on.
    pub(super) end: Revision,
    bytes: Vec<u8>,
    /// Descending.
    slots: Vec<Slot>,
    file: Option<File>,
    readers: Vec<ChunkReader>,
    /// The revision of each reader's item, and the reader's index.
    next_of_chunks: BinaryHeap<Reverse<(Revision, usize)>>,
}

impl Sorted {
    /// The lowest item that is left.
    pub(super) fn first(&self) -> Option<(Revision, &[u8])> {
        let first = match self.first_chunk() {
            Some((revision, chunk)) => (revision, self.readers[chunk].item()),
            None => self.slots.last().map(|slot| (slot.revision, &self.bytes[slot.bytes.clone()]))?,
        };
        Some(first).filter(|(revision, _)| *revision < self.end)
    }

    pub(super) fn remove_first(&mut self) -> Result<(), Error> {
        let Some((_, chunk)) = self.first_chunk() else {
            self.slots.pop();
            return Ok(());
        };
        self.next_of_chunks.pop();
        self.advance_chunk(chunk)
    }

    /// The chunk with the lowest item, unless the buffer has that.
    fn first_chunk(&self) -> Option<(Revision, usize)> {
        let Reverse((revision, chunk)) = *self.next_of_chunks.peek()?;
        self.slots.last().is_none_or(|slot| revision < slot.revision).then_some((revision, chunk))
    }

    fn advance_chunk(&mut self, chunk: usize) -> Result<(), Error> {
        let file = self.file.as_ref().expect("a chunk has a file");
        let reader = &mut self.readers[chunk];
        let offset = reader.unread.start;
        let next = reader.advance(file).map_err(|error| {
            Error::io("read", offset, error).with_file_name("a temporary file beside the database")
        })?;
        self.next_of_chunks.extend(next.map(|revision| Reverse((revision, chunk))));
        Ok(())
    }
}

struct ChunkReader {
    unread: Range<u64>,
    /// The items of the current block.
    block: Vec<u8>,
    /// The bytes of the current item in `block`.
    item: Range<usize>,
}

impl ChunkReader {
    fn item(&self) -> &[u8] {
        &self.block[self.item.clone()]
    }

    /// Moves to the next item, and returns its revision.
    fn advance(&mut self, file: &File) -> io::Result<Option<Revision>> {
        if self.item.end == self.block.len() {
            if self.unread.is_empty() {
                return Ok(None);
            }
            if !self.block.is_empty() {
                crossed!(SORTER_BLOCK_BYTES, return Ok(None));
            }
            self.read_block(file)?;
        }
        let parse = || {
            let (key, rest) = self.block[self.item.end..].split_first_chunk::<{ size_of::<u128>() }>()?;
            let (len, rest) = rest.split_first_chunk()?;
            let item = rest.get(..usize::try_from(u64::from_le_bytes(*len)).ok()?)?;
            let start = self.block.len() - rest.len();
            Some((Revision::from_key(key)?, start..start + item.len()))
        };
        let (revision, item) = parse().ok_or_else(changed_block)?;
        self.item = item;
        Ok(Some(revision))
    }

    fn read_block(&mut self, file: &File) -> io::Result<()> {
        let mut header = [0; BLOCK_HEADER_BYTES];
        file.read_exact_at(&mut header, self.unread.start)?;
        let start = self.unread.start + BLOCK_HEADER_BYTES as u64;
        let len = u64::from_le_bytes(*header.first_chunk().expect("the header begins with the length"));
        if len > self.unread.end.saturating_sub(start) {
            return Err(changed_block());
        }
        self.item = 0..0;
        self.block.resize(len as usize, 0);
        file.read_exact_at(&mut self.block, start)?;
        if header != header_of(&self.block) {
            return Err(changed_block());
        }
        self.unread.start = start + len;
        Ok(())
    }
}

fn changed_block() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the bytes differ from those that were written")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ITEMS: i64 = 3000;
    const ALL: Range<Revision> = Revision::new(0, 0)..Revision::END;

    fn item(main: i64) -> Vec<u8> {
        vec![main as u8; if main % 1000 == 7 { 3 * SORTER_BLOCK_BYTES.get() } else { main as usize % 200 }]
    }

    fn fill(revisions: Range<Revision>, max_bytes: usize, new_file: &dyn Fn() -> Option<File>) -> Sorter {
        let mut sorter = Sorter::new(revisions, max_bytes);
        for revision in (0..ITEMS).map(|number| Revision::new(number * 1237 % ITEMS, 1)) {
            if sorter.accepts(revision) {
                sorter.push(revision, &item(revision.main), new_file);
            }
            assert!(sorter.bytes.len() <= max_bytes || sorter.slots.len() == 1);
        }
        sorter
    }

    /// Checks the items, and returns the number of sorters that they have needed.
    fn count_passes(max_bytes: usize, new_file: &dyn Fn() -> Option<File>) -> usize {
        let (mut rest, mut next, mut passes) = (ALL, 0, 0);
        while !rest.is_empty() {
            let mut sorted = fill(rest.clone(), max_bytes, new_file).finish().unwrap();
            while let Some(found) = sorted.first() {
                assert!(found == (Revision::new(next, 1), &item(next)[..]), "item {next}");
                sorted.remove_first().unwrap();
                next += 1;
            }
            rest.start = sorted.end;
            passes += 1;
        }
        assert_eq!(next, ITEMS);
        passes
    }

    #[test]
    fn sorts_in_memory_in_a_file_or_in_passes() {
        let temporary = || tempfile::tempfile().ok();
        assert_eq!(count_passes(2 << 20, &|| panic!("the memory suffices")), 1);
        assert_eq!(count_passes(100 << 10, &temporary), 1);
        let with_few_chunks = count_passes(8 << 10, &temporary);
        assert!((2..count_passes(8 << 10, &|| None)).contains(&with_few_chunks));

        let read_only = tempfile::NamedTempFile::new().unwrap();
        assert!(count_passes(100 << 10, &|| File::open(read_only.path()).ok()) > 1);
    }

    #[test]
    fn a_changed_file_is_an_error() {
        for offset in [0, 7, 9, 20, 5000] {
            let sorter = fill(ALL, 100 << 10, &|| tempfile::tempfile().ok());
            let (file, mut byte) = (sorter.file.as_ref().unwrap(), [0]);
            file.read_exact_at(&mut byte, offset).unwrap();
            file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
            assert!(matches!(sorter.finish(), Err(Error::Io { .. })), "offset {offset}");
        }
    }
}
