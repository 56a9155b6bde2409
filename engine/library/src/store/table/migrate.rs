//! Changes the types of a table, in one exclusive transaction.

use std::sync::Arc;

use base::thresholds::crossed;

use super::value::type_path;
use super::{Key, Table, TableDefinition, Value};
use crate::key_range::successor;
use crate::thresholds::{MIGRATION_BUFFER_BYTES, MIGRATION_GROUP_BYTES};
use crate::type_record::{Migration, TypeRecord, has_path};
use crate::{Error, LeaseId, Result, Store, Transaction, View};

/// A key without the table's prefix, its value, and its lease.
type Row = (Vec<u8>, Vec<u8>, Option<LeaseId>);

/// # Migrations
impl Store {
    /// [Migrates](Table::migrate) a table if it has the old types and this call has not migrated it before. So a program
    /// can make all its migrations at each start, in their order.
    ///
    /// It returns the table with the new types. After a later migration, each call of that result fails with
    /// [`Error::WrongType`].
    ///
    /// **The old type keeps its [name](Value::recorded_name), and the new one gets another**, such as `UserV2`. Both may
    /// move between modules. A migration that has not run never succeeds without converting. It fails with
    /// [`Error::WrongType`] if the table has neither the old nor the new types, and with [`Error::InvalidArgument`] if the names do not tell
    /// which of them it has, or if the definitions are of different tables.
    ///
    /// ```
    /// use graven::TableDefinition;
    ///
    /// const OLD: TableDefinition<u32, u32> = TableDefinition::new("prices");
    /// const NEW: TableDefinition<String, f64> = TableDefinition::new("prices");
    /// # let store = graven::Store::temporary()?;
    /// # store.table(OLD)?.put(7, 250)?;
    /// let prices = store.migrate(OLD, NEW, |id, cents| {
    ///     Ok::<_, graven::Error>((format!("item-{id}"), f64::from(cents) / 100.0))
    /// })?;
    /// assert_eq!(prices.get("item-7")?, Some(2.5));
    /// # Ok::<(), graven::Error>(())
    /// ```
    pub fn migrate<K: Key, V: Value, NewK: Key, NewV: Value, E: From<Error>>(
        &self,
        old: TableDefinition<K, V>,
        new: TableDefinition<NewK, NewV>,
        convert: impl FnMut(K, V) -> Result<(NewK, NewV), E>,
    ) -> Result<Table<NewK, NewV>, E> {
        if old.name != new.name {
            let reason =
                format!("a migration keeps the name {:?} of its table, but got {:?}", old.name, new.name);
            return Err(Error::InvalidArgument { reason }.into());
        }
        let migrated = Table::<NewK, NewV>::unopened(self.keyspace(new.name)?, None);
        let old_table = Table::<K, V>::unopened(self.keyspace(old.name)?, None);
        let migration = old_table.migration_to(&migrated);
        // Otherwise the table would still open with the old types, and each start would convert it again.
        if Table::<K, V>::record_of(old.name).value == Table::<NewK, NewV>::record_of(new.name).value {
            let reason = format!(
                "the old and new types of {:?} have the same recorded names; give the new one another, such as UserV2",
                old.name
            );
            return Err(Error::InvalidArgument { reason }.into());
        }

        match self.get(&migration.old.key)? {
            Some(stored) if !migration.is_due(&stored)? => return Ok(migrated),
            Some(_) => {}
            None => match self.table(old) {
                // A table without a record may have the new types too.
                Err(error @ Error::Decode { .. }) => return Ok(self.table(new).or(Err(error))?),
                Ok(_) | Err(Error::WrongType { .. }) => self.record_before_migration(&old_table.record)?,
                Err(error) => return Err(error.into()),
            },
        }
        // Another thread may have migrated the table meanwhile.
        let txn = self.begin_migration()?;
        let stored = txn.get(&migration.old.key)?;
        if stored.map_or(Ok(true), |stored| migration.is_due(&stored))? {
            old_table.finish_migration(txn, &migrated, convert)?;
        }
        Ok(Table::unopened(migrated.keyspace, None))
    }

    /// The history of a table of an older store must have its old types. Other types are left to the caller's check.
    fn record_before_migration(&self, record: &Arc<TypeRecord>) -> Result<()> {
        match self.record_if_used(record) {
            Err(Error::WrongType { .. }) => Ok(()),
            result => result,
        }
    }

