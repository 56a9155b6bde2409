//! A program's own key types, floats, borrowed values, and tables in batches and loads.

use std::fmt::Debug;
use std::ops::ControlFlow;

use graven::{
    AsKey, Batch, Condition, Error, FromTuple, Key, KeyRange, Store, Table, TableRange, Transaction, Value,
    ValueError,
};

use super::{FILES, JOBS, keys_of};
use crate::setup::{new_store, small};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct UserId(pub(super) u64);

impl AsKey<UserId> for UserId {
    type Tuple = u64;

    fn to_tuple(&self) -> impl AsKey<u64> {
        self.0
    }
}

impl FromTuple for UserId {
    fn from_tuple(id: u64) -> Result<UserId, ValueError> {
        Ok(UserId(id))
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Owner {
    Nobody,
    User(UserId),
}

impl AsKey<Owner> for Owner {
    type Tuple = (u8, Option<UserId>);

    fn to_tuple(&self) -> impl AsKey<Self::Tuple> {
        match self {
            Owner::Nobody => (0, None),
            Owner::User(id) => (1, Some(id.clone())),
        }
    }
}

impl FromTuple for Owner {
    fn from_tuple(tuple: Self::Tuple) -> Result<Owner, ValueError> {
        match tuple {
            (0, None) => Ok(Owner::Nobody),
            (1, Some(id)) => Ok(Owner::User(id)),
            _ => Err("unknown variant".into()),
        }
    }
}

fn table<K: Key, V: Value>(store: &Store) -> Table<K, V> {
    Table::new(store.keyspace("t").unwrap())
}

#[test]
fn own_types_are_keys_and_values_with_the_bytes_of_their_tuples() {
    let (_dir, store) = new_store(&small());
    let owners = table::<Owner, Owner>(&store);
    let ordered = [Owner::Nobody, Owner::User(UserId(9)), Owner::User(UserId(300))];
    for owner in ordered.iter().rev() {
        owners.put(owner, owner).unwrap();
    }
    assert_eq!(keys_of(owners.range(..).unwrap()), ordered);
    assert_eq!(owners.get(Owner::Nobody), Ok(Some(Owner::Nobody)));
    assert_eq!(owners.count(&ordered[1]..), Ok(2));
    assert_eq!(owners.count(TableRange::of_tuples(TableRange::prefix((1,)))), Ok(2));
    assert_eq!(owners.count(TableRange::of_tuples(..(1, Some(UserId(10))))), Ok(2));

    let tuples = table::<(u8, Option<u64>), (u8, Option<u64>)>(&store);
    store.transaction(|txn| txn.table(&tuples).record_types()).unwrap();
    assert_eq!(tuples.get((1, Some(9))), Ok(Some((1, Some(9)))));
    let nested = table::<(Owner, UserId), ()>(&store);
    assert_eq!(nested.key((Owner::Nobody, UserId(1))), b"t/\x05\x14\0\xff\0\x15\x01");

    tuples.put((2, None), (0, None)).unwrap();
    store.transaction(|txn| txn.table(&owners).record_types()).unwrap();
    let error = owners.range(..).unwrap().next_back().unwrap().unwrap_err();
    assert!(matches!(&error, Error::Decode { reason, .. } if reason.ends_with("unknown variant")), "{error}");
}

#[test]
fn a_char_is_stored_as_a_string() {
    let (_dir, store) = new_store(&small());
    let letters = table::<char, char>(&store);
    let ordered = ['\0', 'a', '\u{e9}', '\u{ffff}', char::MAX];
    for letter in ordered {
        letters.put(letter, letter).unwrap();
    }
    assert_eq!(keys_of(letters.range(..).unwrap()), ordered);
    assert_eq!(letters.get('a'), Ok(Some('a')));

    let strings = table::<String, ()>(&store);
    assert_eq!(letters.key('a'), strings.key("a"));
    for string in ["", "ab"] {
        assert!(matches!(letters.decode_key(strings.key(string)), Err(Error::Decode { .. })));
    }
}

#[test]
fn a_prefix_that_ends_with_an_option_selects_whole_elements() {
    let (_dir, store) = new_store(&small());
    let rows = table::<(Option<String>, Option<u8>), ()>(&store);
    let names = [None, Some(""), Some("\0"), Some("a")].map(|name| name.map(String::from));
    for name in &names {
        rows.put((name, None), ()).unwrap();
        rows.put((name, Some(255)), ()).unwrap();
    }
    for name in names {
        assert_eq!(keys_of(rows.prefix((&name,)).unwrap()), [(name.clone(), None), (name, Some(255))]);
    }
}

#[track_caller]
fn assert_nan<T: Debug>(result: graven::Result<T>) {
    assert!(
        matches!(&result, Err(Error::InvalidArgument { reason, .. }) if reason.contains("NaN")),
        "{result:?}"
    );
}

fn assert_untyped_calls_reject(store: &Store, range: &KeyRange) {
    for condition in [Condition::empty(range), Condition::none_newer_than(range, 1)] {
        assert_nan(store.write_if([condition], Batch::new().put("a", "")));
    }
    assert_nan(store.write(Batch::new().put("a", "").delete_range(range)));
    assert_nan(store.range(range));
    assert_nan(store.keys(range));
    assert_nan(store.watch(range));
    assert_nan(store.watch_after(range, 1));
    assert_nan(store.delete_range(range));
    assert_nan(store.clear_range(range));
    assert_nan(store.keyspace("t").unwrap().count(range));

    let view = store.view().unwrap();
    assert_nan(view.range(range).next().unwrap());
    assert_nan(view.keys(range).next().unwrap());
    assert_nan(view.count(range));
    assert_nan(view.scan(range, |_| ControlFlow::Break(())));
    let mut entries = view.into_range(range);
    assert_nan(entries.next_back().unwrap());
    assert!(entries.next().is_none());

    let mut txn = store.begin().unwrap();
    assert_nan(txn.range(range).next().unwrap());
    assert_nan(txn.count(range));
    assert_nan(txn.delete_range(range));
    assert_nan(txn.commit());
}

#[test]
fn a_nan_in_a_bound_is_an_error_and_changes_nothing() {
    let (_dir, store) = new_store(&small());
    let scores = table::<(f64, Option<f32>), String>(&store);
    for score in [f64::NEG_INFINITY, -0.0, 0.0, 2.5, f64::NAN] {
        scores.put((score, None), "").unwrap();
    }
    assert_eq!(scores.count((0.0,)..=(f64::INFINITY,)), Ok(2));
    assert_eq!(scores.contains((f64::NAN, None)), Ok(true));
    let revision = store.revision();

    for range in [
        TableRange::from((f64::NAN,)..),
        TableRange::from(..=(-f64::NAN,)),
        TableRange::from((0.0, None)..(9.0, Some(f32::NAN))),
        TableRange::prefix((f64::NAN,)),
    ] {
        let range = || range.clone();
        assert_nan(scores.range(range()));
        assert_nan(scores.keys(range()));
        assert_nan(scores.count(range()));
        assert_nan(scores.watch(range()));
        assert_nan(scores.watch_after(range(), 1));
        assert_nan(scores.delete_range(range()));
        assert_nan(scores.clear_range(range()));
        assert_nan(Batch::new().table(&scores).delete_range(range()));
        assert_untyped_calls_reject(&store, &scores.key_range(range()));

        let view = store.view().unwrap();
        let mut pairs = view.table(&scores).range(range());
        assert_nan(pairs.next().unwrap());
        assert!(pairs.next().is_none());
        assert_nan(view.table(&scores).keys(range()).next_back().unwrap());
        assert_nan(view.table(&scores).range_borrowed(range()).next().unwrap());
        assert_nan(view.table(&scores).count(range()));

        let txn = store.begin().unwrap();
        assert_nan(txn.table(&scores).range(range()).next().unwrap());
        assert_nan(txn.table(&scores).keys(range()).next().unwrap());
        assert_nan(txn.table(&scores).count(range()));
        txn.table(&scores).put((1.0, None), "").unwrap();
        assert_nan(txn.table(&scores).delete_range(range()));
        assert_nan(txn.commit());
    }
    assert_eq!(store.revision(), revision);
}

#[test]
fn a_view_lends_strings_and_bytes() {
    let (_dir, store) = new_store(&small());
    let jobs = store.table(JOBS).unwrap();
    let files = store.table(FILES).unwrap();
    jobs.put(("a", 1), "text").unwrap();
    store.put(jobs.key(("a", 2)), b"\xff").unwrap();
    files.put(1, b"bytes").unwrap();

    let view = store.view().unwrap();
    let text = view.table(&jobs).get_borrowed(("a", 1)).unwrap().unwrap();
    assert!(std::ptr::eq(text.as_bytes(), &*view.get(jobs.key(("a", 1))).unwrap().unwrap()));
    assert!(matches!(view.table(&jobs).get_borrowed(("a", 2)), Err(Error::Decode { .. })));
    assert_eq!(view.table(&jobs).get_borrowed(("a", 3)), Ok(None));
    assert_eq!(Vec::from_iter(view.table(&files).range_borrowed(..)), [Ok((1, b"bytes".into()))]);
}

#[test]
fn batches_and_loaders_take_tables_of_their_own_store() {
    let (_dir, store) = new_store(&small());
    let files = store.table(FILES).unwrap();
    let mut loader = store.loader();
    for id in 0..6 {
        loader.table(&files).put(id, b"loaded").unwrap();
    }
    loader.finish().unwrap();

    let lease = store.grant_lease(std::time::Duration::from_secs(1000)).unwrap();
    let mut batch = Batch::new();
    batch.table(&files).delete(0).delete_range(2..5).unwrap().put(3, b"new").unwrap();
    batch.table(&files).put_with_lease(9, b"", lease).unwrap();
    store.write(&batch).unwrap();
    assert_eq!(keys_of(files.range(..).unwrap()), [1, 3, 5, 9]);
    assert_eq!(files.lease(9), Ok(Some(lease)));

    let (_other_dir, other) = new_store(&small());
    assert!(matches!(other.write(&batch), Err(Error::WrongStore { .. })));
    assert!(matches!(other.loader().table(&files).put(1, b""), Err(Error::WrongStore { .. })));
}

#[test]
fn a_function_returns_the_iterator_of_a_transactions_table() {
    fn ids<'t>(txn: &'t Transaction, files: &'t Table<u64, Vec<u8>>) -> impl Iterator<Item = u64> + 't {
        txn.table(files).range(..).map(|pair| pair.unwrap().0)
    }

    let (_dir, store) = new_store(&small());
    let files = store.table(FILES).unwrap();
    let txn = store.begin().unwrap();
    txn.table(&files).put(7, b"").unwrap();
    assert_eq!(Vec::from_iter(ids(&txn, &files)), [7]);
}

/// Generic code and implementations that compiled with release 0.5.0.
#[expect(dead_code, reason = "it only has to compile")]
mod released {
    use std::borrow::Cow;

    use graven::{AsKey, Key, Table, TableIter, TransactionIter, TransactionTable, Value, ValueError};

    struct Wrapper<T>(T);

    impl<T: Default> Value for Wrapper<T> {
        fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
            Ok(Cow::Borrowed(&[]))
        }

        fn decode(_: &[u8]) -> Result<Self, ValueError> {
            Ok(Wrapper(T::default()))
        }
    }

    fn references_to_forms<K: Key, Q: AsKey<K>>(table: &Table<K, Wrapper<u8>>, key: K, form: Q) {
        let _ = (table.get(&key), table.count(&form..), table.put(&form, Wrapper(1)), table.prefix(key));
    }

    fn short_borrow<'a>(table: &'a TransactionTable<'_, u8, u8>) -> TableIter<TransactionIter<'a>, u8, u8> {
        table.range(..)
    }
}
