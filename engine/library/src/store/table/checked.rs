//! The batches of checked tables.
//!
//! Each has the condition that the records of its tables are as they were just read. So a put that has waited for a
//! migration fails, and of two first puts with different types only one succeeds.

use crate::type_record::TypeRecords;
use crate::{Batch, Condition, Result, Revision, Store};

impl Store {
    /// [`Store::write_if`] for a batch with checked tables. It adds their missing records, unless it only deletes.
    pub(in crate::store) fn write_with_records(
        &self,
        conditions: &[Condition],
        batch: &Batch,
    ) -> Result<Option<Revision>> {
        let mut revisions = self.record_revisions(&batch.records)?;
        loop {
            let mut all_conditions = conditions.to_vec();
            let mut with_records = None;
            for (record, revision) in batch.records.0.iter().zip(&revisions) {
                all_conditions.push(Condition::mod_revision(&record.key, *revision));
                // A batch that empties the store deletes the record too.
                if batch.has_put && (*revision == 0 || batch.has_unbounded_delete) {
                    with_records.get_or_insert_with(|| batch.clone()).put(&record.key, &record.value);
                }
            }
            if let Some(revision) =
                self.write_batch(&all_conditions, with_records.as_ref().unwrap_or(batch))?
            {
                return Ok(Some(revision));
            }

            let expected = std::mem::replace(&mut revisions, self.record_revisions(&batch.records)?);
            if revisions == expected && !conditions.is_empty() {
                return Ok(None);
            }
        }
    }

    /// Whether the store has all these records. Fails if it has other types for one.
    pub(in crate::store) fn has_records(&self, records: &TypeRecords) -> Result<bool> {
        Ok(self.record_revisions(records)?.iter().all(|revision| *revision > 0))
    }

    /// The mod revision of each record, or 0. Fails if a table has other types in the store, or earlier in the list.
    fn record_revisions(&self, TypeRecords(records): &TypeRecords) -> Result<Vec<Revision>> {
        let view = self.view()?;
        let mut revisions = Vec::with_capacity(records.len());
        for (index, record) in records.iter().enumerate() {
            let entry = view.entry(&record.key)?;
            let earlier = || Some(&records[..index].iter().find(|other| other.key == record.key)?.value[..]);
            record.is_stored(entry.map(|entry| entry.value).or_else(earlier))?;
            revisions.push(entry.map_or(0, |entry| entry.mod_revision));
        }
        Ok(revisions)
    }
}
