//! Checks that the parts of the base agree with each other, and with the young layer.

use super::entry::{Entry, Older};
use super::lookup::Numbers;
use super::partition::{Partition, RunInfo};
use super::run::KeyHash;
use crate::error::Error;
use crate::mvcc::Contents;
use crate::mvcc::compression::Usage;
use crate::mvcc::inconsistencies::display_key;
use crate::mvcc::layout::head::StoredHead;
use crate::mvcc::write::lease_entry;
use crate::schema;

/// The sums over all runs.
#[derive(Default)]
pub(in crate::mvcc) struct BaseTotals {
    /// The keys with a lease that have no head.
    pub(in crate::mvcc) leased_keys: usize,
    pub(in crate::mvcc) dictionaries: Usage,
    data_bytes: u64,
    saved_bytes: u64,
    values: u64,
    kept_records: u64,
}

impl<'v> Contents<'v> {
    /// Reads every page of every run through its index.
    pub(in crate::mvcc) fn audit_base(&self, findings: &mut Vec<String>) -> Result<BaseTotals, Error> {
        let mut totals = BaseTotals::default();
        let base = self.base();
        let mut partitions = 0;
        self.visit_partitions(b"", None, |partition| {
            partitions += 1;
            if partition.swept < base.floor || partition.swept > base.limit() {
                findings.push(format!(
                    "a partition is swept to {:?}, but the state is {base:?}",
                    partition.swept
                ));
            }
            self.audit_partition(&partition, &mut totals, findings)
        })?;

        let count = |bucket| self.bucket(bucket).root.count;
        let found = [partitions, totals.values, totals.kept_records, totals.data_bytes, totals.saved_bytes];
        let stored = [
            count(schema::PARTITIONS).max(1),
            count(schema::RUNS),
            count(schema::KEPT_RECORDS),
            base.data_bytes,
            base.saved_bytes,
        ];
        if found != stored {
            findings.push(format!(
                "partitions, values of runs, kept records, bytes and saved bytes are {found:?}, not {stored:?}"
            ));
        }
        Ok(totals)
    }

    fn audit_partition(
        &self,
        partition: &Partition<'v>,
        totals: &mut BaseTotals,
        findings: &mut Vec<String>,
    ) -> Result<(), Error> {
        // The newest entry of each key in the runs so far.
        let mut newest = std::collections::BTreeMap::new();
        for info in partition.runs() {
            for entry in self.audit_run(partition, &info, totals, findings)? {
                let has_older =
                    newest.insert(entry.key, entry).is_some_and(|older: Entry<'_>| !older.is_tombstone());
                if entry.older() != Older::Unknown && has_older != (entry.older() == Older::Live) {
                    findings.push(format!(
                        "\"{}\" in run {} has {:?} below it",
                        display_key(entry.key),
                        info.id,
                        entry.older()
                    ));
                }
            }
        }

        let mut scratch = Vec::new();
        for (key, entry) in newest {
            let head = entry.head()?;
            if head.lease != 0 && self.head(key)?.is_none() {
                totals.leased_keys += 1;
                let (bucket, lease_key) = lease_entry(&mut scratch, key, &head);
                if self.lookup(bucket, lease_key)?.is_none() {
                    findings.push(format!(
                        "lease {} has no entry for its key \"{}\"",
                        head.lease,
                        display_key(key)
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns the run's entries.
    fn audit_run(
        &self,
        partition: &Partition<'v>,
        info: &RunInfo,
        totals: &mut BaseTotals,
        findings: &mut Vec<String>,
    ) -> Result<Vec<Entry<'v>>, Error> {
        let bucket = self.bucket(schema::RUNS);
        let mut run = self.run(info.id)?;
        let RunInfo { id, generation, merges, .. } = *info;
        let mut found = RunInfo { id, generation, merges, ..RunInfo::default() };
        let mut entries: Vec<Entry<'v>> = Vec::new();
        let mut buffer = Vec::new();
        for row in 0..run.rows() {
            let mut place = run.start_of(row);
            let mut rest = run.bytes_of_row(&bucket, row)?;
            let mut is_right =
                run.rank_of(row) == found.weight && run.live_bytes_before(row) == found.live_bytes;
            while let Some((entry, len)) = run.entry(&bucket, place, rest)? {
                let revision = entry.head()?.revision();
                is_right &= entries.last().is_none_or(|before| before.key < entry.key)
                    && partition.contains(entry.key)
                    && run.row_of(entry.key) == row
                    && run.is_intact_row_of(row, entry.key)
                    && run.may_have(KeyHash::of(entry.key))
                    && revision.main <= self.compact_revision();
                if entry.kept_bytes().is_some() {
                    totals.kept_records += 1;
                    is_right &= self.lookup(schema::KEPT_RECORDS, &revision.to_key())?.is_some()
                        && self.find_record(revision)?.is_some_and(|record| record.key() == Some(entry.key));
                }
                self.read_record(entry.as_record(), &mut buffer)?;
                totals.dictionaries.count(entry.as_record(), 1)?;
                found.add(&entry, len)?;
                found.entries += 1;
                entries.push(entry);
                place.position += len;
                rest = rest.get(len..).unwrap_or_default();
            }
            if !is_right {
                findings.push(format!("row {row} of run {id} has an entry that does not belong there"));
            }
        }

        if found != *info {
            findings.push(format!("a partition stores {info:?}, but the run is {found:?}"));
        }
        let kept =
            entries.iter().filter_map(|entry| Some((KeyHash::of(entry.key).0 as u32, entry.kept_bytes()?)));
        if !kept.eq(run.kept_values()) {
            findings.push(format!("the index of run {id} lists other kept values than its entries have"));
        }
        totals.data_bytes += info.data_bytes;
        totals.saved_bytes += info.saved_bytes();
        totals.values += 1 + run.parts(&bucket)?.len() as u64;
        Ok(entries)
    }

    /// Whether a head is not yet swept, and is right about its key in the base.
    pub(in crate::mvcc) fn fits_base(&self, key: &[u8], stored: &StoredHead) -> Result<bool, Error> {
        let is_in_base = self.base_entry(key, Numbers::Unused)?.is_some_and(|entry| !entry.is_tombstone());
        let is_unknown = stored.link.is_blind && !stored.link.is_in_base;
        Ok((is_unknown || is_in_base == stored.link.is_in_base)
            && stored.revision() >= self.partition_of(key)?.swept)
    }
}
