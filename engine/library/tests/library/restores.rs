//! The revisions of a restored store, and what a killed snapshot or restore has left.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::files;
use graven::{Batch, Condition, Error, Retention, Revision, Store};
use harness::test_support::memory_dir;
use state::lost_revisions::after_restore;

use crate::setup::{contents, small};

fn write(store: &Store, count: usize) -> Vec<Revision> {
    (0..count).map(|number| store.put(format!("key{number}"), "").unwrap()).collect()
}

#[track_caller]
fn assert_lost(store: &Store, revisions: &[Revision], backup: Revision) {
    let batch = Batch::new().put("never", "").clone();
    for &revision in revisions {
        let conditions = [
            Condition::mod_revision("key0", revision),
            Condition::create_revision("key0", revision),
            Condition::none_newer_than(.., revision),
        ];
        let mut errors = Vec::from(conditions.map(|condition| store.write_if([condition], &batch).err()));
        errors.extend([store.view_at(revision).err(), store.watch_after(.., revision).err()]);
        for error in errors {
            assert!(
                matches!(error, Some(Error::LostRevision { restored, .. }) if restored == backup),
                "{error:?}"
            );
        }
    }
    assert_eq!(store.contains("never"), Ok(false));
}

#[test]
fn a_restored_store_uses_no_revision_again() {
    let top = memory_dir();
    let path = |name: &str| top.path().join(name);
    let original = small().retention(Retention::All).open(path("original")).unwrap();
    write(&original, 2);
    let saved = original.snapshot(path("backup")).unwrap();
    let mut lost = write(&original, 3);

    // The second restore of the same file loses the writes of the first one too.
    for name in ["first", "second"] {
        let store = small().restore(path("backup"), path(name)).unwrap();
        let start = store.revision().unwrap();
        assert!(start > *lost.last().unwrap());
        let written = write(&store, 5);
        assert_lost(&store, &lost, saved);
        assert!(matches!(store.compact(lost[0]), Err(Error::LostRevision { .. })));
        drop(store);

        let store = small().read_only(true).open(path(name)).unwrap();
        assert_lost(&store, &lost, saved);
        let keys = [saved - 1, saved, start].map(|revision| store.view_at(revision).unwrap().count(..));
        assert_eq!(keys, [Ok(1), Ok(2), Ok(2)]);
        let mut watcher = store.watch_after(.., saved).unwrap().with_previous();
        let events = watcher.try_recv().unwrap().unwrap();
        assert_eq!((events[0].revision(), events[0].previous().unwrap().mod_revision), (written[0], 2));
        lost.extend([start].into_iter().chain(written));
    }
}

#[test]
fn a_backup_of_a_restored_store_knows_its_lost_revisions() {
    let top = memory_dir();
    let mut store = small().retention(Retention::All).open(top.path().join("original")).unwrap();
    let mut generations = Vec::new();
    // A store without a write has only its raised revision.
    for (generation, writes) in [2, 0, 2].into_iter().enumerate() {
        write(&store, writes);
        let backup = top.path().join("backup");
        let saved = store.snapshot(&backup).unwrap();
        generations.push((write(&store, 2), saved));
        store = small().restore(backup, top.path().join(generation.to_string())).unwrap();
        for (lost, saved) in &generations {
            assert_lost(&store, lost, *saved);
            assert_eq!(store.view_at(*saved).unwrap().count(..), Ok(2));
        }
    }
}

#[test]
fn a_backup_without_history_has_the_revision_and_the_lost_ones() {
    let top = memory_dir();
    let backup = top.path().join("backup");
    let mut store = Store::open(top.path().join("original")).unwrap();
    let mut generations = Vec::new();
    for (generation, writes) in [2, 0, 2].into_iter().enumerate() {
        write(&store, writes);
        let saved = store.snapshot(&backup).unwrap();
        generations.push((write(&store, 2), saved));
        store = Store::restore(&backup, top.path().join(generation.to_string())).unwrap();
        assert_eq!(store.oldest_revision(), Ok(saved));
        store.defragment().unwrap();
        generations.iter().for_each(|(lost, saved)| assert_lost(&store, lost, *saved));
        assert_eq!(store.view_at(store.oldest_revision().unwrap()).unwrap().count(..), Ok(2));
    }
}

#[test]
fn a_retention_does_not_count_lost_revisions() {
    let top = memory_dir();
    let original = small().retention(Retention::Revisions(20)).open(top.path().join("original")).unwrap();
    let before = write(&original, 30);
    original.snapshot(top.path().join("backup")).unwrap();
    let store = small().restore(top.path().join("backup"), top.path().join("restored")).unwrap();
    write(&store, 5);
    let oldest = store.oldest_revision().unwrap();
    assert!(oldest <= before[14] && store.view_at(oldest).is_ok(), "{oldest}");
}

const DAY: Duration = Duration::from_secs(24 * 3600);
const YEAR_2027: Duration = Duration::from_secs(1_798_761_600);

