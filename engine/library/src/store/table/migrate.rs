//! Changes the types of a table, in one exclusive transaction.

use super::{Key, Table, TableDefinition, Value};
use crate::key_range::successor;
use crate::type_record::{has_migration, with_migration};
use crate::{Error, LeaseId, Result, Store, Transaction, View};

/// The buffer of the transaction. Its commit keeps three times as much of changed pages.
const BUFFER_BYTES: usize = 3 << 20;
/// The entries are copied in groups of this size, each with new verifications of its pages.
const GROUP_BYTES: usize = 256 << 10;

/// A key without the table's prefix, its value, and its lease.
type Row = (Vec<u8>, Vec<u8>, Option<LeaseId>);

/// # Migrations
impl Store {
    /// [Migrates](Table::migrate) a table if it has the old types and this call has not migrated it before. So a program
    /// can make all its migrations at each start, in their order.
    ///
    /// It returns the table with the new types. If the table has other ones, as after a later migration, each call of
    /// that result fails with [`Error::WrongType`].
    ///
    /// Both definitions must have the same name and different
    /// [recorded types](Value::recorded_name), or it fails with [`Error::InvalidArgument`].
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
        let old_record = Table::<K, V>::unopened(self.keyspace(old.name)?, None).record;
        let migrated = Table::<NewK, NewV>::unopened(self.keyspace(new.name)?, None);
        let new_record = &migrated.record;
        // Otherwise the table would still open with the old types, and each start would convert it again.
        if old_record.is_stored(Some(new_record.value.as_slice())).is_ok() {
            let name = old.name;
            let reason = format!(
                "the old and new types of {name:?} have the same recorded names; put the new one into a module \
                 such as v2, or give it another Value::recorded_name"
            );
            return Err(Error::InvalidArgument { reason }.into());
        }
        let begun = self.table(old).and_then(|old| Ok((old.begin_migration()?, old)));
        match begun {
            Ok((txn, old)) => {
                // The types alone do not tell, because a later migration may have brought the old ones back.
                let stored = txn.get(&old_record.key)?.unwrap_or_default();
                if !has_migration(&stored, &old_record, new_record) {
                    let value = with_migration(&stored, &old_record, new_record);
                    old.finish_migration(txn, &migrated, &value, convert)?;
                }
                Ok(migrated)
            }
            Err(Error::WrongType { .. }) => Ok(migrated),
            // A table without a record may have the new types too.
            Err(error @ Error::Decode { .. }) => Ok(self.table(new).or(Err(error))?),
            Err(error) => Err(error.into()),
        }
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
        self.finish_migration(self.begin_migration()?, &new, &new.record.value, convert)?;
        Ok(new)
    }

    fn begin_migration(&self) -> Result<Transaction> {
        let store = self.keyspace.store();
        // The history of a table of an older store must have its old types.
        store.record_if_used(&self.record)?;
        let txn = store.begin_exclusive()?.with_buffer_bytes(BUFFER_BYTES);
        txn.check_types(&self.record)?;
        Ok(txn)
    }

    /// `record` is the new value of the table's record.
    fn finish_migration<NewK: Key, NewV: Value, E: From<Error>>(
        &self,
        txn: Transaction,
        new: &Table<NewK, NewV>,
        record: &[u8],
        mut convert: impl FnMut(K, V) -> Result<(NewK, NewV), E>,
    ) -> Result<(), E> {
        txn.replace_record(&new.record.key, Some(record))?;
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
        while bytes < GROUP_BYTES
            && let Some(item) = found.try_next()?
        {
            if !view.hides(item.head.lease)? {
                let value = item.read_key_value(&mut buffer)?.value;
                bytes += size_of::<Row>() + item.key.len() + value.len();
                let key = &item.key[self.codec.prefix.len()..];
                group.push((key.to_vec(), value.to_vec(), LeaseId::new(item.head.lease)));
            }
        }
        if let Some((last, ..)) = group.last() {
            rest.start = successor(&self.keyspace.key(last));
        }
        Ok(group)
    }
}