    fn begin_migration(&self) -> Result<Transaction> {
        crossed!(MIGRATION_BUFFER_BYTES);
        Ok(self.begin_exclusive()?.with_buffer_bytes(MIGRATION_BUFFER_BYTES.get()))
    }
}

/// # Migrations
impl<K: Key, V: Value> Table<K, V> {
    /// Replaces each entry with the result of `convert`, records the new types, and returns the table with them. Each
    /// entry keeps its deadline or lease. Afterward, all calls of a table with the old types fail with
    /// [`Error::WrongType`].
    ///
    /// This is one [exclusive transaction](Store::begin_exclusive), so it is atomic, and other writes wait. It takes less
    /// than 32 MiB of memory, beyond a few copies of one entry, and disk space for the new entries twice.
    ///
    /// No entry changes if `convert` fails or panics, if an entry does not decode, or if two entries get the same key,
    /// which is an [`Error::InvalidArgument`].
    pub fn migrate<NewK: Key, NewV: Value, E: From<Error>>(
        &self,
        convert: impl FnMut(K, V) -> Result<(NewK, NewV), E>,
    ) -> Result<Table<NewK, NewV>, E> {
        let new = Table::<NewK, NewV>::unopened(self.keyspace.clone(), None);
        let store = self.keyspace.store();
        store.record_before_migration(&self.record)?;
        let txn = store.begin_migration()?;
        txn.check_types(&self.record)?;
        self.finish_migration(txn, &new, convert)?;
        Ok(Table::unopened(new.keyspace, None))
    }

    fn migration_to<'t, NewK: Key, NewV: Value>(&'t self, new: &'t Table<NewK, NewV>) -> Migration<'t> {
        let has_own_type = has_path(type_path::<(NewK, NewV)>().as_bytes());
        Migration { old: &self.record, new: &new.record, has_own_type }
    }

    fn finish_migration<NewK: Key, NewV: Value, E: From<Error>>(
        &self,
        txn: Transaction,
        new: &Table<NewK, NewV>,
        mut convert: impl FnMut(K, V) -> Result<(NewK, NewV), E>,
    ) -> Result<(), E> {
        let stored = txn.get(&self.record.key)?.unwrap_or_default();
        let record = self.migration_to(new).recorded_in(&stored);
        txn.replace_record(&new.record.key, Some(&record))?;
        let mut target = txn.table(new);
        target.delete_range(..)?;

        let mut rest = self.key_range(..).0;
        let mut entries = 0;
        loop {
            // The transaction's view has none of its writes.
            let view = txn.view();
            let group = self.copy_group(view, &mut rest).map_err(|error| view.read_failed(error))?;
            if group.is_empty() {
                break;
            }
            entries += group.len() as u64;
            for (key, value, lease) in group {
                let (key, value) = self.codec.decode_pair(&key, &value)?;
                let (key, value) = convert(key, value)?;
                match lease {
                    Some(lease) => target.put_with_lease(key, value, lease)?,
                    None => target.put(key, value)?,
                }
            }
        }

        let keys = target.count(..)?;
        if keys != entries {
            let name = self.keyspace.name();
            let reason =
                format!("the migration of {name:?} gives its {entries} entries only {keys} different keys");
            return Err(Error::InvalidArgument { reason }.into());
        }
        txn.commit()?;
        Ok(())
    }

    /// Removes the first entries from `rest`. They will get new checksums, so no earlier verification counts.
    fn copy_group(&self, view: &View, rest: &mut engine::KeyRange) -> Result<Vec<Row>, engine::Error> {
        let mut found = view.stored().contents().verifying().range(rest, view.revision());
        let mut group = Vec::<Row>::new();
        let mut buffer = Vec::new();
        let mut bytes = 0;
        while let Some(item) = found.try_next()? {
            if !view.hides(item.head.lease)? {
                let value = item.read_key_value(&mut buffer)?.value;
                bytes += size_of::<Row>() + item.key.len() + value.len();
                let key = &item.key[self.codec.prefix.len()..];
                group.push((key.to_vec(), value.to_vec(), LeaseId::new(item.head.lease)));
            }
            if bytes >= MIGRATION_GROUP_BYTES.get() {
                crossed!(MIGRATION_GROUP_BYTES, group.remove(0));
                break;
            }
        }
        if let Some((last, ..)) = group.last() {
            rest.start = successor(&self.keyspace.key(last));
        }
        Ok(group)
    }
}
