//! The writes of an exclusive transaction that no longer fit into its memory.
//!
//! Each full buffer becomes a *sorted file*: a temporary file with writes in key order, and an index (`file.rs`). A
//! newer file hides an older one, and reads find a key's last write there (`merge.rs`). Only the commit passes the
//! writes to the tree, in key order. So it changes each key once, as a small transaction does, and writes each leaf
//! about once.
//!
//! ```text
//!   reads:    buffer -> newest file -> ... -> oldest file -> view
//!   commit:   buffer + all files, merged -> tree
//! ```
//!
//! A file has a deleted range as its two bounds, and the range hides the keys of the older files and the view. So the
//! cost of writing it depends neither on those keys nor on the other files.
//!
//! A buffer whose keys all follow those of the newest file continues that file, so a load in key order has only one.
//!
//! A merge needs one path of blocks for each file. So [`MERGE_WIDTH`] files of one level are merged into one of the
//! next, and the number of files grows only with the logarithm of the size. The files have no names, so a crash leaves
//! nothing.

mod file;
mod merge;
mod temporary_file;
#[cfg(test)]
pub(super) mod tests;

use std::cell::{Cell, OnceCell};
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;

use engine::{End, KeyRange};

use super::writes::{Write, Writes};
use crate::Result;
use crate::store::Store;
use crate::thresholds::{MAX_FILTER_BYTES, MERGE_WIDTH, SEARCHES_PER_MERGED_BLOCK};
use crate::view::owned_iter::Side;
use base::thresholds::crossed;
use file::{FileCursor, FileWriter, SortedFile};
use temporary_file::TemporaryFile;

pub(super) use file::Kind;
pub(super) use merge::{Change, Merge};

/// The sorted files of a transaction.
#[derive(Default)]
pub(super) struct SortedFiles {
    /// From the oldest to the newest. Their levels do not rise.
    files: Vec<Arc<SortedFile>>,
    /// Has the written keys of the files, but not their deleted ranges. The first read within their key ranges builds it,
    /// so a transaction without reads has none.
    filter: OnceCell<KeyFilter>,
    filter_bytes: usize,
    /// The size of the transaction's buffer, if that is below the store's.
    pub(super) max_buffer_bytes: Option<usize>,
    /// The searches that a single file would have saved since the last merge of all files.
    extra_searches: Cell<u64>,
}

/// Writes the newest file of a [`SortedFiles`].
pub(super) struct NewFile<'s> {
    store: &'s Store,
    sorted_files: &'s mut SortedFiles,
    /// It is created for the first cell.
    writer: Option<FileWriter>,
    /// The writer continues the newest file, which it then replaces.
    is_continuation: bool,
}

impl SortedFiles {
    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The last write of a key, also by a deleted range.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Write<'static>>> {
        let may_have_write = self.may_have_write(key)?;
        let files = self.files.iter().filter(|file| may_have_write || file.has_ranges());
        let mut searches = 0;
        let mut found = None;
        for file in files.rev().filter(|file| file.may_contain(key)) {
            searches += 1;
            found = write_in(file, key)?;
            if found.is_some() {
                break;
            }
        }
        self.count_searches(searches);
        Ok(found)
    }

    /// The last writes and the deleted ranges within a half-open range. Later files do not change the result.
    pub(super) fn range(&self, range: &KeyRange, side: Side) -> Result<Merge> {
        let has_one_key =
            matches!(&range.end, End::Before(end) if end.strip_suffix(b"\0") == Some(&range.start));
        let may_have_write = !has_one_key || self.may_have_write(&range.start)?;
        let files = self.files.iter().filter(|file| may_have_write || file.has_ranges());
        let merge = Merge::new(files, range, side)?;
        self.count_searches(merge.searched_files);
        Ok(merge)
    }

    /// The last write of each key and the deleted ranges, in key order.
    pub(super) fn into_merge(self) -> Result<Merge> {
        Merge::new(&self.files, &KeyRange::all(), Side::Front)
    }

    pub(super) fn begin_file<'s>(&'s mut self, store: &'s Store) -> NewFile<'s> {
        let buffer_bytes = self.max_buffer_bytes.unwrap_or(store.sequencer.buffer_bytes);
        self.filter_bytes = (buffer_bytes / 2).min(MAX_FILTER_BYTES.get());
        NewFile { store, sorted_files: self, writer: None, is_continuation: false }
    }

    /// Merges all files once the searches in several of them have taken as long as that will.
    pub(super) fn merge_for_reads(&mut self, store: &Store) {
        let blocks: u64 = self.files.iter().map(|file| file.blocks()).sum();
        if self.files.len() < 2 || self.extra_searches.get() < SEARCHES_PER_MERGED_BLOCK.get() * blocks {
            return;
        }
        self.extra_searches.set(0);
        crossed!(SEARCHES_PER_MERGED_BLOCK, self.files.reverse());
        // After an error, such as on a full disk, the files are unchanged. Reads then only stay slower.
        let _ = self.merge_from(store, 0, self.files[0].level);
    }

    fn may_have_write(&self, key: &[u8]) -> Result<bool> {
        if let Some(filter) = self.filter.get() {
            return Ok(filter.may_contain(key));
        }
        if !self.files.iter().any(|file| file.may_contain(key)) {
            return Ok(false);
        }
        let filter = self.build_filter()?;
        Ok(self.filter.get_or_init(|| filter).may_contain(key))
    }

    fn build_filter(&self) -> Result<KeyFilter> {
        let mut filter = KeyFilter::new(self.filter_bytes);
        crossed!(MAX_FILTER_BYTES, return Ok(filter));
        let mut merge = Merge::new(&self.files, &KeyRange::all(), Side::Front)?;
        while let Some(key) = merge.key() {
            if !merge.is_at_bound() {
                filter.insert(key);
            }
            merge.advance()?;
        }
        Ok(filter)
    }

    fn count_searches(&self, searches: u64) {
        self.extra_searches.set(self.extra_searches.get() + searches.saturating_sub(1));
    }

    fn merge_full_levels(&mut self, store: &Store) -> Result<()> {
        while let Some(first) = self.files.len().checked_sub(MERGE_WIDTH.get()) {
            let level = self.files[first].level;
            if self.files[first..].iter().any(|file| file.level != level) {
                break;
            }
            crossed!(MERGE_WIDTH, self.files.remove(first));
            self.merge_from(store, first, level + 1)?;
        }
        Ok(())
    }

    /// Replaces the file `first` and all newer ones by one file.
    fn merge_from(&mut self, store: &Store, first: usize, level: u32) -> Result<()> {
        let mut writer = FileWriter::new(TemporaryFile::create(store)?);
        let mut merge = Merge::new(&self.files[first..], &KeyRange::all(), Side::Front)?;
        while let Some(key) = merge.key() {
            if merge.is_at_bound() {
                writer.push_bound(key)?;
            } else {
                writer.push(key, &merge.write()?)?;
            }
            merge.advance()?;
        }
        let file = writer.finish(level)?;
        self.files.truncate(first);
        self.files.push(Arc::new(file));
        Ok(())
    }
}

