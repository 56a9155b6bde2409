//! The options that a store remembers: across openings, crashes, snapshots and restores.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::files;
use graven::{Options, Retention, Store};
use harness::test_support::{incompressible, memory_dir};

use crate::setup::{small, with_small_segments};

const HOUR: u64 = 3600;

/// Ends the store without a last checkpoint.
fn crash(store: Store) {
    store.member().read_failed(engine::Error::Poisoned);
}

/// Runs `check` on default openings of a store that was created with `options`: after it was closed, after a crash, and
/// after a restore.
fn with_default_openings(options: &Options, check: impl Fn(Store)) {
    let top = memory_dir();
    let [closed, crashed, backup, restored] =
        ["closed", "crashed", "backup", "restored"].map(|name| top.path().join(name));
    options.open(&closed).unwrap().snapshot(&backup).unwrap();
    crash(options.open(&crashed).unwrap());
    check(with_small_segments().open(&closed).unwrap());
    check(with_small_segments().open(&crashed).unwrap());
    check(with_small_segments().restore(&backup, &restored).unwrap());
}

#[test]
fn the_retention_is_remembered() {
    with_default_openings(&Options::new().retention(Retention::Revisions(10)), |store| {
        (0..100).for_each(|_| _ = store.put("key", "").unwrap());
        let last = store.revision().unwrap();
        assert!((last - 74..=last - 10).contains(&store.oldest_revision().unwrap()));
    });
    with_default_openings(&Options::new().retention(Retention::All), |store| {
        let first = store.put("key", "first").unwrap();
        store.delete("key").unwrap();
        store.defragment().unwrap();
        assert_eq!(store.view_at(first).unwrap().get("key"), Ok(Some(b"first".into())));
    });
}

/// Whether the log has a value of this key as it is.
fn is_plain_in_log(store: &Store, key: &str) -> bool {
    let byte = key.as_bytes()[0];
    store.put(key, [byte; 3000]).unwrap();
    let has_value = |file| fs::read(file).is_ok_and(|log| log.windows(200).any(|bytes| bytes == [byte; 200]));
    files::log_files(&files::wal(store.path())).into_iter().any(has_value)
}

#[test]
fn compression_and_its_prefixes_are_remembered() {
    with_default_openings(&Options::new().compression(false), |store| {
        assert!(is_plain_in_log(&store, "a"));
        let dir = store.path().to_owned();
        drop(store);
        drop(Options::new().compression(true).open(&dir).unwrap());
        assert!(!is_plain_in_log(&Store::open(dir).unwrap(), "b"));
    });
    with_default_openings(&Options::new().uncompressed_prefix("s"), |store| {
        assert_eq!(["secret", "public"].map(|key| is_plain_in_log(&store, key)), [true, false]);
    });

    let dir = memory_dir();
    drop(Options::new().uncompressed_prefix("s").open(&dir).unwrap());
    let store = small().uncompressed_prefix("t").open(&dir).unwrap();
    assert_eq!(["secret", "token", "public"].map(|key| is_plain_in_log(&store, key)), [true, true, false]);
}

#[test]
fn the_database_follows_the_remembered_compression() {
    for (options, is_compressed) in [(small(), true), (small().uncompressed_prefix("s"), false)] {
        with_default_openings(&options, |store| {
            let text = |number: u32| format!("value {number} of a kind that repeats; ").repeat(300);
            (0..300).for_each(|number| _ = store.put(format!("s{number}"), text(number)).unwrap());
            store.defragment().unwrap();
            let bytes = store.member().sizes().live_bytes;
            assert_eq!(bytes < 2_000_000, is_compressed, "{bytes}");
        });
    }
}

fn assert_modes(dir: &Path, expected: u32) {
    let mode = |path: &Path| fs::metadata(path).ok().map(|found| found.permissions().mode() & 0o777);
    assert_eq!(mode(&files::member(dir)), Some(expected | (expected & 0o444) >> 2));
    for file in files::log_files(&files::wal(dir)).into_iter().chain([files::database(dir)]) {
        assert_eq!(mode(&file), Some(expected), "{file:?}");
    }
}

