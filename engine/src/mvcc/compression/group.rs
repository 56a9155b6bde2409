//! Replacing some neighboring extents with repacked ones.
//!
//! A new extent starts at its first record, so extents never overlap. Its weight shows that the locations in the heads are
//! no longer valid. A replacement is a few ordinary changes of the tree, so a crash keeps all of them or none.

use super::{Compressor, Usage};
use crate::btree::SpanRef;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mvcc::layout::extent::{Dropped, Extent, ExtentBuilder, REPACKED};
use crate::mvcc::read::contents::parse_record;
use crate::mvcc::read::records;
use crate::mvcc::{Revision, Working};
use crate::schema;

/// Extents that are repacked together.
#[derive(Default)]
pub(super) struct Group {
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
    pub(super) uses_dictionary: bool,
}

impl Group {
    /// Adds an extent to those that are removed. The keys must ascend.
    pub(super) fn remove(&mut self, first: Revision, dropped: Option<Dropped>) {
        self.old.push((first, dropped));
    }

    pub(super) fn removes(&self, first: Revision) -> bool {
        self.old.binary_search_by_key(&first, |(first, _)| *first).is_ok()
    }

    /// Accounts for an old extent whose compressed records are not kept as they are.
    pub(super) fn remove_compressed(
        &mut self,
        extent: &Extent<'_>,
        dropped: Option<&Dropped>,
    ) -> Result<(), Error> {
        self.saved_bytes -= saved_bytes_of(extent, dropped)? as i64;
        self.usage.count_extent(extent, -1)
    }

    pub(super) fn push(&mut self, revision: Revision, bytes: &[u8]) {
        if !self.builder.accepts(revision, bytes) {
            self.close_extent();
        }
        self.builder.push(revision, bytes);
    }

    /// Adds a record that was just compressed.
    pub(super) fn push_compressed(&mut self, revision: Revision, bytes: &[u8]) -> Result<(), Error> {
        let record = parse_record(revision, bytes)?.as_stored();
        self.usage.count(record, 1)?;
        self.saved_bytes += record.saved_bytes()? as i64;
        self.uses_dictionary = true;
        self.push(revision, bytes);
        Ok(())
    }

    /// `None` if the group removes nothing.
    pub(super) fn finish(mut self) -> Option<Group> {
        self.close_extent();
        (!self.old.is_empty()).then_some(self)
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

impl Compressor {
    /// Whether the file keeps its reserve if the group is adopted together with `more_bytes`. Old extents in the file
    /// stay there until the next checkpoint, so only those in memory make up for the new ones.
    ///
    /// A group that frees twice what it adds may use the reserve, while the dirty pages fit into the free ones twice.
    /// While old dictionaries are being replaced, so may any group that leaves half of the reserve after that
    /// checkpoint.
    pub(super) fn has_room_for(
        &self,
        working: &Working,
        group: &Group,
        more_bytes: usize,
    ) -> Result<bool, Error> {
        let pages = |bytes: usize| bytes.div_ceil(PAGE_BYTES) as u64;
        let new_pages: u64 = group.new.iter().map(|(_, new)| pages(new.len())).sum();
        let mut added = pages(more_bytes) + new_pages;
        let mut freed = 0;
        for (first, _) in &group.old {
            match working.tree.bucket(schema::REVISIONS).span(&first.to_key())? {
                Some(SpanRef::Arena(span)) => added = added.saturating_sub(span.slots().pages.into()),
                Some(SpanRef::File(span)) => freed += u64::from(span.range().pages),
                None => {}
            }
        }
        if added == 0 || working.tree.secure_reserve(added)? {
            return Ok(true);
        }

        let tree = &working.tree;
        let available_bytes = tree.free_bytes() + tree.replaced_bytes() + freed * PAGE_BYTES as u64;
        let needed_bytes = tree.dirty_bytes() as u64 + added * PAGE_BYTES as u64;
        let leaves_half = available_bytes >= needed_bytes + tree.reserve_bytes() / 2;
        let may_use_reserve = freed >= 2 * added || (self.may_use_reserve() && leaves_half);
        let longest_bytes = group.new.iter().map(|(_, new)| new.len()).fold(more_bytes, usize::max);
        Ok(may_use_reserve && tree.fits_twice(added, pages(longest_bytes) as u32 + 1))
    }

    /// Replaces the old extents with the new ones.
    pub(super) fn replace(&mut self, working: &mut Working, group: &Group) -> Result<(), Error> {
        self.update_references(working, &group.usage)?;
        working.state.saved_bytes = working.state.saved_bytes.saturating_add_signed(group.saved_bytes);

        // The old extents are deleted first, because a new extent may have the key of an old one.
        for (first, dropped) in &group.old {
            self.extent_changed(*first);
            working.tree.delete(schema::REVISIONS, &first.to_key())?;
            if let Some(dropped) = dropped {
                working.state.update_dropped_bytes(*first, dropped.bytes, 0)?;
                working.tree.delete(schema::DROPPED, &first.to_key())?;
            }
        }

        for (first, bytes) in &group.new {
            working.tree.put(schema::REVISIONS, &first.to_key(), bytes, REPACKED)?;
        }
        Ok(())
    }
}
