//! Looking up one key in the base.
//!
//! With tables (`tables.rs`) that takes a slot of each run, and one entry. Otherwise it takes the filter and the index of each
//! run, and a page.

use std::sync::atomic::Ordering;

use super::entry::Entry;
use super::run::{KeyHash, Part};
use super::run_table::Slot;
use super::tables::{Probe, TableOfRun};
use crate::btree::BucketView;
use crate::error::Error;
use crate::limits::PAGE_BYTES;
use crate::mmap::prefetch;
use crate::mvcc::inconsistencies::malformed_record;
use crate::mvcc::layout::record::{self, KeyValue};
use crate::mvcc::read::key_state::{KeyState, Stored};
use crate::mvcc::{Contents, Head, Revision, StoredRecord, Working};
use crate::schema;
use crate::short_bytes::is_equal;

/// The hardware's prefetcher loads the rest of a longer entry.
const MAX_PREFETCHED_BYTES: usize = 1024;
/// One in this many reads reports its cost, so that the readers seldom write to the same counter.
const SAMPLED_READS: u64 = 32;
/// Asking a filter, or reading a cached page, costs about as much as folding this many bytes.
const CACHED_READ_BYTES: u64 = 128;

/// What the numbers of a blind put must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Numbers {
    Exact,
    /// The create revision and the version may be wrong, which can save a read.
    Unused,
}

/// Why a table has not led to an entry.
enum Unusable {
    /// Its page may be missing, and the reader must find that out.
    MayBeUncached,
    /// Its bytes are corrupt, or a page that leads to them is corrupt or missing.
    Changed,
}

/// Lookups with tables.
impl<'v> Contents<'v> {
    #[inline]
    fn entry_by_tables(
        &self,
        probe: Probe<'v>,
        key: &[u8],
        numbers: Numbers,
    ) -> Result<Option<Entry<'v>>, Error> {
        if probe.runs().len() > 1 && probe.hash.0.is_multiple_of(SAMPLED_READS) {
            self.note_deltas(probe.runs().len() - 1);
        }
        // A slot's checksum also proves that the way to its entry was right.
        let bucket = self.trusting().bucket(schema::RUNS);
        let mut found: Option<Entry<'v>> = None;
        for (run, table) in probe.runs() {
            for slot in table.candidates(probe.hash) {
                let entry = match entry_of_slot(&bucket, run, slot) {
                    Ok(entry) if is_equal(entry.key, key) => entry,
                    Ok(_) => continue,
                    Err(Unusable::MayBeUncached) => return self.entry_by_indexes(key, numbers),
                    // This names the corrupt page.
                    Err(Unusable::Changed) => return self.verifying().entry_by_indexes(key, numbers),
                };
                let entry = found.map_or(Ok(entry), |newer| newer.over(&entry))?;
                if !entry.is_blind() || numbers == Numbers::Unused {
                    return Ok(Some(entry));
                }
                found = Some(entry);
            }
        }
        Ok(found)
    }

    /// Loads the slots and the entries of these keys into the CPU's cache, with their misses overlapping.
    pub(in crate::mvcc) fn prefetch_entries(&self, keys: &[&[u8]]) {
        self.prefetch_probed(&Vec::from_iter(keys.iter().map(|key| (*key, self.probe_if_ready(key)))));
    }

    /// The same, with the result of [`Contents::probe`] for each key.
    pub(in crate::mvcc) fn prefetch_probed(&self, probes: &[(&[u8], Option<Probe<'v>>)]) {
        let probes = || probes.iter().filter_map(|(key, probe)| Some((*key, (*probe)?)));
        probes().for_each(|(_, probe)| probe.prefetch());
        let bucket = self.trusting().bucket(schema::RUNS);
        let bytes_of = |(key, probe): (&[u8], Probe<'v>)| {
            let mut runs = probe.runs().filter(|_| !probe.may_have_head(key));
            let (run, slot) =
                runs.find_map(|(run, table)| Some((run, table.candidates(probe.hash).next()?)))?;
            let (_, _, rest) = find_slot(&bucket, run, slot).ok()?;
            Some(likely_entry(run, rest))
        };
        // The misses of the TLB overlap only in a short loop.
        Vec::from_iter(probes().filter_map(bytes_of)).into_iter().for_each(prefetch);
    }
}

/// The part that has the entry of a slot, the entry's offset in it, and the unverified bytes from there on.
#[inline]
fn find_slot<'v>(
    bucket: &BucketView<'v>,
    run: &TableOfRun,
    slot: Slot,
) -> Result<(Part<'v>, usize, &'v [u8]), Error> {
    let part = Part::find(bucket, run.id, slot.position())?;
    let offset = slot.position() - part.positions().start;
    Ok((part, offset, &bucket.pager.unverified_value(part.value)?[offset..]))
}