#[test]
fn the_file_mode_is_remembered() {
    with_default_openings(&Options::new().file_mode(0o640), |store| {
        let dir = store.path().to_owned();
        (0..30).for_each(|key| _ = store.put([key], incompressible(50_000)).unwrap());
        store.snapshot(dir.join("backup")).unwrap();
        assert_eq!(fs::metadata(dir.join("backup")).unwrap().permissions().mode() & 0o777, 0o640);
        drop(store);
        assert_modes(&dir, 0o640);
        graven::erase_log(&dir, None).unwrap();
        assert_modes(&dir, 0o640);

        drop(Options::new().file_mode(0o600).open(&dir).unwrap());
        Store::open(&dir).unwrap().defragment().unwrap();
        assert_modes(&dir, 0o600);
    });
}

#[test]
fn an_opening_that_changes_no_option_stores_nothing() {
    let dir = memory_dir();
    let options = small().retention(Retention::All).uncompressed_prefix("s").file_mode(0o640);
    let applied = |options: &Options| options.open(&dir).unwrap().member().reader().view().applied().index;
    let first = applied(&options);
    assert_eq!([applied(&options), applied(&Options::new())], [first; 2]);
}

/// Options for a run during which no time passes. The machine has been restarted `boot_id` times.
fn at(boot_id: u64, boot_seconds: u64, wall_seconds: u64) -> Options {
    let now = Instant::now();
    small().member_options(|options| {
        options.clock = Arc::new(move || now);
        options.boot_id = boot_id;
        options.boot_clock = Arc::new(move || Duration::from_secs(boot_seconds));
        options.wall_clock = Arc::new(move || Duration::from_secs(wall_seconds));
    })
}

/// Writes one revision in each run, from 2 on, and returns the oldest revision at each opening.
fn oldest_revisions(runs: impl IntoIterator<Item = Options>, end: fn(Store)) -> Vec<i64> {
    let dir = memory_dir();
    drop(at(1, 0, 0).retention(Retention::Period(Duration::from_secs(10 * HOUR))).open(&dir).unwrap());
    let run = |options: Options| {
        let store = options.open(&dir).unwrap();
        let oldest = store.oldest_revision().unwrap();
        store.put("key", "").unwrap();
        end(store);
        oldest
    };
    runs.into_iter().map(run).collect()
}

#[test]
fn a_period_counts_across_openings() {
    const NOW: u64 = 500_000 * HOUR;
    let hours = [0, 6, 9, 10, 15, 16, 99].map(|hours| hours * HOUR);
    let expected = [1, 1, 1, 2, 2, 3, 7];
    // Until a restart, the wall clock does not matter.
    assert_eq!(oldest_revisions(hours.map(|time| at(1, time, NOW + 1000 * time)), drop), expected);
    assert_eq!(oldest_revisions(hours.map(|time| at(2 + time, 0, NOW + time)), drop), expected);
    // After a crash, a revision counts from the next opening.
    assert_eq!(oldest_revisions(hours.map(|time| at(1, time, NOW)), crash), [1, 1, 1, 1, 1, 2, 6]);

    let wall_times = [NOW, 0, HOUR, NOW + 20 * HOUR, NOW + 29 * HOUR, NOW + 30 * HOUR];
    let runs = (1..).zip(wall_times).map(|(boot_id, wall)| at(boot_id, 0, wall));
    assert_eq!(oldest_revisions(runs, drop), [1, 1, 1, 1, 1, 5], "a clock that was behind");
}

#[test]
fn many_short_runs_keep_little_more_than_a_period() {
    let oldest = oldest_revisions((0..80).map(|run| at(1, run * HOUR / 4, 0)), drop);
    for (run, oldest) in (0_i64..).zip(oldest).skip(45) {
        // The run of ten hours ago has written the revision `run - 38`.
        assert!((run - 43..=run - 38).contains(&oldest), "{oldest} in run {run}");
    }
}
