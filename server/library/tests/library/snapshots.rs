//! The snapshot file, and what a failed snapshot leaves behind.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use graven::Error;
use sha2::{Digest as _, Sha256};

use crate::setup::{new_store, small};

#[test]
fn a_snapshot_replaces_its_target_and_has_keys_history_and_leases() {
    let (_dir, store) = new_store(&small());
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
    let reader = bolt::Reader::open(File::open(&path).unwrap()).unwrap();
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
