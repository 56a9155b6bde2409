//! A program's own types through its releases: they move, change their names, and pass them on.

use std::borrow::Cow;

use graven::{Error, Store, Table, TableDefinition, Value, ValueError};

use super::recorded_types::assert_wrong_type;
use crate::setup::{new_store, small};

/// A price in eight bytes, so that each type decodes the bytes of the others.
trait Euros: Value {
    fn new(euros: f64) -> Self;
    fn euros(&self) -> f64;
}

macro_rules! price {
    ($module:ident::$name:ident, $per_euro:expr) => {
        mod $module {
            pub(super) struct $name(pub(super) f64);
        }

        impl Value for $module::$name {
            fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
                Ok(self.0.to_le_bytes().to_vec().into())
            }

            fn decode(bytes: &[u8]) -> Result<Self, ValueError> {
                Ok(Self(f64::from_le_bytes(bytes.try_into()?)))
            }
        }

        impl Euros for $module::$name {
            fn new(euros: f64) -> Self {
                Self(euros * $per_euro)
            }

            fn euros(&self) -> f64 {
                self.0 / $per_euro
            }
        }
    };
}

price!(first::Price, 100.0);
price!(moved::Price, 100.0);
price!(copy::OldPrice, 100.0);
price!(second::Price, 1.0);
price!(third::Price, 8.0);
price!(renamed::PriceV2, 1.0);
price!(renamed_and_moved::PriceV2, 1.0);

const fn prices<V: Value>() -> TableDefinition<u32, V> {
    TableDefinition::new("prices")
}

fn with_price<V: Euros>(store: &Store) -> i64 {
    store.table(prices::<V>()).unwrap().put(7, V::new(12.5)).unwrap()
}

fn migrate<Old: Euros, New: Euros>(store: &Store) -> graven::Result<Table<u32, New>> {
    store.migrate(prices::<Old>(), prices::<New>(), |id, old| Ok((id, New::new(old.euros()))))
}

fn euros<V: Euros>(table: graven::Result<Table<u32, V>>) -> graven::Result<f64> {
    Ok(table?.get(7)?.unwrap().euros())
}

#[track_caller]
fn assert_ambiguous<T>(result: graven::Result<T>) {
    let error = result.err().unwrap();
    assert!(
        matches!(&error, Error::InvalidArgument { reason, .. } if reason.contains("does not tell")),
        "{error}"
    );
}

#[test]
fn moving_a_type_changes_nothing() {
    let (_dir, store) = new_store(&small());
    with_price::<first::Price>(&store);
    assert_eq!(euros(store.table(prices::<moved::Price>())), Ok(12.5));
    let before = with_price::<moved::Price>(&store);
    assert_eq!(euros(store.table(prices::<first::Price>())), Ok(12.5));

    assert_eq!(euros(migrate::<moved::Price, renamed::PriceV2>(&store)), Ok(12.5));
    assert_eq!(euros(migrate::<first::Price, renamed_and_moved::PriceV2>(&store)), Ok(12.5));
    assert_eq!(store.revision(), Ok(before + 1));
    assert_wrong_type(store.table(prices::<first::Price>()).map(drop));
}

#[test]
fn a_migration_fails_if_the_new_type_has_taken_the_name_of_the_old() {
    let (_dir, store) = new_store(&small());
    // The earlier release has stored cents under the path that now belongs to the new type.
    let before = store.table(prices::<second::Price>()).unwrap().put(7, second::Price(1250.0)).unwrap();
    assert_ambiguous(migrate::<moved::Price, second::Price>(&store));
    assert_ambiguous(migrate::<copy::OldPrice, second::Price>(&store));
    assert_ambiguous(migrate::<moved::Price, third::Price>(&store));
    assert_eq!(store.revision(), Ok(before));
    // The message's advice.
    assert_eq!(euros(migrate::<moved::Price, renamed::PriceV2>(&store)), Ok(12.5));
}

#[test]
fn modules_tell_the_types_of_a_migration_apart_if_their_names_are_equal() {
    let (_dir, store) = new_store(&small());
    let before = with_price::<first::Price>(&store);
    for _ in 0..2 {
        migrate::<first::Price, second::Price>(&store).unwrap();
        assert_eq!(euros(migrate::<second::Price, third::Price>(&store)), Ok(12.5));
        assert_eq!(store.revision(), Ok(before + 2));
    }
    assert_wrong_type(store.table(prices::<first::Price>()).map(drop));
    assert_wrong_type(store.table(prices::<second::Price>()).map(drop));
    assert_ambiguous(migrate::<moved::Price, second::Price>(&store));
    assert_ambiguous(migrate::<first::Price, third::Price>(&store));
}

#[test]
fn the_history_before_a_migration_between_modules_has_the_old_type() {
    let (_dir, store) = new_store(&small());
    let before = with_price::<first::Price>(&store);
    let migrated = migrate::<first::Price, second::Price>(&store).unwrap();
    for table in [migrated, store.table(prices::<second::Price>()).unwrap()] {
        assert_wrong_type(store.view_at(before).unwrap().table(&table).get(7).map(drop));
        let event = &table.watch_after(.., before - 1).unwrap().recv().unwrap()[0];
        assert_wrong_type(event.value().map(drop));
        assert_wrong_type(event.with_types::<u32, third::Price>().value().map(drop));
        assert_eq!(event.with_types::<u32, first::Price>().value().unwrap().unwrap().euros(), 12.5);
    }
}

#[test]
fn a_migrated_table_keeps_its_migrations_when_the_store_is_emptied() {
    let (_dir, store) = new_store(&small());
    let table = migrate::<first::Price, renamed::PriceV2>(&store).unwrap();
    store.delete_range(..).unwrap();
    table.put(7, renamed::PriceV2(12.5)).unwrap();
    assert_eq!(euros(migrate::<first::Price, renamed::PriceV2>(&store)), Ok(12.5));
}

#[test]
fn a_migration_is_due_again_after_its_old_name_is_recorded() {
    let (_dir, store) = new_store(&small());
    with_price::<first::Price>(&store);
    migrate::<first::Price, renamed::PriceV2>(&store).unwrap();
    let renamed_back = Table::<u32, second::Price>::new(store.keyspace("prices").unwrap());
    store.transaction(|txn| txn.table(&renamed_back).record_types()).unwrap();
    assert_eq!(euros(migrate::<second::Price, renamed_and_moved::PriceV2>(&store)), Ok(12.5));
}

#[test]
fn a_migration_of_other_types_fails_unless_the_table_has_had_the_new_ones() {
    let (_dir, store) = new_store(&small());
    store.table(prices::<u64>()).unwrap().put(7, 1250).unwrap();
    let from_u8 = || store.migrate(prices::<u8>(), prices::<u64>(), |id, _| Ok::<_, Error>((id, 0)));
    assert_eq!(from_u8().unwrap().get(7), Ok(Some(1250)));
    assert_wrong_type(migrate::<first::Price, renamed::PriceV2>(&store).map(drop));

    let to_text =
        || store.migrate(prices::<u64>(), prices(), |id, cents| Ok::<_, Error>((id, cents.to_string())));
    to_text().unwrap();
    let wider = Table::<u64, String>::new(store.keyspace("prices").unwrap());
    store.transaction(|txn| txn.table(&wider).record_types()).unwrap();
    assert!(from_u8().is_ok() && to_text().is_ok());
    assert_eq!(wider.get(7), Ok(Some("1250".into())));
}