#[test]
fn a_restore_has_14_digits_and_is_above_all_writes_since_an_earlier_one() {
    for day in 0..12 * 365 {
        let now = YEAR_2027 + day * DAY;
        let writes = DAY.as_secs().cast_signed() * if day <= 2 * 365 { 1_000_000 } else { 100_000 };
        let first = after_restore(10, now).unwrap();
        // From the same backup, and from one of the restored store.
        for last in [10, first + 5] {
            let second = after_restore(last, now + DAY).unwrap();
            assert!(first + writes <= second && second < 10_i64.pow(14), "day {day}: {first}, {second}");
        }
    }
}

#[test]
fn a_store_with_16_digits_continues_above_its_lost_writes() {
    // 0.7.0 has recovered it at that time.
    let last = 1_767_398_400_000_000;
    assert_eq!(after_restore(last, YEAR_2027 + Duration::from_secs(1)), Some(last + 8_000_000));
}

#[test]
fn a_wrong_clock_still_gives_each_restore_its_own_revisions() {
    let first = after_restore(10, YEAR_2027).unwrap();
    for (last, now) in [(10, Duration::ZERO), (first, YEAR_2027), (10, Duration::MAX)] {
        let [one, other] = [(); 2].map(|()| after_restore(last, now).unwrap());
        assert!(one.min(other) >= last + 86_400_000_000 && one.max(other) < 10_i64.pow(14) && one != other);
    }
    assert_eq!(after_restore(i64::MAX - 5, YEAR_2027), None);
}

/// Leaves what a kill does just before a restore ends. `claim` is the log's directory that it has recorded.
fn unfinish(dir: &Path, claim: Option<&Path>) {
    let claim = claim.map(|log| log.canonicalize().unwrap()).unwrap_or_default();
    fs::write(files::member(dir).join(files::UNFINISHED), claim.as_os_str().as_encoded_bytes()).unwrap();
}

fn with_backup(top: &Path) -> PathBuf {
    let store = small().open(top.join("original")).unwrap();
    store.put("key", "saved").unwrap();
    store.snapshot(top.join("backup")).unwrap();
    top.join("backup")
}

#[test]
fn a_killed_restore_is_named_and_can_be_repeated() {
    let top = memory_dir();
    let backup = with_backup(top.path());
    let log = top.path().join("log");
    for (name, options, has_log) in
        [("early", small(), false), ("late", small(), true), ("apart", small().wal_dir(&log), true)]
    {
        let dir = top.path().join(name);
        drop(options.restore(&backup, &dir).unwrap());
        unfinish(&dir, (name == "apart").then_some(&log));
        if !has_log {
            files::log_files(&files::wal(&dir)).into_iter().for_each(|file| fs::remove_file(file).unwrap());
        }
        let error = options.open(&dir).unwrap_err().to_string();
        assert!(error.contains("restore or import that has not finished"), "{error}");

        let running = files::lock_existing(&files::marker(&dir)).unwrap();
        assert!(options.restore(&backup, &dir).is_err() && files::database(&dir).exists());
        running.unlock().unwrap();
        assert_eq!(contents(&options.restore(&backup, &dir).unwrap()), [("key".into(), "saved".into())]);
    }
}

#[test]
fn a_repeated_restore_spares_the_log_of_another_store() {
    let top = memory_dir();
    let backup = with_backup(top.path());
    let [dir, other, log] = ["restored", "other", "log"].map(|name| top.path().join(name));
    small().wal_dir(&log).open(&other).unwrap().put("key", "other").unwrap();
    drop(small().restore(&backup, &dir).unwrap());
    unfinish(&dir, Some(&files::wal(&dir)));
    assert!(matches!(small().wal_dir(&log).restore(&backup, &dir), Err(Error::Unusable { .. })));
    fs::remove_dir_all(files::wal(&dir)).unwrap();
    std::os::unix::fs::symlink(&log, files::wal(&dir)).unwrap();
    assert!(matches!(small().restore(&backup, &dir), Err(Error::Unusable { .. })));
    assert_eq!(small().wal_dir(&log).open(&other).unwrap().get("key"), Ok(Some(b"other".to_vec())));
}

#[test]
fn a_snapshot_removes_only_what_dead_ones_have_left() {
    let top = memory_dir();
    let store = small().open(top.path().join("store")).unwrap();
    let backups = top.path().join("backups");
    fs::create_dir(&backups).unwrap();
    let kept = ["daily.7-1.part", "daily.old.7-0.part", "daily.part", "weekly.7-0.part"];
    for name in kept.into_iter().chain(["daily.7-0.part", "daily.12345-20.part"]) {
        fs::write(backups.join(name), "").unwrap();
    }
    let running = File::open(backups.join(kept[0])).unwrap();
    running.lock().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..10).for_each(|_| _ = store.snapshot(backups.join("daily")).unwrap()));
        }
    });
    let mut left = Vec::from_iter(fs::read_dir(&backups).unwrap().map(|file| file.unwrap().file_name()));
    left.sort();
    assert_eq!(left, [&["daily"][..], &kept].concat());
}
