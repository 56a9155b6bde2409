//! The records of the tables' types within a transaction.
//!
//! A table's record counts as read once the transaction writes to that table, so a migration before the commit is a
//! conflict.

use std::sync::Arc;

use super::Transaction;
use crate::Result;
use crate::type_record::{TypeRecord, TypeRecords};

#[derive(Default)]
pub(super) struct Tables {
    /// The transaction has put or deleted a record, so its view may be outdated for that.
    has_changed_record: bool,
    /// It has read or written exactly these.
    recorded: TypeRecords,
    /// It has deleted entries of these tables, which lack their records. A full disk would reject the put of a record,
    /// so that comes after the commit.
    unrecorded: TypeRecords,
}

impl Tables {
    /// Call it when a write replaces or deletes records.
    pub(super) fn forget(&mut self) {
        *self = Tables { has_changed_record: true, ..Tables::default() };
    }
}

impl Transaction {
    /// Call it before a read of a table.
    pub(in crate::store) fn check_types(&self, record: &Arc<TypeRecord>) -> Result<()> {
        if self.pending.is_none() && !self.state().tables.has_changed_record {
            return record.check(self.view()).map(drop);
        }
        self.read_record(record).map(drop)
    }

    pub(in crate::store) fn before_table_put(&self, record: &Arc<TypeRecord>) -> Result<()> {
        if self.read_record(record)? {
            return Ok(());
        }
        record.check_entries(self.view())?;
        self.write_any_key(&record.key, Some(&record.value), None)?;
        let tables = &mut self.state().tables;
        tables.has_changed_record = true;
        tables.recorded.add(record);
        Ok(())
    }

    pub(in crate::store) fn before_table_deletion(&self, record: &Arc<TypeRecord>) -> Result<()> {
        if !self.read_record(record)? {
            self.state().tables.unrecorded.add(record);
        }
        Ok(())
    }

    /// Puts the record whatever the table has, or deletes it if there is no value.
    pub(in crate::store) fn replace_record(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        self.state().tables.forget();
        self.write_any_key(key, value, None)
    }

    /// For [`Store::record_after_deletion`](crate::Store::record_after_deletion).
    pub(super) fn take_unrecorded_tables(&self) -> TypeRecords {
        std::mem::take(&mut self.state().tables.unrecorded)
    }

    /// Whether the transaction sees this record. Fails if it sees other types.
    fn read_record(&self, record: &Arc<TypeRecord>) -> Result<bool> {
        let mut state = self.state();
        if state.tables.recorded.contains(record) {
            return Ok(true);
        }
        // A get would be slower, and would end a series of ascending puts.
        let is_stored = if self.pending.is_none() && !state.tables.has_changed_record {
            state.reads.add_key(&record.key);
            record.check(self.view())?
        } else {
            drop(state);
            let is_stored = record.is_stored(self.get(&record.key)?.as_deref())?;
            state = self.state();
            is_stored
        };
        if is_stored {
            state.tables.recorded.add(record);
        }
        Ok(is_stored)
    }
}