/// What one file does to a key.
fn write_in(file: &Arc<SortedFile>, key: &[u8]) -> Result<Option<Write<'static>>> {
    let mut cursor = FileCursor::at_or_after(file, key)?;
    while cursor.key() == Some(key) {
        if !cursor.is_at_bound() {
            return Ok(Some(cursor.write()?.into_owned()));
        }
        cursor.advance(Side::Front)?;
    }
    Ok(cursor.is_in_deleted_range(Side::Front).then_some(Write::DELETION))
}

impl NewFile<'_> {
    /// Writes a whole buffer.
    pub(super) fn write_all(mut self, writes: &Writes) -> Result<()> {
        let mut bounds = writes.deleted.bounds().peekable();
        for (key, write) in writes.in_key_order() {
            while let Some(bound) = bounds.next_if(|bound| *bound <= key) {
                self.writer_from(bound)?.push_bound(bound)?;
            }
            self.push(key, &write)?;
        }
        for bound in bounds {
            self.writer_from(bound)?.push_bound(bound)?;
        }
        self.finish()
    }

    /// A key that is below the previous one begins another file, so nearly all keys should ascend.
    pub(super) fn push(&mut self, key: &[u8], write: &Write<'_>) -> Result<()> {
        if self.writer.as_ref().is_some_and(|writer| writer.is_past(key)) {
            self.end_file()?;
        }
        if let Some(filter) = self.sorted_files.filter.get_mut() {
            filter.insert(key);
        }
        self.writer_from(key)?.push(key, write)
    }

    /// The writer, for cells from `key` on.
    #[inline]
    fn writer_from(&mut self, key: &[u8]) -> Result<&mut FileWriter> {
        if self.writer.is_none() {
            let earlier = self.sorted_files.files.last().filter(|file| file.ends_before(key));
            self.is_continuation = earlier.is_some();
            self.writer = Some(match earlier {
                Some(file) => FileWriter::continuing(file)?,
                None => FileWriter::new(TemporaryFile::create(self.store)?),
            });
        }
        Ok(self.writer.as_mut().expect("it exists by now"))
    }

    pub(super) fn finish(mut self) -> Result<()> {
        self.end_file()
    }

    fn end_file(&mut self) -> Result<()> {
        let Some(writer) = self.writer.take() else { return Ok(()) };
        if let Some(newest) = self.sorted_files.files.last_mut().filter(|_| self.is_continuation) {
            *newest = Arc::new(writer.finish(newest.level)?);
            return Ok(());
        }
        self.sorted_files.files.push(Arc::new(writer.finish(0)?));
        self.sorted_files.merge_full_levels(self.store)
    }
}

/// All bits of a key are in one word, so a lookup costs one cache miss.
const BITS_PER_KEY: u32 = 4;

/// A Bloom filter of a fixed size. It lets most reads of keys that a transaction has not written skip its files.
struct KeyFilter {
    words: Vec<u64>,
}

impl KeyFilter {
    fn new(bytes: usize) -> KeyFilter {
        KeyFilter { words: vec![0; (bytes / size_of::<u64>()).max(1)] }
    }

    fn insert(&mut self, key: &[u8]) {
        let (index, bits) = self.position(key);
        self.words[index] |= bits;
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        let (index, bits) = self.position(key);
        self.words[index] & bits == bits
    }

    /// The index of a key's word, and its bits there.
    fn position(&self, key: &[u8]) -> (usize, u64) {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let mut hash = hasher.finish();
        let mut bits = 0;
        for _ in 0..BITS_PER_KEY {
            bits |= 1 << (hash % 64);
            hash /= 64;
        }
        (hash as usize % self.words.len(), bits)
    }
}
