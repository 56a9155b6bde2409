//! Keyspaces in reads, writes, batches, transactions and watches.

use graven::{Batch, Condition, Error, KeyRange, Keyspace, Result, Transaction};

use crate::setup::{contents, new_store, small, text};

fn keys(keyspace: &Keyspace, range: impl Into<KeyRange>) -> Vec<String> {
    keyspace.range(range).unwrap().map(|entry| text(&entry.unwrap().key)).collect()
}

#[test]
fn a_keyspace_has_the_ordinary_keys_below_its_name_and_no_others() {
    let (_dir, store) = new_store(&small());
    let users = store.keyspace("users").unwrap();
    let neighbors = ["user/a", "users", "users.x/a", "users0", "users0/a"];
    neighbors.iter().for_each(|key| _ = store.put(key, "").unwrap());
    [&b"\0"[..], b"a", b"a/b", b"\xff"].iter().for_each(|key| _ = users.put(key, "v").unwrap());

    assert_eq!((users.name(), store.get("users/a/b")), ("users", Ok(Some(b"v".to_vec()))));
    assert_eq!(keys(&users, ..), ["\\x00", "a", "a/b", "\\xff"]);
    assert_eq!(keys(&users, .."a/b"), ["\\x00", "a"]);
    assert_eq!(keys(&users, KeyRange::prefix([0xff])), ["\\xff"]);
    assert_eq!(keys(&users, KeyRange::key("a")), ["a"]);
    assert!(keys(&users, "b".."a").is_empty() && keys(&users, KeyRange::key("")).is_empty());
    assert_eq!(users.prefix("a").unwrap().next_back().unwrap().unwrap().key, b"a/b");
    assert_eq!(
        [&b"users/a"[..], b"users/", b"user/a"].map(|key| users.strip(key)),
        [Some(&b"a"[..]), Some(b""), None]
    );
    assert_eq!((users.count(..), users.delete("a"), users.delete_range(..)), (Ok(4), Ok(true), Ok(3)));
    assert!(contents(&store).iter().map(|(key, _)| key).eq(neighbors));
    for name in ["", "a/b", "a/"] {
        assert!(matches!(store.keyspace(name), Err(Error::InvalidArgument { .. })), "{name}");
    }
}

#[test]
fn the_empty_key_of_a_keyspace_is_its_name_with_the_separator() {
    let (_dir, store) = new_store(&small());
    let nodes = store.keyspace("nodes").unwrap();
    let ranges =
        [KeyRange::from(..), KeyRange::key(""), KeyRange::prefix(""), (..="").into(), ("".."a").into()];
    let watchers = ranges.clone().map(|range| nodes.watch(range).unwrap().with_previous());
    let mut above = nodes.watch([0]..).unwrap();
    nodes.put("", "root").unwrap();
    assert_eq!((nodes.get(""), store.get("nodes/")), (Ok(Some("root".into())), Ok(Some("root".into()))));
    assert_eq!((nodes.contains(""), nodes.count([0]..), nodes.count(.."")), (Ok(true), Ok(0), Ok(0)));
    assert_eq!(store.write_if([Condition::absent(nodes.key(""))], Batch::new().put("k", "")), Ok(None));

    for range in &ranges {
        assert_eq!(keys(&nodes, range), [""], "{range:?}");
        assert_eq!(store.view().unwrap().keyspace(&nodes).range(range).last().unwrap().unwrap().key, b"");
        assert_eq!(store.begin().unwrap().keyspace(&nodes).keys(range).last(), Some(Ok(Vec::new())));
        assert_eq!(nodes.delete_range(range), Ok(1), "{range:?}");
        store.transaction(|txn| txn.keyspace(&nodes).put("", "root")).unwrap();
    }
    assert_eq!(nodes.clear(), Ok(1));

    for mut watcher in watchers {
        let events = Vec::from_iter(std::iter::from_fn(|| watcher.try_recv().unwrap()).flatten());
        assert_eq!(events.len(), 2 + 2 * ranges.len());
        assert!(events.iter().all(|event| event.key().is_empty()));
        assert_eq!(
            events[1].previous().map(|entry| (entry.key, entry.value)),
            Some((&b""[..], &b"root"[..]))
        );
    }
    assert_eq!(above.try_recv(), Ok(None));
    assert_eq!(store.put("", "v"), Err(Error::EmptyKey));
}

