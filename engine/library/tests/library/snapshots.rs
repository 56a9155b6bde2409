//! The snapshot file, and what a failed snapshot leaves behind.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use base::files;
use graven::{Error, Retention};
use harness::{fake_disk, test_support};
use sha2::{Digest as _, Sha256};
use state::snapshot;

use crate::setup::{contents, new_store, small};

#[test]
fn a_snapshot_replaces_its_target_and_has_keys_history_and_leases() {
    let (_dir, store) = new_store(&small().retention(Retention::All));
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    store.put("k", "old").unwrap();
    store.put_with_lease("k", "new", lease).unwrap();
    let target = test_support::memory_dir();
    let path = target.path().join("backup.db");
    fs::write(&path, "an earlier file").unwrap();
    assert_eq!(store.snapshot(&path), Ok(3));
    assert_eq!(fs::read_dir(&target).unwrap().count(), 1);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

    let bytes = fs::read(&path).unwrap();
    let (database, checksum) = bytes.split_at(bytes.len() - 32);
    assert_eq!(checksum, &Sha256::digest(database)[..]);
    let file = Arc::new(engine::OsFile::new(fake_disk::memory_file()).without_signal_handler());
    let mut restored = engine::Store::open(file, engine::Options::default()).unwrap();
    let reader = state::bolt::Reader::open(File::open(&path).unwrap()).unwrap();
    snapshot::restore(&reader, &mut restored, snapshot::Compacted::AsSaved).unwrap();
    let contents = restored.contents();
    assert_eq!(contents.get(b"k", 2).unwrap().unwrap().value().unwrap(), b"old");
    assert_eq!(contents.get(b"k", 3).unwrap().unwrap().value().unwrap(), b"new");
    assert_eq!(contents.lease_keys(lease.get()).unwrap(), [&b"k"[..]]);
}

#[test]
fn a_failed_snapshot_names_its_file_and_does_not_poison_the_store() {
    let (dir, store) = new_store(&small());
    let target = test_support::memory_dir();
    fs::create_dir(target.path().join("directory")).unwrap();
    for (name, expected) in
        [("missing/backup.db", ErrorKind::NotFound), ("directory", ErrorKind::IsADirectory)]
    {
        let path = target.path().join(name);
        let error = store.snapshot(&path).unwrap_err();
        assert!(matches!(error, Error::Io { kind, .. } if kind == expected), "{error:?}");
        assert!(error.to_string().starts_with(&format!("{}: ", path.display())), "{error}");
    }
    assert_eq!(fs::read_dir(&target).unwrap().count(), 1, "a temporary file is left");
    let own_file = store.snapshot(files::database(dir.path()));
    assert!(matches!(own_file, Err(Error::InvalidArgument { .. })), "{own_file:?}");
    assert_eq!(store.put("k", "v"), Ok(2));
}

#[test]
fn a_restored_store_has_keys_history_and_leases_and_takes_writes() {
    let (_dir, store) = new_store(&small().retention(Retention::All));
    let lease = store.grant_lease(Duration::from_secs(3600)).unwrap();
    store.put("k", "old").unwrap();
    store.put_with_lease("k", "new", lease).unwrap();
    let target = test_support::memory_dir();
    let path = target.path().join("backup.db");
    let dir = target.path().join("restored");
    let log = target.path().join("log");
    store.snapshot(&path).unwrap();
    for options in [small(), small().wal_dir(&log), small().wal_dir(&log)] {
        let restored = options.restore(&path, &dir).unwrap();
        assert_eq!(restored.view_at(2).unwrap().get("k"), Ok(Some(b"old".into())));
        assert_eq!(restored.lease_keys(lease).unwrap(), [b"k"]);
        assert_eq!(restored.revision().map(|revision| revision + 1), restored.put("later", "v"));
        drop(restored);
        assert!(matches!(options.restore(&path, &dir), Err(Error::Unusable { path, .. }) if path == dir));
        assert_eq!(
            contents(&options.open(&dir).unwrap()),
            [("k".into(), "new".into()), ("later".into(), "v".into())]
        );
        fs::remove_dir_all(&dir).unwrap();
        files::log_files(&log).into_iter().for_each(|file| fs::remove_file(file).unwrap());
    }
}

#[test]
fn a_rejected_restore_names_the_directories_and_no_flags() {
    let target = test_support::memory_dir();
    let path = target.path().join("backup.db");
    let used = target.path().join("used");
    let new = target.path().join("new");
    let log = target.path().join("log");
    small().open(&used).unwrap().snapshot(&path).unwrap();
    let message = small().restore(&path, &used).unwrap_err().to_string();
    assert!(message.starts_with(&format!("cannot open {}: it holds ", used.display())), "{message}");
    fs::write(&log, "").unwrap();
    let message = small().wal_dir(&log).restore(&path, &new).unwrap_err().to_string();
    assert!(message.contains(&format!(": the log directory {log:?} exists")), "{message}");
}

