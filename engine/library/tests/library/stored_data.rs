//! Stores with all that format 6 has added. `tests/compat/formats/make-library` keeps them for later releases.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use base::files;
use engine::{BaseShape, OsFile};
use graven::{Batch, Error, KeyRange, Options, Retention, Store, TableDefinition};
use harness::test_support::memory_dir;
use sha2::{Digest as _, Sha256};

use crate::setup::with_small_segments;

/// Those whose stores this file has written. `tests/compat/formats/check` opens the others too.
const RELEASES: [&str; 1] = ["9599860d"];
const NAMES: [&str; 3] = ["library", "library-killed", "library-restored"];
const PRICES: TableDefinition<(String, u32), f64> = TableDefinition::new("prices");
const OTHER_TYPES: TableDefinition<(String, u32), u64> = TableDefinition::new("prices");
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// The revision that the feed has acknowledged.
const ACKNOWLEDGED: i64 = 30;
const LOADED_KEYS: u32 = 600;
/// The base has the history before this revision.
const COMPACTED: i64 = 6;

fn options() -> Options {
    with_small_segments()
        .retention(Retention::All)
        .compression(true)
        .uncompressed_prefix("secret/")
        .file_mode(0o640)
}

fn loaded_key(number: u32) -> String {
    format!("load/{number:05}")
}

fn loaded_value(number: u32) -> String {
    format!("a text that repeats, {number}; ").repeat(20)
}

/// It does not compress, and the sweep leaves its 33 KiB in their extent.
fn large_value() -> Vec<u8> {
    (0..33 * 32_u32).flat_map(|number| Sha256::digest(number.to_be_bytes())).collect()
}

/// The part that goes to the base runs.
fn write_oldest_part(store: &Store) {
    store.table(PRICES).unwrap().put(("tea", 1), 12.5).unwrap();
    let mut batch = Batch::new();
    batch.put_with_ttl("fix/leased", "kept", 50 * YEAR).put("large", large_value());
    batch.put("long/".repeat(600), "a long key").put("secret/old", "a secret; ".repeat(20));
    for number in 0..LOADED_KEYS {
        batch.put(loaded_key(number), loaded_value(number));
    }
    store.write(&batch).unwrap();
}

/// Gives a closed store a base with many partitions, which the library does only for far more data. The deltas get blind
/// puts and tombstones, and further blind puts stay in the young layer.
fn shape_base(dir: &Path) {
    let file = OsFile::open(&files::database(dir)).unwrap();
    let mut store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    store.set_compression(Some(engine::Compression::except(["secret/"])));
    store.set_base_shape(BaseShape { window_bytes: 1 << 20, ..BaseShape::TINY });
    store.set_blind_puts(true);
    for round in 0..3 {
        let mut write = store.begin();
        for number in (round..LOADED_KEYS).step_by(20) {
            write.put(loaded_key(number).as_bytes(), loaded_value(number).as_bytes(), 0).unwrap();
        }
        write.delete(loaded_key(LOADED_KEYS - 1 - round).as_bytes()).unwrap();
        write.finish().unwrap();
        store.publish();
        store.compact(store.revision()).unwrap();
        while !store.compact_slice(1000).unwrap().done {}
    }
    assert_eq!((store.compact_revision(), store.has_deltas().unwrap()), (COMPACTED, true));
    store.checkpoint_now().unwrap();
}

/// The part that a killed store has in its database.
fn write_first_part(store: &Store) {
    let feed = store.feed("mirror", KeyRange::prefix("fix/a/")).unwrap();
    for number in 0..60 {
        store.put(format!("fix/a/{}", number % 7), format!("value {number}")).unwrap();
    }
    feed.acknowledge(ACKNOWLEDGED - 10).unwrap();
    store.member().checkpoint().unwrap();
}

/// The part that a killed store has only in its log.
fn write_second_part(store: &Store) {
    store.put_with_ttl("ttl/second", "kept", 60 * YEAR).unwrap();
    store.put("secret/token", "a secret; ".repeat(100)).unwrap();
    store.delete_range("load/00000".."load/00100").unwrap();
    store.table(PRICES).unwrap().put(("tea", 2), 0.5).unwrap();
    // A restore has ended the feed.
    if let Ok(feed) = store.feed("mirror", KeyRange::prefix("fix/a/")) {
        feed.acknowledge(ACKNOWLEDGED).unwrap();
    }
}

