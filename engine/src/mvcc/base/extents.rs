//! Deleting the extents that the sweep has passed. The records that entries refer to stay.
//!
//! The bucket `kept_records` has the revision of each of those as a key. Most are large, and have an extent of their own.

use base::mutants::fault;
use base::thresholds::crossed;

use super::Sweep;
use crate::btree::Weight;
use crate::error::Error;
use crate::limits::EXTENT_MAX_BYTES;
use crate::mvcc::compression::{Compressor, Usage};
use crate::mvcc::layout::extent::{AS_APPENDED, EXTENT_HEADER_BYTES, ExtentBuilder, Length, REPACKED};
use crate::mvcc::read::records::{self, record_in, revision_of};
use crate::mvcc::{Contents, Revision, Working};
use crate::schema;
use crate::thresholds::{RECENT_RECORDS, REMOVED_EXTENTS};

/// The change of one extent.
#[derive(Default)]
struct Pruning {
    /// The records that stay. On a full disk they are divided, so that they fit into single free pages.
    rest: Vec<ExtentBuilder>,
    /// The records that go, unless an earlier release has dropped them: their size before compression, and what that saves.
    data_bytes: u64,
    saved_bytes: u64,
    dictionaries: Usage,
}

impl Contents<'_> {
    fn is_kept(&self, revision: Revision) -> Result<bool, Error> {
        Ok(self.lookup(schema::KEPT_RECORDS, &revision.to_key())?.is_some())
    }

    /// The first key of a bucket of revisions from `from` on.
    fn revision_from(&self, bucket: schema::Bucket, from: Revision) -> Result<Option<Revision>, Error> {
        let mut cursor = self.cursor(bucket);
        if cursor.seek(&from.to_key())? { revision_of(cursor.key()).map(Some) } else { Ok(None) }
    }

    /// How the extent `first` loses its records below `below`. All its records are below `end`. `None` if it loses none.
    fn plan_pruning(
        &self,
        first: Revision,
        end: Revision,
        below: Revision,
        length: Length,
    ) -> Result<Option<Pruning>, Error> {
        let bucket = self.bucket(schema::REVISIONS);
        let found = bucket.floor(first.to_number())?.ok_or_else(|| records::missing(first))?;
        let dropped = self.dropped(first)?.unwrap_or_default();
        let has_kept = self.revision_from(schema::KEPT_RECORDS, first)?.is_some_and(|kept| kept < end);
        let is_one_record = found.value().len() > EXTENT_MAX_BYTES;
        let may_be_compressed = self.has_compressed_values() && found.weight() != AS_APPENDED;
        if has_kept && is_one_record {
            return Ok(None);
        }
        let mut pruning = Pruning::default();
        if !has_kept && !may_be_compressed && (end <= below || is_one_record) {
            let bytes = found.value().len().saturating_sub(EXTENT_HEADER_BYTES) as u64;
            pruning.data_bytes = bytes.saturating_sub(dropped.bytes.into());
            return Ok(Some(pruning));
        }

        // In an old file the extent may not be cached, and should not displace other pages.
        let extent = records::extent(self.for_scan().bucket(schema::REVISIONS), found)?;
        for index in 0..extent.len() {
            let record = record_in(&extent, index)?;
            let is_needed = record.revision >= below || (has_kept && self.is_kept(record.revision)?);
            fault!(EngineFault::PruningLosesRecord, let is_needed = is_needed && record.revision != below);
            fault!(EngineFault::DropsNewestTombstone, let is_needed = is_needed && !(record.is_tombstone() && record.revision.main == below.main));
            if is_needed && !dropped.has(index) {
                let (revision, bytes) = records::encoded_record_in(&extent, index)?;
                if pruning
                    .rest
                    .last()
                    .is_none_or(|last| length != Length::Normal && !last.accepts(revision, bytes))
                {
                    let mut next = ExtentBuilder::default();
                    next.length = length;
                    pruning.rest.push(next);
                }
                pruning.rest.last_mut().expect("one was just added").push(revision, bytes);
                continue;
            }
            pruning.dictionaries.count(record.as_stored(), -1)?;
            if !dropped.has(index) {
                pruning.data_bytes += record.data_bytes()?;
                pruning.saved_bytes += record.as_stored().saved_bytes()? as u64;
            }
        }
        Ok(Some(pruning)
            .filter(|pruning| pruning.rest.iter().map(ExtentBuilder::len).sum::<usize>() < extent.len()))
    }
}

impl Sweep {
    /// Deletes up to `max_extents` extents that every partition has passed. Returns whether more can be deleted now.
    pub(super) fn remove_swept_extents(
        &mut self,
        working: &mut Working,
        compressor: &mut Compressor,
        max_extents: usize,
    ) -> Result<bool, Error> {
        if !working.compaction_pending() {
            return Ok(false);
        }
        let swept = self.oldest_swept(working)?;
        if working.pass_recent_records(swept)? {
            return Ok(true);
        }
        // An extent with later records is copied without the others, but only at the end of the sweep.
        let is_finishing = swept >= working.state.base.limit();

        for _ in 0..max_extents {
            let floor = working.state.base.floor;
            if floor >= swept {
                return Ok(false);
            }
            let Some((first, end)) = working.extent_from(floor)?.filter(|(first, _)| *first < swept) else {
                working.state.base.floor = swept;
                return Ok(false);
            };
            if end > swept && !is_finishing {
                return Ok(false);
            }
            working.prune_extent(compressor, first, end, swept)?;
            working.state.base.floor = end.min(swept);
        }
        if working.state.base.floor < swept {
            crossed!(REMOVED_EXTENTS, working.state.base.floor = swept);
        }
        Ok(working.state.base.floor < swept)
    }
}

