//! Repacking: rewriting extents without their dropped records.
//!
//! An extent is freed when its last record is dropped. A sparse extent is read, and its remaining records are copied
//! into a new extent, together with those of the following extents while these are sparse or small. The new extent
//! starts at its first remaining record, so extents never overlap. Its weight shows that the locations in the heads are
//! no longer valid. Each step is a few ordinary tree changes within one slice, so a crash keeps all of them or none.

use base::mutants::fault;

use super::Slice;
use crate::btree::RunRef;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::compression::{MAX_BATCH_BYTES, Usage};
use crate::mvcc::inconsistencies::{inconsistent, malformed_extent};
use crate::mvcc::layout::extent::{Dropped, EXTENT_HEADER_BYTES, Extent, ExtentBuilder, Length, REPACKED};
use crate::mvcc::read::contents::{Contents, parse_record};
use crate::mvcc::read::records;
use crate::mvcc::{Revision, Store};
use crate::schema;

/// An extent that follows a sparse one is repacked with it if more than this percentage was dropped.
const NEIGHBOR_DEAD_PERCENT: u8 = 25;
/// The cost of checking an extent's `dropped` entry and of removing an extent, in equivalent bytes copied.
const LOOKUP_COST_BYTES: usize = 256;
const EXTENT_COST_BYTES: usize = 4096;
/// The maximum number of extents in a group. Each may have only one record left.
const MAX_GROUP_EXTENTS: usize = 32;

/// Extents that are repacked together.
#[derive(Default)]
pub(crate) struct Group {
    /// The extents to remove, with their dropped records.
    old: Vec<(Revision, Option<Dropped>)>,
    /// The new extent that is being filled.
    builder: ExtentBuilder,
    /// The keys and the bytes of the complete new extents.
    new: Vec<(Revision, Vec<u8>)>,
    /// How the references to dictionaries change, and the bytes that compression saves.
    usage: Usage,
    saved_bytes: i64,
    /// Whether a record was added with [`Group::push_compressed`].
    pub(in crate::mvcc) uses_dictionary: bool,
}

impl Group {
    /// `length` is that of the new extents.
    fn new(length: Length) -> Group {
        let mut group = Group::default();
        group.builder.length = length;
        group
    }

    /// Adds the remaining records of an extent. Returns false, and adds nothing, if they do not all fit.
    fn take(
        &mut self,
        contents: &Contents<'_>,
        extent: &Extent<'_>,
        dropped: Option<Dropped>,
    ) -> Result<bool, Error> {
        let is_first_extent = self.old.is_empty();
        if !is_first_extent && !self.builder.has_space_for(extent.len(), extent.bytes(), dropped.as_ref()) {
            return Ok(false);
        }

        let is_dropped = |index| dropped.as_ref().is_some_and(|dropped| dropped.has(index));
        for index in 0..extent.len() {
            let skip = is_dropped(index);
            fault!(EngineFault::RepackLosesRecord, let skip = skip || (dropped.is_some() && (0..index).all(is_dropped)));
            if skip && !contents.has_compressed_values() {
                continue;
            }
            let (revision, bytes) = extent.record(index).ok_or_else(|| malformed_extent(extent.first))?;
            if skip {
                // A dropped record counts as a reference to its dictionary until it leaves its extent.
                self.usage.count(parse_record(revision, bytes)?.as_stored(), -1)?;
            } else {
                self.push(revision, bytes);
            }
        }
        self.remove(extent.first, dropped);
        Ok(true)
    }

    /// Adds an extent to those that are removed. The keys must ascend.
    pub(in crate::mvcc) fn remove(&mut self, first: Revision, dropped: Option<Dropped>) {
        self.old.push((first, dropped));
    }

    pub(in crate::mvcc) fn removes(&self, first: Revision) -> bool {
        self.old.binary_search_by_key(&first, |(first, _)| *first).is_ok()
    }

    /// Accounts for an old extent whose compressed records are not kept as they are.
    pub(in crate::mvcc) fn remove_compressed(
        &mut self,
        extent: &Extent<'_>,
        dropped: Option<&Dropped>,
    ) -> Result<(), Error> {
        self.saved_bytes -= saved_bytes_of(extent, dropped)? as i64;
        self.usage.count_extent(extent, -1)
    }

    pub(in crate::mvcc) fn push(&mut self, revision: Revision, bytes: &[u8]) {
        if !self.builder.accepts(revision, bytes) {
            self.close_extent();
        }
        self.builder.push(revision, bytes);
    }

