//! Stores with all that format 6 has added. `tests/compat/formats/make-library` keeps them for later releases.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base::files;
use graven::{Error, KeyRange, Options, Retention, Store, TableDefinition};
use harness::test_support::memory_dir;

use crate::setup::with_small_segments;

const NAMES: [&str; 3] = ["library", "library-killed", "library-restored"];
const PRICES: TableDefinition<(String, u32), f64> = TableDefinition::new("prices");
const OTHER_TYPES: TableDefinition<(String, u32), u64> = TableDefinition::new("prices");
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// The revision that the feed has acknowledged.
const ACKNOWLEDGED: i64 = 30;
const LOADED_KEYS: u32 = 3000;

fn options() -> Options {
    with_small_segments()
        .retention(Retention::All)
        .compression(true)
        .uncompressed_prefix("secret/")
        .file_mode(0o640)
}

/// The part that a killed store has in its database.
fn write_first_part(store: &Store) {
    let feed = store.feed("mirror", KeyRange::prefix("fix/a/")).unwrap();
    for number in 0..60 {
        store.put(format!("fix/a/{}", number % 7), format!("value {number}")).unwrap();
    }
    feed.acknowledge(ACKNOWLEDGED - 10).unwrap();
    store.put_with_ttl("ttl/first", "kept", 50 * YEAR).unwrap();
    store.table(PRICES).unwrap().put(("tea", 1), 12.5).unwrap();
    let mut loader = store.loader();
    for number in 0..LOADED_KEYS {
        loader
            .put(format!("load/{number:05}"), format!("a text that repeats, {number}; ").repeat(20))
            .unwrap();
    }
    loader.finish().unwrap();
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
        let store = options().open(dir).unwrap();
        write_first_part(&store);
        store.snapshot(&backup).unwrap();
        write_second_part(&store);
        if *dir == killed {
            store.member().read_failed(engine::Error::Poisoned);
        }
    }
    write_second_part(&with_small_segments().restore(&backup, restored).unwrap());
}

fn check(top: &Path, name: &str) {
    let store = Store::open(top.join(name).with_extension("graven")).unwrap();
    store.defragment().unwrap();
    assert_eq!(store.view_at(2).unwrap().get("fix/a/0"), Ok(Some(&b"value 0"[..])));
    assert_eq!(store.view().unwrap().count(KeyRange::prefix("load/")), Ok(u64::from(LOADED_KEYS) - 100));
    let mode = fs::metadata(files::database(store.path())).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o640);

    let time_left = |key| {
        let lease = store.view().unwrap().entry(key).unwrap().unwrap().lease.unwrap();
        store.time_to_live(lease).unwrap()
    };
    let difference = time_left("ttl/second") - time_left("ttl/first");
    assert!(difference.abs_diff(10 * YEAR) < YEAR / 365, "{difference:?}");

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
    let releases =
        fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/compat/formats")).unwrap();
    let releases = releases.map(|release| release.unwrap().path());
    for release in releases.filter(|release| release.join("library-restored.tar.zst").exists()) {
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
