//! A store whose directory is moved or deleted while it is open.

use std::fs;
use std::time::Duration;

use graven::{Error, Options};
use harness::test_support::{memory_dir, poll};

use crate::setup::small;

/// Whether the store can find the new path of its directory, in `/proc`.
const FINDS_NEW_PATH: bool = cfg!(all(target_os = "linux", not(feature = "portable")));

/// The store does not get to check its directory.
fn without_ticks() -> Options {
    small().member_options(|options| options.tick = Duration::from_secs(3600))
}

#[test]
fn a_store_leaves_another_one_at_its_path_alone() {
    let parent = memory_dir();
    let path = parent.path().join("store");
    let moved = parent.path().join("moved");
    let first = without_ticks().open(&path).unwrap();
    first.put("key", "first").unwrap();
    fs::rename(&path, &moved).unwrap();
    let second = small().open(&path).unwrap();
    second.put("key", "second").unwrap();
    second.close().unwrap();
    // Several segments.
    let puts: Vec<_> = (0..20).map(|_| first.put("large", vec![7; 200 << 10])).collect();
    let last = &puts[19];
    let closed = first.close();
    assert_eq!((last, closed), (&Ok(22), Ok(())));
    assert_eq!(small().open(&path).unwrap().get("key").unwrap().unwrap(), b"second");
    let first = small().open(&moved).unwrap();
    assert_eq!(first.get("key").unwrap().unwrap(), b"first");
    assert!(first.revision().ok() >= puts.into_iter().flatten().max());
}

#[test]
fn a_moved_directory_poisons_the_store() {
    let parent = memory_dir();
    let store = small().open(parent.path().join("store")).unwrap();
    fs::rename(parent.path().join("store"), parent.path().join("moved")).unwrap();
    let error = poll(|| store.put("key", "").err()).unwrap();
    assert_eq!(store.revision().as_ref(), Err(&error));
    let expected = if FINDS_NEW_PATH { "was moved to" } else { "was deleted, replaced or unmounted" };
    assert!(matches!(error, Error::Io { .. }) && error.to_string().contains(expected), "{error}");
}

#[test]
fn a_write_to_a_deleted_directory_fails() {
    // On a disk.
    let parent = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let store = without_ticks().open(parent.path().join("store")).unwrap();
    // The store may be creating its next segment.
    poll(|| fs::remove_dir_all(parent.path().join("store")).ok()).unwrap();
    let error = store.put("key", "value").unwrap_err();
    assert!(matches!(error, Error::Io { .. }) && error.to_string().contains("was deleted"), "{error}");
}