    /// Adds a record that was just compressed.
    pub(in crate::mvcc) fn push_compressed(&mut self, revision: Revision, bytes: &[u8]) -> Result<(), Error> {
        let record = parse_record(revision, bytes)?.as_stored();
        self.usage.count(record, 1)?;
        self.saved_bytes += record.saved_bytes()? as i64;
        self.uses_dictionary = true;
        self.push(revision, bytes);
        Ok(())
    }

    /// `None` if the group removes nothing.
    pub(in crate::mvcc) fn finish(mut self) -> Option<Group> {
        self.close_extent();
        (!self.old.is_empty()).then_some(self)
    }

    /// The first revision after the group's last extent key.
    pub(in crate::mvcc) fn end(&self) -> Revision {
        let last = self.old.last().map_or(Revision::default(), |(last, _)| *last);
        last.successor()
    }

    /// The cost in equivalent bytes copied.
    pub(in crate::mvcc) fn cost(&self) -> usize {
        let copied_bytes: usize = self.new.iter().map(|(_, bytes)| bytes.len()).sum();
        copied_bytes + self.old.len() * EXTENT_COST_BYTES
    }

    fn close_extent(&mut self) {
        if self.builder.len() > 0 {
            let first = self.builder.first;
            self.new.push((first, self.builder.take()));
        }
    }
}

/// The bytes that compression saves in the remaining records of an extent.
fn saved_bytes_of(extent: &Extent<'_>, dropped: Option<&Dropped>) -> Result<usize, Error> {
    let remaining = (0..extent.len()).filter(|index| dropped.is_none_or(|dropped| !dropped.has(*index)));
    remaining.map(|index| records::record_in(extent, index)?.as_stored().saved_bytes()).sum()
}

impl Store {
    /// Repacks extents that are more than `min_dead_percent` percent dropped, and their sparse neighbors, until about
    /// `max_bytes` are copied. The next call resumes from there, or starts again after `done`.
    pub fn repack_slice(&mut self, min_dead_percent: u8, max_bytes: usize) -> Result<Slice, Error> {
        let (next, removed) = self.repack_from(self.repack_at, min_dead_percent, max_bytes)?;
        let done = next == Revision::END;
        self.repack_at = if done { Revision::default() } else { next };
        Ok(Slice { removed, done })
    }

    /// Makes [`Store::repack_slice`] start with the first extent.
    pub(crate) fn restart_repacking(&mut self) {
        self.repack_at = Revision::default();
    }

    /// Like [`Store::repack_slice`], for the extents from `next` on. Returns the resume position ([`Revision::END`] at
    /// the end) and the number of dropped records removed.
    pub(super) fn repack_from(
        &mut self,
        mut next: Revision,
        min_dead_percent: u8,
        max_bytes: usize,
    ) -> Result<(Revision, usize), Error> {
        let mut removed = 0;
        let mut spent = 0;
        while spent < max_bytes {
            let Some((first, sparse)) = self.contents().next_dropped(next, min_dead_percent)? else {
                return Ok((Revision::END, removed));
            };
            spent += LOOKUP_COST_BYTES;
            next = first.successor();
            if sparse {
                let group = self.contents().gather(first, self.extent_length())?;
                next = group.end();
                spent += group.cost();
                removed += self.replace(&group)?;
            }
        }
        Ok((next, removed))
    }

    /// Whether the file keeps its reserve if the group is adopted together with `more_bytes`. Old extents in the file
    /// stay there until the next checkpoint, so only those in memory make up for the new ones.
    ///
    /// A group that frees twice what it adds may use the reserve, while the dirty pages fit into the free ones twice.
    /// While old dictionaries are being replaced, so may any group that leaves half of the reserve after that
    /// checkpoint.
    pub(in crate::mvcc) fn has_room_for(&self, group: &Group, more_bytes: usize) -> Result<bool, Error> {
        let pages = |bytes: usize| bytes.div_ceil(PAGE_BYTES) as u64;
        let new_pages: u64 = group.new.iter().map(|(_, new)| pages(new.len())).sum();
        let mut added = pages(more_bytes) + new_pages;
        let mut freed = 0;
        for (first, _) in &group.old {
            match self.tree.bucket(schema::REVISIONS).run(&first.to_key())? {
                Some(RunRef::Arena(run)) => added = added.saturating_sub(run.slots().pages.into()),
                Some(RunRef::File(run)) => freed += u64::from(run.range().pages),
                None => {}
            }
        }
        if added == 0 || self.tree.secure_reserve(added)? {
            return Ok(true);
        }

        let tree = &self.tree;
        let available_bytes = tree.free_bytes() + tree.replaced_bytes() + freed * PAGE_BYTES as u64;
        let needed_bytes = tree.dirty_bytes() as u64 + added * PAGE_BYTES as u64;
        let leaves_half = available_bytes >= needed_bytes + tree.reserve_bytes() / 2;
        let may_use_reserve = freed >= 2 * added || (self.compressor.may_use_reserve() && leaves_half);
        let longest_bytes = group.new.iter().map(|(_, new)| new.len()).fold(more_bytes, usize::max);
        Ok(may_use_reserve && tree.fits_twice(added, pages(longest_bytes) as u32 + 1))
    }