#[test]
fn a_restore_rejects_a_corrupt_snapshot_and_creates_nothing() {
    let (_dir, store) = new_store(&small());
    store.put("k", "a value").unwrap();
    let target = test_support::memory_dir();
    let path = target.path().join("backup.db");
    let dir = target.path().join("restored");
    assert!(matches!(small().restore(&path, &dir), Err(Error::Io { kind: ErrorKind::NotFound, .. })));
    store.snapshot(&path).unwrap();
    let intact = fs::read(&path).unwrap();
    let mut changed = intact.clone();
    changed[intact.windows(7).position(|window| window == b"a value").unwrap()] ^= 1;
    let foreign = [&[7; 8192][..], &Sha256::digest([7; 8192])].concat();
    for bytes in [&changed[..], &intact[..intact.len() - 32], &intact[..4096 + 32], b"", &foreign] {
        fs::write(&path, bytes).unwrap();
        let error = small().restore(&path, &dir).unwrap_err();
        assert!(matches!(&error, Error::Unusable { path: named, .. } if *named == path), "{error:?}");
        assert!(!dir.exists());
    }
}

const SECRET: &[u8] = b"the address of a user who has left";

fn has_secret(bytes: &[u8]) -> bool {
    bytes.windows(SECRET.len()).any(|window| window == SECRET)
}

#[test]
fn a_snapshot_right_after_a_compaction_has_no_deleted_value() {
    let (dir, store) = new_store(&small().retention(Retention::All));
    let mut batch = graven::Batch::new();
    for key in 0..1000_u16 {
        batch.put(key.to_be_bytes(), "");
    }
    for _ in 0..5 {
        store.write(&batch).unwrap();
    }
    store.put("users/ada", SECRET).unwrap();
    store.delete("users/ada").unwrap();
    store.compact(store.revision().unwrap()).unwrap();

    let target = test_support::memory_dir();
    let [live, read_only] = ["live", "read-only"].map(|name| target.path().join(name));
    store.snapshot(&live).unwrap();
    store.close().unwrap();
    small().read_only(true).open(&dir).unwrap().snapshot(&read_only).unwrap();
    for path in [live, read_only] {
        assert!(!has_secret(&fs::read(&path).unwrap()), "{path:?}");
        let restored = small().restore(&path, path.with_extension("restored")).unwrap();
        assert_eq!(restored.view().unwrap().count(..), Ok(1000));
    }
}

fn any_file_has_secret(path: &std::path::Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| any_file_has_secret(&entry.unwrap().path())),
        Err(_) => fs::read(path).is_ok_and(|bytes| has_secret(&bytes)),
    }
}

#[test]
fn only_a_named_retention_keeps_removed_values_in_a_backup_and_after_defragment() {
    for retention in [None, Some(Retention::None), Some(Retention::Bytes(1 << 20))] {
        let options = small().compression(false);
        let (dir, store) = new_store(&retention.into_iter().fold(options, graven::Options::retention));
        store.put("replaced", SECRET).unwrap();
        store.put("deleted", SECRET).unwrap();
        store.put("replaced", "public").unwrap();
        store.delete("deleted").unwrap();
        let target = test_support::memory_dir();
        let backup = target.path().join("backup");
        assert_eq!((store.snapshot(&backup), store.oldest_revision()), (Ok(5), Ok(1)));
        store.defragment().unwrap();

        let is_kept = matches!(retention, Some(Retention::Bytes(_)));
        assert_eq!([dir.path(), &backup].map(any_file_has_secret), [is_kept; 2], "{retention:?}");
        let restored = small().restore(&backup, target.path().join("restored")).unwrap();
        assert_eq!(contents(&restored), [("replaced".into(), "public".into())]);
        assert_eq!(restored.view_at(4).is_ok(), is_kept);
        assert!(restored.put("later", "").unwrap() > 5);
    }
}

/// The engine alone has no background work, so each state of its compaction can be saved.
#[test]
fn a_snapshot_is_the_same_at_every_point_of_a_compaction() {
    let file = Arc::new(engine::OsFile::new(fake_disk::memory_file()).without_signal_handler());
    let mut store = engine::Store::open(file, engine::Options::default()).unwrap();
    let save = |store: &mut engine::Store| {
        store.publish();
        let writer = snapshot::SnapshotWriter::with_deadlines(store.reader().view(), Vec::new()).unwrap();
        writer.write(Vec::new()).unwrap()
    };
    for round in 0..3 {
        // Every revision has a put and a deletion, and some keys are too long for the index.
        for number in 0..20_u8 {
            let key = |number: u8| vec![number % 7; if number % 7 == 3 { 3000 } else { 1 }];
            let mut write = store.begin();
            write.put(&key(number), if number < 7 { SECRET } else { b"public" }, 0).unwrap();
            write.delete(&key(number + 5)).unwrap();
            write.finish().unwrap();
        }
        store.compact(store.revision() - round).unwrap();
        let first = save(&mut store);
        let is_stored = store.contents().changes(0).any(|change| has_secret(change.unwrap().record));
        assert!(is_stored && !has_secret(&first));
        while store.compaction_pending() {
            store.compact_slice(8).unwrap();
            assert!(save(&mut store) == first, "round {round}");
        }
    }
}
