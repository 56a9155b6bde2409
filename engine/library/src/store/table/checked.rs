//! The batches and the deletions of checked tables.
//!
//! Each has the condition that the records of its tables are as they were just read. So a write that has waited for a
//! migration fails, and of two first puts with different types only one succeeds.

use crate::member::{Request, Response};
use crate::operation::Operation;
use crate::type_record::{TypeRecord, TypeRecords};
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

    /// [`Store::write_one`] for a deletion in a checked table. It adds no record.
    pub(in crate::store) fn write_one_with_record(
        &self,
        deletion: Operation<'_>,
        record: &TypeRecord,
    ) -> Result<Response> {
        loop {
            let unchanged = Condition::mod_revision(&record.key, self.record_revision(record)?);
            let request = Request::single(deletion)?.if_true(&unchanged);
            let bytes = request.size_bytes();
            if let Some(response) = self.commit(request)? {
                self.after_operation(response.revision, deletion, bytes);
                return Ok(response);
            }
        }
    }

    /// Whether the store has all these records. Fails if it has other types for one.
    pub(in crate::store) fn has_records(&self, records: &TypeRecords) -> Result<bool> {
        Ok(self.record_revisions(records)?.iter().all(|revision| *revision > 0))
    }

    /// The mod revision of each record, or 0. Fails if a table has other types in the store, or earlier in the list.
    fn record_revisions(&self, TypeRecords(records): &TypeRecords) -> Result<Vec<Revision>> {
        let mut revisions = Vec::with_capacity(records.len());
        for (index, record) in records.iter().enumerate() {
            revisions.push(self.record_revision(record)?);
            let earlier = records[..index].iter().find(|other| other.key == record.key);
            record.is_stored(earlier.map(|other| &other.value[..]))?;
        }
        Ok(revisions)
    }

    /// The mod revision of a record, or 0. Fails if the table has other types in the store.
    pub(super) fn record_revision(&self, record: &TypeRecord) -> Result<Revision> {
        let view = self.view()?;
        let entry = view.entry(&record.key)?;
        record.is_stored(entry.map(|entry| entry.value))?;
        Ok(entry.map_or(0, |entry| entry.mod_revision))
    }
}