    /// Replaces the old extents with the new ones. Returns the number of dropped records removed.
    pub(in crate::mvcc) fn replace(&mut self, group: &Group) -> Result<usize, Error> {
        let mut removed = 0;
        self.update_references(&group.usage)?;
        self.state.saved_bytes = self.state.saved_bytes.saturating_add_signed(group.saved_bytes);

        // The old extents are deleted first, because a new extent may have the key of an old one.
        for (first, dropped) in &group.old {
            self.extent_changed(*first);
            if let Some(dropped) = dropped {
                self.state.update_dropped_bytes(*first, dropped.bytes, 0)?;
            }
            self.tree.delete(schema::REVISIONS, &first.to_key())?;
            if let Some(dropped) = dropped {
                self.tree.delete(schema::DROPPED, &first.to_key())?;
                removed += dropped.records as usize;
            }
        }

        let weight = REPACKED;
        fault!(EngineFault::RepackedAsAppended, let weight = crate::mvcc::layout::extent::AS_APPENDED);
        for (first, bytes) in &group.new {
            self.tree.put(schema::REVISIONS, &first.to_key(), bytes, weight)?;
        }
        Ok(removed)
    }
}

impl Contents<'_> {
    /// The next extent with dropped records, and whether more than `percent` percent of it is dropped.
    fn next_dropped(&self, from: Revision, percent: u8) -> Result<Option<(Revision, bool)>, Error> {
        let mut cursor = self.cursor(schema::DROPPED);
        if !cursor.seek(&from.to_key())? {
            return Ok(None);
        }
        let first = records::revision_of(cursor.key())?;
        let dropped = records::decode_dropped(first, cursor.value()?)?;
        let extent = match self.bucket(schema::REVISIONS).floor(first.to_number())? {
            Some(found) if found.number() == Some(first.to_number()) => found,
            _ => return Err(inconsistent(format_args!("the extent of {first:?} is missing"))),
        };
        let bytes = extent.value().len().saturating_sub(EXTENT_HEADER_BYTES);
        Ok(Some((first, dropped.exceeds_percent(percent, bytes))))
    }

    /// Collects the remaining records of the extent at `first` and of the neighbors that are repacked with it.
    fn gather(&self, first: Revision, length: Length) -> Result<Group, Error> {
        let open = self.open_extent();
        let mut group = Group::new(length);
        let mut saved_bytes = 0;
        let max_extents = if length == Length::Short { 1 } else { MAX_GROUP_EXTENTS };

        // The records are stored again under a new checksum, so they come from verified copies.
        let mut cursor = self.copying_cursor(schema::REVISIONS);
        let mut found = cursor.seek(&first.to_key())?;
        while found && group.old.len() < max_extents {
            let at = records::revision_of(cursor.key())?;
            if open.is_some_and(|open| open.first <= at) {
                break;
            }
            let dropped = self.dropped(at)?;
            let is_neighbor = at != first;
            // The length is known without reading the value.
            let bytes = cursor.value_len();
            let is_sparse =
                dropped.as_ref().is_some_and(|dropped| dropped.exceeds_percent(NEIGHBOR_DEAD_PERCENT, bytes));
            if is_neighbor && !is_sparse && bytes >= length.min_bytes() {
                break;
            }

            cursor.load()?;
            let extent = records::parse_extent(at, cursor.value())?;
            // Decompressing an extent holds all its values in memory, so they must stay about one batch.
            if self.has_compressed_values() {
                saved_bytes += saved_bytes_of(&extent, dropped.as_ref())?;
            }
            if is_neighbor && saved_bytes > MAX_BATCH_BYTES {
                break;
            }
            if !group.take(self, &extent, dropped)? {
                break;
            }
            found = cursor.next()?;
        }
        group.close_extent();
        Ok(group)
    }
}