impl Working {
    /// For the extents that a compaction adds.
    fn extent_length(&self) -> Length {
        if self.tree.is_short_of_spans() { Length::Short } else { Length::Normal }
    }

    /// The first extent that can have records from `from` on, and a revision above its records.
    fn extent_from(&self, from: Revision) -> Result<Option<(Revision, Revision)>, Error> {
        let contents = self.contents();
        let open = self.appender.open_extent();
        let covering =
            contents.bucket(schema::REVISIONS).floor(from.to_number())?.map(records::first_of).transpose()?;
        let next_from = |from: Revision| {
            let closed = contents.revision_from(schema::REVISIONS, from)?;
            Ok::<_, Error>(closed.into_iter().chain(open.filter(|open| *open >= from)).min())
        };
        let first = match covering.max(open.filter(|open| *open <= from)) {
            Some(first) => first,
            None => match next_from(from)? {
                Some(first) => first,
                None => return Ok(None),
            },
        };
        let end = next_from(first.successor())?.unwrap_or(Revision::new(self.state.revision + 1, 0));
        Ok(Some((first, end)))
    }

    /// Removes the records below `below` from the extent `first`, unless they are kept.
    fn prune_extent(
        &mut self,
        compressor: &mut Compressor,
        first: Revision,
        end: Revision,
        below: Revision,
    ) -> Result<(), Error> {
        if self.appender.open_extent() == Some(first) {
            self.close_tail_or_poison()?;
        }
        let contents = self.contents();
        let Some(mut pruning) = contents.plan_pruning(first, end, below, self.extent_length())? else {
            return Ok(());
        };
        let dropped = contents.dropped(first)?;
        if let Some(found) = contents.bucket(schema::REVISIONS).floor(first.to_number())? {
            self.tree.evict_later(found.value());
        }

        compressor.extent_changed(first);
        self.tree.delete(schema::REVISIONS, &first.to_key())?;
        if let Some(dropped) = dropped {
            self.state.update_dropped_bytes(first, dropped.bytes, 0)?;
            self.tree.delete(schema::DROPPED, &first.to_key())?;
        }
        let weight = REPACKED;
        fault!(EngineFault::RepackedAsAppended, let weight = AS_APPENDED);
        for rest in &mut pruning.rest {
            let key = rest.first.to_key();
            self.tree.put(schema::REVISIONS, &key, &rest.take(), weight)?;
        }
        self.state.history_bytes = self.state.history_bytes.saturating_sub(pruning.data_bytes);
        self.state.saved_bytes = self.state.saved_bytes.saturating_sub(pruning.saved_bytes);
        compressor.update_references(self, &pruning.dictionaries)
    }

    /// Stops counting some records up to the compact revision as recent. Returns whether any below `swept` still count.
    pub(super) fn pass_recent_records(&mut self, swept: Revision) -> Result<bool, Error> {
        let contents = self.contents();
        let end = Revision::new(self.state.compact + 1, 0);
        let Some(recent) = contents.recent().filter(|recent| recent.from < end) else { return Ok(false) };
        let mut records = contents.records(recent.from);
        let (mut to, mut bytes) = (end, 0);
        for count in 0.. {
            match records.try_next()?.filter(|record| record.revision < end) {
                Some(record) if count < RECENT_RECORDS.get() => bytes += recent.bytes_of(&record)?,
                next => {
                    to = next.map_or(end, |record| record.revision);
                    break;
                }
            }
        }
        if to < end {
            crossed!(RECENT_RECORDS, to = end);
        }
        self.state.recent.advance(to, bytes);
        Ok(to < swept)
    }

    /// Lists the records that new runs refer to, and removes those that only the replaced runs needed.
    pub(super) fn update_kept_records(
        &mut self,
        compressor: &mut Compressor,
        before: &mut [Revision],
        after: &mut [Revision],
    ) -> Result<(), Error> {
        before.sort_unstable();
        after.sort_unstable();
        for revision in after.iter().filter(|revision| before.binary_search(revision).is_err()) {
            self.tree.put(schema::KEPT_RECORDS, &revision.to_key(), b"", Weight::Live)?;
        }
        let floor = self.state.base.floor;
        for revision in before.iter().filter(|revision| after.binary_search(revision).is_err()) {
            self.tree.delete(schema::KEPT_RECORDS, &revision.to_key())?;
            if *revision < floor
                && let Some((first, end)) =
                    self.extent_from(*revision)?.filter(|(first, _)| first <= revision)
            {
                self.prune_extent(compressor, first, end, floor)?;
            }
        }
        Ok(())
    }
}