#[inline]
pub(super) fn likely_entry<'v>(run: &TableOfRun, rest: &'v [u8]) -> &'v [u8] {
    &rest[..rest.len().min(run.entry_bytes).min(MAX_PREFETCHED_BYTES)]
}

/// The entry of a slot, verified by the slot's checksum.
#[inline(always)]
fn entry_of_slot<'v>(bucket: &BucketView<'v>, run: &TableOfRun, slot: Slot) -> Result<Entry<'v>, Unusable> {
    let (part, offset, rest) = find_slot(bucket, run, slot).map_err(|_| Unusable::Changed)?;
    let may_touch = |len| bucket.pager.may_touch(part.value, offset..offset + len, bucket.context);
    prefetch(likely_entry(run, rest));
    // The length of an entry is in its first page.
    if !may_touch(1) {
        return Err(Unusable::MayBeUncached);
    }
    match Entry::stored_len(rest).and_then(|len| rest.get(..len)) {
        Some(bytes) if !may_touch(bytes.len()) => Err(Unusable::MayBeUncached),
        Some(bytes) if slot.is_of(bytes) => Entry::decode(bytes).ok_or(Unusable::Changed),
        _ => Err(Unusable::Changed),
    }
}

impl<'v> Contents<'v> {
    /// The newest entry of a key, which may be a tombstone.
    #[inline]
    pub(in crate::mvcc) fn base_entry(
        &self,
        key: &[u8],
        numbers: Numbers,
    ) -> Result<Option<Entry<'v>>, Error> {
        self.probed_entry(self.probe(key).inspect(|probe| probe.prefetch()), key, numbers)
    }

    /// The same, with the result of [`Contents::probe`].
    #[inline]
    pub(in crate::mvcc) fn probed_entry(
        &self,
        probe: Option<Probe<'v>>,
        key: &[u8],
        numbers: Numbers,
    ) -> Result<Option<Entry<'v>>, Error> {
        match probe {
            Some(probe) => self.entry_by_tables(probe, key, numbers),
            None => self.entry_by_indexes(key, numbers),
        }
    }

    #[inline(never)]
    fn entry_by_indexes(&self, key: &[u8], numbers: Numbers) -> Result<Option<Entry<'v>>, Error> {
        if self.base().data_bytes == 0 {
            return Ok(None);
        }
        let partition = self.partition_of(key)?;
        let hash = if partition.has_deltas() { KeyHash::of(key) } else { KeyHash(0) };
        let mut found: Option<Entry<'v>> = None;
        for info in partition.runs().rev() {
            let Some(entry) = self.entry_in_run(info.id, key, hash)? else { continue };
            let entry = found.map_or(Ok(entry), |newer| newer.over(&entry))?;
            found = Some(entry);
            if !entry.is_blind() || numbers == Numbers::Unused {
                break;
            }
        }
        if partition.has_deltas() && hash.0.is_multiple_of(SAMPLED_READS) {
            self.note_deltas(partition.runs().len() - 1);
        }
        Ok(found)
    }

    /// Notes that a get in the sample has asked this many deltas.
    fn note_deltas(&self, deltas: usize) {
        // Beyond the memory, a fold would take the device from the gets and save them no read.
        if self.is_trusting() && !self.exceeds_memory() {
            self.note_scattered_read(deltas as u64 * CACHED_READ_BYTES * SAMPLED_READS);
        }
    }

    /// What the base counts in [`Store::data_bytes`](crate::Store::data_bytes) for the live entry of a record's key,
    /// with the record that it keeps.
    pub(in crate::mvcc) fn entry_bytes_of(&self, record: &record::Record<'_>) -> Result<u64, Error> {
        let key = record.key().ok_or_else(|| malformed_record(record.revision))?;
        match self.base_entry(key, Numbers::Unused)?.filter(|entry| !entry.is_tombstone()) {
            Some(entry) => {
                Ok(entry.as_record().plain_len()? as u64 + u64::from(entry.kept_bytes().unwrap_or(0)))
            }
            None => Ok(0),
        }
    }

    /// The state of a key for which the young layer has no record.
    #[inline]
    pub(in crate::mvcc) fn base_state(
        &self,
        key: &[u8],
        numbers: Numbers,
    ) -> Result<Option<KeyState<'v>>, Error> {
        self.base_entry(key, numbers)?.map_or(Ok(None), |entry| entry.state())
    }

    /// Corrects the numbers of a blind put of the young layer. Also returns whether the base has the key.
    pub(in crate::mvcc) fn resolve_blind(
        &self,
        key: &[u8],
        blind: KeyState<'v>,
    ) -> Result<(KeyState<'v>, bool), Error> {
        let older = self.base_entry(key, Numbers::Exact)?;
        Ok((self.blind_over(key, blind, older)?, older.is_some_and(|older| !older.is_tombstone())))
    }

    /// The same, with the key's entry in the base.
    pub(in crate::mvcc) fn blind_over(
        &self,
        key: &[u8],
        blind: KeyState<'v>,
        older: Option<Entry<'_>>,
    ) -> Result<KeyState<'v>, Error> {
        let Some(older) = older.filter(|older| !older.is_tombstone()) else { return Ok(blind) };
        let stored = match blind.stored {
            Stored::At(location) => Stored::Renumbered(self.event(key, &blind.head, location)?.bytes),
            Stored::Event(event, _) | Stored::Compressed(event) => Stored::Renumbered(event),
            other @ (Stored::Renumbered(_) | Stored::Kept) => other,
        };
        Ok(KeyState { head: older.continued_by(blind.head)?, stored, is_first: false })
    }

    /// Like [`Contents::read_record`], with the create revision and the version of `head`.
    pub(in crate::mvcc) fn read_renumbered<'b>(
        &self,
        record: StoredRecord<'b>,
        head: &Head,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], Error> {
        if has_numbers_of(record, head) {
            return self.read_record(record, buffer);
        }
        let copy = record::renumbered(self.read_record(record, buffer)?, head);
        *buffer = copy.ok_or_else(|| malformed_record(record.revision))?;
        Ok(buffer)
    }

    /// The event with the create revision and the version of `head`. If it had others, the view keeps a plain copy.
    pub(in crate::mvcc) fn retain_renumbered(
        &self,
        record: StoredRecord<'v>,
        head: &Head,
    ) -> Result<&'v [u8], Error> {
        if has_numbers_of(record, head) {
            return Ok(record.event);
        }
        let mut buffer = Vec::new();
        let event = self.read_renumbered(record, head, &mut buffer)?;
        // The revision itself is the key of the decompressed record, which has the stored numbers.
        let key = Revision::new(record.revision.main, !record.revision.sub);
        self.retained().get_or_insert(key, event.len(), |copy| {
            copy.copy_from_slice(event);
            Ok(())
        })
    }

    /// Notes that a read has paid for `pages` pages of deltas. `sample` is an arbitrary number.
    pub(super) fn note_delta_pages(&self, sample: u64, pages: usize) {
        if pages > 0 && sample.is_multiple_of(SAMPLED_READS) {
            let page_bytes = if self.is_cold() { PAGE_BYTES as u64 } else { CACHED_READ_BYTES };
            self.note_scattered_read(pages as u64 * page_bytes * SAMPLED_READS);
        }
    }

    /// Notes a cost that a fold would have saved.
    pub(super) fn note_scattered_read(&self, bytes: u64) {
        self.bucket(schema::RUNS).pager.scattered_read_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Working {
    /// Whether a key without a head may be put blindly. Its lease would have to lose it, so it must not have one.
    #[inline]
    pub(in crate::mvcc) fn allows_blind_put(&self, key: &[u8]) -> Result<bool, Error> {
        let leased_keys =
            [schema::LEASE_KEYS, schema::LONG_LEASE_KEYS].map(|index| self.tree.bucket(index).root.count);
        Ok(leased_keys == [0, 0] || self.contents().partition_of(key)?.runs().all(|run| run.leased == 0))
    }
}

fn has_numbers_of(record: StoredRecord<'_>, head: &Head) -> bool {
    KeyValue::parse(record.event)
        .is_some_and(|event| event.create == head.create && event.version == head.version)
}
