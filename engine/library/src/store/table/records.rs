//! Adds the records of tables to the writes outside of transactions, and compares types with the record in a view.
//!
//! A put first assumes that its table has its record. If the committer finds none, the put is repeated together with the
//! record.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::member::{MemberState, oldest_revision};
use crate::operation::Operation;
use crate::type_record::{TableCheck, TypeRecord, TypeRecords};
use crate::{Batch, Condition, Error, KeyRange, Result, Revision, Store, View};

impl Store {
    /// [`Store::write_one`] for a put in a table.
    pub(super) fn put_in_table(&self, put: Operation<'_>, record: &Arc<TypeRecord>) -> Result<Revision> {
        match self.write_one_in(put, vec![TableCheck { record: Arc::clone(record), must_exist: true }]) {
            Err(Error::Conflict) => {
                let mut batch = Batch::new();
                batch.records.add(record);
                self.write(batch.push(put))
            }
            response => Ok(response?.revision),
        }
    }

    /// [`Store::write_one`] for a deletion in a table. Returns the number of deleted keys.
    pub(in crate::store) fn delete_in_table(
        &self,
        deletion: Operation<'_>,
        record: &Arc<TypeRecord>,
    ) -> Result<u64> {
        let table = TableCheck { record: Arc::clone(record), must_exist: false };
        let deleted = self.write_one_in(deletion, vec![table])?.live_deleted_keys();
        if deleted > 0 && may_be_missing(record) {
            self.record_after_deletion([record].into_iter());
        }
        Ok(deleted)
    }

    /// [`Store::write_if`] for a batch with tables.
    pub(in crate::store) fn write_with_records(
        &self,
        conditions: &[Condition],
        batch: &Batch,
    ) -> Result<Option<Revision>> {
        let records = &batch.records;
        records.iter().skip(1).try_for_each(|record| records.check_agrees(record))?;
        if !batch.has_put {
            let revision = self.write_batch(conditions, batch, checks(records, records))?;
            if revision.is_some() {
                self.record_after_deletion(records.iter().filter(|record| may_be_missing(record)));
            }
            return Ok(revision);
        }

        // A batch that empties the store deletes the records too.
        let mut added = if batch.has_unbounded_delete { records.clone() } else { TypeRecords::default() };
        loop {
            let extended = (!added.is_empty()).then(|| with_records(batch.clone(), &added));
            match self.write_batch(conditions, extended.as_ref().unwrap_or(batch), checks(records, &added)) {
                Err(Error::Conflict) => added = self.missing_records(records)?,
                // The batch alone is within the limits.
                Err(Error::TooLarge { .. } | Error::TooManyOperations { .. })
                    if extended.is_some() && !batch.has_unbounded_delete =>
                {
                    self.write_records(&std::mem::take(&mut added))?;
                }
                result => return result,
            }
        }
    }

    /// Gives tables of an older store their records, if they still have entries. The deletion has succeeded, so an error,
    /// as on a full disk, only leaves that to a later write.
    pub(in crate::store) fn record_after_deletion<'r>(
        &self,
        records: impl Iterator<Item = &'r Arc<TypeRecord>>,
    ) {
        for record in records {
            let _ = self.record_if_used(record);
        }
    }

    /// Writes a table's record if the table has entries and lacks it.
    pub(super) fn record_if_used(&self, record: &Arc<TypeRecord>) -> Result<()> {
        if !record.has_entries(&self.view()?)? {
            return Ok(());
        }
        let mut records = TypeRecords::default();
        records.add(record);
        self.write_records(&self.missing_records(&records)?)
    }

    /// Those that a put must add. Fails if a table has other types.
    pub(in crate::store) fn missing_records(&self, records: &TypeRecords) -> Result<TypeRecords> {
        let view = self.view()?;
        let mut missing = TypeRecords::default();
        for record in records.iter() {
            if !record.is_stored(view.get(&record.key)?.as_deref())? {
                record.check_entries(&view)?;
                missing.add(record);
            }
        }
        Ok(missing)
    }

    fn write_records(&self, records: &TypeRecords) -> Result<()> {
        if !records.is_empty() {
            self.write_batch(&[], &with_records(Batch::new(), records), checks(records, records))?;
        }
        Ok(())
    }
}

/// Call it after a write to the table.
fn may_be_missing(record: &TypeRecord) -> bool {
    record.epoch.load(Ordering::Relaxed) == 0
}

fn checks(records: &TypeRecords, optional: &TypeRecords) -> Vec<TableCheck> {
    let check =
        |record: &Arc<_>| TableCheck { record: Arc::clone(record), must_exist: !optional.contains(record) };
    records.iter().map(check).collect()
}

fn with_records(mut batch: Batch, records: &TypeRecords) -> Batch {
    for record in records.iter() {
        batch.push(Operation::Put { key: &record.key, value: &record.value, lease: 0 });
    }
    batch
}

impl TypeRecord {
    /// [`TypeRecord::is_stored`] for a view of the table's own store.
    #[inline]
    pub(crate) fn check(&self, view: &View) -> Result<bool> {
        self.check_at(view.member(), view.stored(), view.revision())
    }

    /// Like [`TypeRecord::check`].
    #[inline]
    pub(crate) fn check_at(&self, member: &MemberState, view: &engine::View, at: Revision) -> Result<bool> {
        let checked = self.checked_revision.load(Ordering::Relaxed);
        if checked.abs() == at {
            return Ok(checked > 0);
        }
        let is_stored = self.look_up(member, view, at)?;
        self.checked_revision.store(if is_stored { at } else { -at }, Ordering::Relaxed);
        Ok(is_stored)
    }

    /// Like [`TypeRecord::check_at`], but remembers nothing.
    #[inline(never)]
    fn look_up(&self, member: &MemberState, view: &engine::View, at: Revision) -> Result<bool> {
        member.check_process()?;
        let failed = |error| member.read_failed(error);
        if let Some(stored) = self.read(view.contents().verifying_again(), at).map_err(failed)? {
            return self.is_stored(Some(&stored));
        }
        // Entries from before a table's first record have the types of that record.
        let newest = member.reader().view();
        let contents = newest.contents().verifying_again();
        if let Some(later) = contents.get(&self.key, 0).map_err(failed)? {
            let first = later.head.create.max(oldest_revision(&newest));
            self.is_stored(self.read(contents, first).map_err(failed)?.as_deref())?;
        }
        Ok(false)
    }

    pub(crate) fn has_entries(&self, view: &View) -> Result<bool> {
        let first = view.keys(KeyRange::prefix(format!("{}/", self.table))).next();
        Ok(first.transpose()?.is_some())
    }

    /// Call it before a put adds this record. A record of wrong types would lock out the right ones.
    pub(crate) fn check_entries(&self, view: &View) -> Result<()> {
        match &self.misfit {
            Some(misfit) if self.has_entries(view)? => Err(misfit.clone()),
            _ => Ok(()),
        }
    }
}