fn write_stores(top: &Path) {
    let [closed, killed, restored] = NAMES.map(|name| top.join(name).with_extension("graven"));
    let backup = top.join("backup");
    for dir in [&closed, &killed] {
        write_oldest_part(&options().open(dir).unwrap());
        shape_base(dir);
        let store = with_small_segments().open(dir).unwrap();
        write_first_part(&store);
        store.snapshot(&backup).unwrap();
        write_second_part(&store);
        if *dir == killed {
            store.member().read_failed(engine::Error::Poisoned);
        }
    }
    write_second_part(&with_small_segments().restore(&backup, restored).unwrap());
}

fn check_keys(store: &Store) {
    assert_eq!(store.view_at(COMPACTED + 1).unwrap().get("fix/a/0"), Ok(Some(b"value 0".into())));
    let view = store.view().unwrap();
    assert_eq!(view.count(KeyRange::prefix("load/")), Ok(u64::from(LOADED_KEYS) - 103));
    for number in 100..LOADED_KEYS - 3 {
        let entry = view.entry(loaded_key(number)).unwrap().unwrap();
        let version = if number % 20 < 3 { 2 } else { 1 };
        assert_eq!(
            (entry.value, entry.create_revision, entry.version),
            (loaded_value(number).as_bytes().into(), 3, version)
        );
    }
    assert_eq!(view.get("large"), Ok(Some(large_value().into())));
    assert_eq!(view.get("long/".repeat(600)), Ok(Some(b"a long key".into())));
}

fn check(top: &Path, name: &str) {
    let store = Store::open(top.join(name).with_extension("graven")).unwrap();
    check_keys(&store);
    store.defragment().unwrap();
    check_keys(&store);
    let mode = fs::metadata(files::database(store.path())).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o640);

    let time_left = |key| {
        let lease = store.view().unwrap().entry(key).unwrap().unwrap().lease.unwrap();
        store.time_to_live(lease).unwrap()
    };
    let difference = time_left("ttl/second") - time_left("fix/leased");
    assert!(difference.abs_diff(10 * YEAR) < YEAR / 365, "{difference:?}");

    assert_eq!(store.table(PRICES).unwrap().get(("tea", 1)), Ok(Some(12.5)));
    assert_eq!(store.table(PRICES).unwrap().get(("tea", 2)), Ok(Some(0.5)));
    assert!(matches!(store.table(OTHER_TYPES), Err(Error::WrongType { .. })));
    let feed = store.feed("mirror", KeyRange::prefix("fix/a/"));
    if name == "library-restored" {
        assert!(feed.is_err() && matches!(store.view_at(1_000_000), Err(Error::LostRevision { .. })));
    } else {
        assert_eq!(feed.unwrap().try_recv().unwrap().unwrap()[0].revision(), ACKNOWLEDGED + 1);
    }
}

/// With `GRAVEN_STORED_DATA`, it also leaves such stores in that directory.
#[test]
fn new_stores_open_whole() {
    let top = memory_dir();
    write_stores(top.path());
    NAMES.into_iter().for_each(|name| check(top.path(), name));
    if let Some(dir) = std::env::var_os("GRAVEN_STORED_DATA") {
        write_stores(&PathBuf::from(dir));
    }
}

#[test]
fn the_stores_of_each_release_with_format_6_open_whole() {
    if Command::new("zstd").arg("--version").output().is_err() {
        return harness::test_size::skip("zstd is not installed");
    }
    let formats = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat/formats");
    for release in RELEASES.map(|release| formats.join(release)) {
        let top = memory_dir();
        for name in NAMES {
            let archive = release.join(name).with_extension("tar.zst");
            assert!(
                Command::new("tar").arg("-xf").arg(archive).current_dir(&top).status().unwrap().success()
            );
            check(top.path(), name);
        }
    }
}