#[test]
fn batches_and_transactions_change_several_keyspaces_and_each_watcher_sees_its_own() {
    let (_dir, store) = new_store(&small());
    let waiting = store.keyspace("waiting").unwrap();
    let done = store.keyspace("done").unwrap();
    let live = waiting.watch(..).unwrap().with_previous();
    let mut batch = Batch::new();
    batch.put(waiting.key("1"), "one").put(waiting.key("2"), "two").put(done.key("0"), "zero");
    assert_eq!(store.write_if([Condition::empty(waiting.key_range(..))], &batch), Ok(Some(2)));
    let moved = store.transaction(|txn| {
        let (key, value) = txn.keyspace(&waiting).range(..).next_back().unwrap()?;
        txn.keyspace(&waiting).delete(&key)?;
        txn.keyspace(&done).delete_range(..)?;
        txn.keyspace(&done).put(&key, value)?;
        txn.keyspace(&done).get(key)
    });
    assert_eq!(moved, Ok(Some(b"two".to_vec())));
    assert_eq!((keys(&waiting, ..), keys(&done, ..)), (vec!["1".into()], vec!["2".into()]));
    for mut watcher in [live, waiting.watch_after(.., 1).unwrap().with_previous()] {
        let created = watcher.recv().unwrap();
        assert!(created.iter().map(|event| event.entry().unwrap().key).eq([b"1", b"2"]));
        let [deleted] = &watcher.recv().unwrap()[..] else { panic!("another keyspace's event") };
        assert_eq!((deleted.key(), deleted.previous().unwrap().key), (&b"2"[..], &b"2"[..]));
    }
}

#[test]
fn a_transaction_joins_an_index_with_its_table_and_writes_while_it_iterates() {
    fn join(txn: &Transaction, index: &Keyspace, table: &Keyspace) -> Result<Vec<Option<Vec<u8>>>> {
        let index = txn.keyspace(index);
        let table = txn.keyspace(table);
        index.range(..).map(|pair| table.get(pair?.1)).collect()
    }
    let (_dir, store) = new_store(&small());
    let emails = store.keyspace("emails").unwrap();
    let users = store.keyspace("users").unwrap();
    ["a", "c", "d", "e"].iter().for_each(|name| _ = users.put(name, "old").unwrap());
    let joined = store.transaction(|txn| {
        for user in txn.keyspace(&users).range(..) {
            let (name, _) = user?;
            txn.keyspace(&emails).put([&name[..], b"@"].concat(), &name)?;
            if name == b"c" {
                // The iterator has passed only the first, but has copied the others already.
                txn.keyspace(&users).put("b", "passed")?;
                txn.keyspace(&users).put("cc", "new")?;
                txn.keyspace(&users).delete("d")?;
            }
        }
        join(txn, &emails, &users)
    });
    assert_eq!(joined.unwrap(), ["old", "old", "new", "old"].map(|value| Some(value.into())));
}

#[test]
fn the_keyspaces_that_have_keys_are_listed() {
    let (_dir, store) = new_store(&small());
    let others = [&b"/registry/a"[..], b"empty/", b"plain", b"\xff/a"];
    let in_keyspaces = [&b"a/"[..], b"a/1", b"a/2/3", b"a.b/1", b"a0/1", b"deleted/1"];
    others.iter().chain(&in_keyspaces).for_each(|key| _ = store.put(key, "").unwrap());
    store.delete("deleted/1").unwrap();
    assert_eq!(store.keyspaces().unwrap(), ["a", "a.b", "a0", "empty"]);
}

#[test]
fn a_keyspace_of_another_store_is_rejected() {
    let (_dir, store) = new_store(&small());
    let (other_dir, other) = new_store(&small());
    let own = store.keyspace("users").unwrap();
    let foreign = other.keyspace("users").unwrap();
    let view = store.view().unwrap();
    let txn = store.begin().unwrap();
    let mut batch = Batch::new();
    batch.keyspace(&own).put("a", "");
    batch.keyspace(&foreign).put("b", "");
    txn.keyspace(&own).put("a", "").unwrap();
    let errors = [
        store.write(&batch).err(),
        view.keyspace(&foreign).get("a").err(),
        view.keyspace(&foreign).count(..).err(),
        view.keyspace(&foreign).range(..).find_map(Result::err),
        view.keyspace(&foreign).contains("a").err(),
        view.keyspace(&foreign).keys(..).next().unwrap().err(),
        view.keyspace(&foreign).keys(..).next_back().unwrap().err(),
        txn.keyspace(&foreign).contains("a").err(),
        txn.keyspace(&foreign).keys(..).find_map(Result::err),
        txn.keyspace(&foreign).get("a").err(),
        txn.keyspace(&foreign).count(..).err(),
        txn.keyspace(&foreign).range(..).find_map(Result::err),
        txn.keyspace(&foreign).put("b", "").err(),
        txn.commit().err(),
        store.transaction(|txn| txn.keyspace(&foreign).delete_range(..)).err(),
    ];
    for error in errors {
        let is_named = |name: &str, path| name == "users" && path == other_dir.path();
        assert!(
            matches!(&error, Some(Error::WrongStore { keyspace, path, .. }) if is_named(keyspace, path.clone()))
        );
    }
    assert_eq!((store.revision(), other.revision()), (Ok(1), Ok(1)));
}
