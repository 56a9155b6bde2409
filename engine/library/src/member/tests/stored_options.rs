//! How an opening resolves the stored options. `tests/library/stored_options.rs` has their effects.

use engine::{OsFile, SystemBucket};
use state::snapshot::{self, VERSION_KEY};

use super::*;
use crate::member::{Provenance, StoredOptions};
use crate::{Options, Store};

fn retention_of(store: &Store) -> Option<Retention> {
    let view = store.member().reader().view();
    let stored = StoredOptions::load(view.contents()).unwrap().expect("every opening stores the record");
    stored.settings(&Settings::new()).retention
}

/// Leaves a store with history and without the record, after `change` has run on its database.
fn without_record(dir: &Path, change: impl FnOnce(&mut engine::Store)) {
    let member = open(dir);
    (0..3).for_each(|_| _ = put(&member, "key", b"").unwrap());
    drop(member);
    let file = OsFile::open(&base::files::database(dir)).unwrap().without_signal_handler();
    let mut store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    assert!(store.system_delete(SystemBucket::Meta, b"library/options").unwrap());
    change(&mut store);
    store.checkpoint_now().unwrap();
}

/// Saves the file that a server or an earlier release would.
fn save(store: &mut engine::Store, path: &Path) {
    store.publish();
    let writer = snapshot::SnapshotWriter::for_client(store.reader().view(), || true).unwrap();
    let (bytes, hash) = writer.write_hashed(Vec::new()).unwrap();
    std::fs::write(path, [&bytes[..], &hash].concat()).unwrap();
}

#[test]
fn a_new_store_has_no_retention_until_one_is_named() {
    let dir = harness::test_support::memory_dir();
    for _ in 0..2 {
        let store = Store::open(&dir).unwrap();
        store.put("key", "").unwrap();
        assert_eq!(retention_of(&store), None);
    }
    let period = Retention::Period(Duration::from_millis(1500));
    for retention in
        [Retention::All, Retention::Bytes(7), Retention::Revisions(u64::MAX), period, Retention::None]
    {
        kill_store(Options::new().retention(retention).open(&dir).unwrap());
        drop(Options::new().retention(Retention::Bytes(1)).read_only(true).open(&dir).unwrap());
        assert_eq!(retention_of(&Store::open(&dir).unwrap()), Some(retention));
    }
}

fn kill_store(store: Store) {
    store.member().read_failed(engine::Error::Poisoned);
}

#[test]
fn the_history_of_an_earlier_release_keeps_its_retention_while_any_is_left() {
    let top = harness::test_support::memory_dir();
    let [dir, backup, restored] = ["store", "backup", "restored"].map(|name| top.path().join(name));
    without_record(&dir, |store| save(store, &backup));
    drop(Store::restore(&backup, &restored).unwrap());
    let overwrite = |store: &Store| (0..6).for_each(|_| _ = store.put("key", vec![0; 1 << 20]).unwrap());
    for dir in [dir, restored] {
        for oldest in [1, 3, 4] {
            let store = Store::open(&dir).unwrap();
            let before = store.oldest_revision();
            overwrite(&store);
            store.defragment().unwrap();
            assert_eq!(store.oldest_revision(), before);
            store.compact(oldest).unwrap();
            if oldest == 4 {
                overwrite(&store);
                assert!(store.oldest_revision().unwrap() > 4, "the default applies at once");
            }
        }
    }
}

#[test]
fn a_servers_data_keeps_all_history_until_a_retention_is_named() {
    let top = harness::test_support::memory_dir();
    let [dir, backup, by_library, by_tool] =
        ["store", "backup", "library", "tool"].map(|name| top.path().join(name));
    without_record(&dir, |store| {
        store.system_put(SystemBucket::Cluster, VERSION_KEY, b"3.6.0").unwrap();
        save(store, &backup);
    });
    drop(Store::restore(&backup, &by_library).unwrap());

    let mut new = snapshot::NewMember::begin(&by_tool, None).unwrap();
    let reader = state::bolt::Reader::open(std::fs::File::open(&backup).unwrap()).unwrap();
    snapshot::restore(&reader, new.store(), snapshot::Compacted::AsSaved).unwrap();
    let identity = snapshot::default_identity();
    let members = vec![snapshot::default_member(identity.member_id)];
    new.complete(snapshot::InitialLog { identity, members, requests: Vec::new() }).unwrap();

    let of_first_release = top.path().join("first");
    without_record(&of_first_release, |_| {});
    std::fs::write(of_first_release.join("member/wal-method"), "").unwrap();

    for dir in [dir, by_library, by_tool, of_first_release] {
        assert_eq!(retention_of(&Store::open(&dir).unwrap()), Some(Retention::All), "{dir:?}");
        drop(Options::new().retention(Retention::Revisions(9)).open(&dir).unwrap());
        assert_eq!(retention_of(&Store::open(&dir).unwrap()), Some(Retention::Revisions(9)));
    }
}

#[test]
fn a_forged_record_costs_no_history_and_gives_a_valid_mode() {
    for record in [&b"\xff"[..], b"\x08\x63\x28\xff\x7f"] {
        let dir = harness::test_support::memory_dir();
        without_record(dir.path(), |store| {
            store.system_put(SystemBucket::Meta, b"library/options", record).unwrap();
            let options =
                StoredOptions::resolve(store.contents(), &Settings::new(), Provenance::Unknown).unwrap();
            let settings = options.settings(&Settings::new()).validated().unwrap();
            assert_eq!(settings.retention, Some(Retention::All));
        });
    }
}
