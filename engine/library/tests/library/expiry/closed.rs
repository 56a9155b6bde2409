//! The time of leases across a close, a crash, a restart of the machine and a restore.

use std::sync::Arc;
use std::time::Duration;

use graven::{Batch, Condition, Error, Store};
use harness::fake_disk::{Disk, Hooked, Image};
use harness::test_support::{memory_dir, poll};

use super::clocks::{Clocks, YEAR_SECONDS};
use super::lease_of;
use crate::setup::{contents, new_store, small, stored_keys};
use crate::workload;

const SECOND: Duration = Duration::from_secs(1);

fn seconds_left(store: &Store, key: &str) -> u64 {
    store.time_to_live(lease_of(store, key).unwrap()).unwrap().as_secs()
}

#[test]
fn short_runs_and_the_time_between_them_add_up() {
    let clocks = Clocks::new();
    let dir = memory_dir();
    clocks.options().open(&dir).unwrap().put_with_ttl("token", "", 3 * SECOND).unwrap();
    for run in 0..10 {
        let store = clocks.options().open(&dir).unwrap();
        assert!(store.get("token").unwrap().is_some(), "run {run}");
        clocks.advance(Duration::from_millis(100));
        store.close().unwrap();
        clocks.advance(Duration::from_millis(200));
    }
    assert_eq!(clocks.options().open(&dir).unwrap().get("token"), Ok(None));
}

#[test]
fn a_key_that_has_expired_while_closed_is_never_visible() {
    let clocks = Clocks::new();
    let dir = memory_dir();
    let store = clocks.add_to(small()).open(&dir).unwrap();
    for number in 0..1200_u16 {
        store.put_with_ttl(number.to_be_bytes(), "", 60 * SECOND).unwrap();
    }
    store.put_with_ttl("long", "", 600 * SECOND).unwrap();
    store.close().unwrap();

    clocks.advance(60 * SECOND);
    for is_read_only in [true, false] {
        let store = clocks.options().read_only(is_read_only).open(&dir).unwrap();
        assert_eq!(contents(&store), [("long".into(), String::new())]);
        assert_eq!(store.leases().unwrap().len(), 1);
        assert_eq!(seconds_left(&store, "long"), 540);
    }
}

#[test]
fn even_a_short_run_deletes_expired_keys() {
    let clocks = Clocks::new();
    let dir = memory_dir();
    let written_at = clocks.options().open(&dir).unwrap().put_with_ttl("token", "", 60 * SECOND).unwrap();

    clocks.advance(60 * SECOND);
    clocks.options().open(&dir).unwrap().close().unwrap();
    let store = clocks.options().read_only(true).open(&dir).unwrap();
    assert_eq!((store.revision(), stored_keys(&store)), (Ok(written_at + 1), 0));
}

/// Expires a token, calls `read`, and cuts the power before the store's own thread has woken up.
fn cut_after_expiry(clocks: &Clocks, read: fn(&Store)) -> (tempfile::TempDir, Disk) {
    let disk = Disk::default();
    let options = clocks.add_to(workload::options_on(&disk)).member_options(|options| {
        options.tick = 3600 * SECOND;
        options.polls = false;
    });
    let (dir, store) = new_store(&options);
    put_token(&store);
    store.put_with_ttl("later", "", 2000 * SECOND).unwrap();
    clocks.advance(1000 * SECOND);
    read(&store);
    (dir, disk.power_cut(0))
}

#[test]
fn a_key_that_a_read_has_called_expired_stays_so_after_a_power_cut() {
    let reads: [fn(&Store); 6] = [
        |store| assert_eq!(store.get("token"), Ok(None)),
        |store| assert_eq!(store.view().unwrap().count(..), Ok(1)),
        |store| assert_eq!(contents(store).len(), 1),
        |store| assert_eq!(store.leases().unwrap().len(), 1),
        |store| {
            let lease = store.member().reader().view().get(b"token", 0).unwrap().unwrap().head.lease;
            assert_eq!(store.keep_alive(graven::LeaseId::new(lease).unwrap()), Err(Error::LeaseNotFound));
        },
        |store| {
            assert_eq!(store.write_if([Condition::value("token", "")], Batch::new().put("k", "")), Ok(None))
        },
    ];
    for (number, read) in reads.into_iter().enumerate() {
        for (restarts, wall_error) in [(false, -YEAR_SECONDS), (true, 0), (true, -YEAR_SECONDS), (true, -10)]
        {
            let clocks = Clocks::new();
            let (dir, cut) = cut_after_expiry(&clocks, read);
            if restarts {
                clocks.restart();
            }
            clocks.jump(wall_error);
            let store = clocks.add_to(workload::options_on(&cut)).open(&dir).unwrap();
            assert_eq!(
                contents(&store),
                [("later".into(), String::new())],
                "read {number}, {restarts}, {wall_error}"
            );
            // A restart is known to take half a second.
            assert_eq!(seconds_left(&store, "later"), if restarts { 999 } else { 1000 });
        }
    }
}

#[test]
fn a_read_stores_the_clock_only_if_it_hides_a_key_before_the_store_has() {
    let clocks = Clocks::new();
    let (dir, _) = cut_after_expiry(&clocks, |store| {
        assert!(store.contains("later").unwrap());
        let before = store.view().unwrap();
        store.grant_lease(SECOND).expect("a grant stores the clock");
        store.put("the round of the grant", "has ended").unwrap();
        assert_eq!(before.get("token"), Ok(None));
    });
    assert!(!dir.path().join("member/lease-clock").exists());
}

#[test]
fn a_corrupt_reading_of_a_read_shortens_no_lease() {
    let clocks = Clocks::new();
    let (dir, cut) = cut_after_expiry(&clocks, |store| assert_eq!(store.get("token"), Ok(None)));
    clocks.restart();
    clocks.jump(-YEAR_SECONDS);
    let file = dir.path().join("member/lease-clock");
    let intact = std::fs::read(&file).unwrap();
    for position in 0..intact.len() {
        let mut corrupt = intact.clone();
        corrupt[position] ^= 0x41;
        std::fs::write(&file, corrupt).unwrap();
        let store = clocks.add_to(workload::options_on(&cut.fork())).open(&dir).unwrap();
        assert_eq!(seconds_left(&store, "later"), 2000, "byte {position}");
    }
}

#[test]
fn a_wrong_entry_in_the_index_of_deadlines_hides_and_deletes_no_key() {
    let clocks = Clocks::new();
    let (dir, store) = new_store(&clocks.options());
    put_token(&store);
    store.put("other", "").unwrap();
    let lease = lease_of(&store, "token").unwrap().get();
    store.close().unwrap();
    let file = engine::OsFile::open(&base::files::database(dir.path())).unwrap();
    let mut database = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
    let due = [&b"due/"[..], &1_u64.to_be_bytes(), &lease.to_be_bytes()].concat();
    database.system_put(engine::SystemBucket::Meta, &due, b"").unwrap();
    database.checkpoint_now().unwrap();
    drop(database);

    let options = clocks.options().member_options(|options| options.buffer_bytes = Some(10_000));
    let store = options.open(&dir).unwrap();
    assert_eq!(store.view().unwrap().count(..), Ok(2));
    store.transaction(|txn| (0..1000_u32).try_for_each(|key| txn.put(key.to_be_bytes(), [0; 100]))).unwrap();
    assert_eq!(seconds_left(&store, "token"), 1000);
}

#[test]
fn until_a_restart_the_wall_clock_changes_nothing() {
    let clocks = Clocks::new();
    let dir = memory_dir();
    clocks.options().open(&dir).unwrap().put_with_ttl("key", "", 600 * SECOND).unwrap();

    for (jump, left) in [(0, 500), (-YEAR_SECONDS, 400), (200, 300), (2 * YEAR_SECONDS, 200)] {
        clocks.jump(jump);
        clocks.advance(100 * SECOND);
        let store = clocks.options().open(&dir).unwrap();
        assert_eq!(seconds_left(&store, "key"), left);
        // The wall clock gives this lease its id.
        store.put_with_ttl(jump.to_string(), "", 9000 * SECOND).unwrap();
    }
}

#[test]
fn leases_age_while_the_machine_is_suspended() {
    let clocks = Clocks::new();
    let (_dir, store) = new_store(&clocks.options());
    store.put_with_ttl("key", "", 600 * SECOND).unwrap();
    clocks.suspend(500 * SECOND);
    assert_eq!(seconds_left(&store, "key"), 100);
    clocks.suspend(100 * SECOND);
    assert_eq!(store.contains("key"), Ok(false));
}

#[test]
fn a_run_that_only_reads_writes_no_entry() {
    let clocks = Clocks::new();
    let dir = memory_dir();
    clocks.options().open(&dir).unwrap().put_with_ttl("key", "", 600 * SECOND).unwrap();
    let run = || {
        clocks.advance(100 * SECOND);
        let store = clocks.options().open(&dir).unwrap();
        (store.member().reader().view().applied().index, seconds_left(&store, "key"))
    };
    let (index, _) = run();
    assert_eq!(run(), (index, 400));
}

/// Otherwise its closing would write two further checkpoints to make the file short again.
#[test]
fn a_run_that_only_reads_does_not_grow_the_database() {
    let dir = memory_dir();
    let options = small().compression(false);
    let store = options.open(&dir).unwrap();
    for number in 0..48_u8 {
        store.put_with_ttl([number], vec![number; 1 << 20], 600 * SECOND).unwrap();
    }
    store.close().unwrap();
    let file_bytes = || base::files::database(dir.path()).metadata().unwrap().len();
    let closed_bytes = file_bytes();

    let store = options.open(&dir).unwrap();
    store.member().checkpoint().unwrap();
    assert_eq!(file_bytes(), closed_bytes);
    store.put("the first write", "restores the reserve").unwrap();
    assert!(file_bytes() > closed_bytes);
}

#[test]
fn leases_age_across_power_cuts_and_keep_their_renewals() {
    let clocks = Clocks::new();
    let open = |disk: &Disk| {
        let dir = memory_dir();
        let store = clocks.add_to(workload::options_on(disk)).open(&dir).unwrap();
        (store, dir)
    };
    let mut disk = Disk::new(Image::default());
    let (store, _dir) = open(&disk);
    store.put_with_ttl("aging", "", 1000 * SECOND).unwrap();
    store.put_with_ttl("renewed", "", 1000 * SECOND).unwrap();
    clocks.advance(10 * SECOND);
    store.keep_alive(lease_of(&store, "renewed").unwrap()).unwrap();
    disk = disk.power_cut(0);
    drop(store);

    for left in [660, 330] {
        clocks.advance(330 * SECOND);
        let (store, _dir) = open(&disk);
        assert_eq!([seconds_left(&store, "aging"), seconds_left(&store, "renewed")], [left, left + 10]);
        disk = disk.power_cut(0);
        drop(store);
    }
    clocks.advance(330 * SECOND);
    let (store, _dir) = open(&disk);
    assert_eq!(contents(&store), [("renewed".into(), String::new())]);
    drop(store);
}

/// Restarts the machine, opens a copy of the disk and calls `run`. Returns what a power cut then leaves, and what
/// closing leaves.
fn run_on(disk: &Disk, clocks: &Clocks, run: impl FnOnce(&Store, &Disk)) -> [Disk; 2] {
    clocks.restart();
    let disk = disk.fork();
    let dir = memory_dir();
    let store = clocks.add_to(workload::options_on(&disk)).open(&dir).unwrap();
    run(&store, &disk);
    let crashed = disk.power_cut(0);
    store.close().unwrap();
    [crashed, disk]
}

fn put_token(store: &Store) {
    store.put_with_ttl("token", "", 1000 * SECOND).unwrap();
}

/// The seconds that an opening would now leave to the token.
fn token_seconds(disk: &Disk, clocks: &Clocks) -> Option<u64> {
    let mut left = None;
    run_on(disk, clocks, |store, _| {
        left = store.contains("token").unwrap().then(|| seconds_left(store, "token"));
    });
    left
}

#[test]
fn openings_with_a_clock_that_is_behind_shorten_no_lease() {
    let clocks = Clocks::new();
    let [_, disk] = run_on(&Disk::default(), &clocks, |store, _| put_token(store));
    clocks.jump(-YEAR_SECONDS);
    let after_one_run = run_on(&disk, &clocks, |_, _| clocks.advance(10 * SECOND));
    let after_two_runs = after_one_run.each_ref().map(|disk| run_on(disk, &clocks, |_, _| ()));

    clocks.jump(YEAR_SECONDS);
    clocks.advance(100 * SECOND);
    for disk in after_one_run.iter().chain(after_two_runs.as_flattened()) {
        // The time for which the store was closed is unknown.
        assert!(matches!(token_seconds(disk, &clocks), Some(990..=1000)));
    }
}

#[test]
fn a_lease_of_a_run_whose_clock_was_behind_survives_the_correction() {
    // The second clock shows 1970, which needs no earlier run to be noticed.
    for (has_earlier_run, behind_seconds) in [(true, YEAR_SECONDS), (false, 2_000_000_000)] {
        let clocks = Clocks::new();
        let mut disk = Disk::default();
        if has_earlier_run {
            [_, disk] = run_on(&disk, &clocks, |store, _| _ = store.grant_lease(100_000 * SECOND).unwrap());
        }
        clocks.advance(5000 * SECOND);
        clocks.jump(-behind_seconds);
        let disks = run_on(&disk, &clocks, |store, _| put_token(store));
        clocks.jump(behind_seconds);
        assert_eq!(disks.map(|disk| token_seconds(&disk, &clocks)), [Some(1000); 2]);
    }
}

#[test]
fn leases_age_while_closed_after_a_run_whose_clock_was_ahead() {
    let clocks = Clocks::new();
    clocks.jump(YEAR_SECONDS);
    let [_, disk] = run_on(&Disk::default(), &clocks, |store, _| put_token(store));
    clocks.jump(-YEAR_SECONDS);
    let disks = run_on(&disk, &clocks, |_, _| ());
    clocks.advance(100 * SECOND);
    assert_eq!(disks.map(|disk| token_seconds(&disk, &clocks)), [Some(900); 2]);
}

#[test]
fn a_clock_that_is_a_little_behind_does_not_count_from_one_that_was_far_behind() {
    let clocks = Clocks::new();
    clocks.jump(-YEAR_SECONDS);
    let [_, disk] = run_on(&Disk::default(), &clocks, |store, _| {
        put_token(store);
        clocks.jump(YEAR_SECONDS);
    });
    clocks.jump(-3600);
    assert_eq!(token_seconds(&disk, &clocks), Some(1000));
}

#[test]
fn a_clock_that_falls_behind_during_a_run_shortens_no_lease() {
    let clocks = Clocks::new();
    let disks = run_on(&Disk::default(), &clocks, |store, _| {
        clocks.jump(-YEAR_SECONDS);
        clocks.advance(10 * SECOND);
        put_token(store);
    });
    clocks.jump(YEAR_SECONDS);
    clocks.advance(100 * SECOND);
    assert_eq!(disks.map(|disk| token_seconds(&disk, &clocks)), [Some(900); 2]);
}

/// The monotonic clock stands still, so no regular reading is due.
#[test]
fn a_clock_that_is_corrected_during_the_first_run_is_recorded() {
    let clocks = Clocks::new();
    clocks.jump(-YEAR_SECONDS);
    run_on(&Disk::default(), &clocks, |store, disk| {
        put_token(store);
        clocks.jump(YEAR_SECONDS);
        let left =
            poll(|| token_seconds(&disk.power_cut(0), &clocks)).expect("the token survives a power cut");
        assert_eq!(left, 1000);
    });
}

#[test]
fn a_clock_that_is_ahead_for_a_part_of_a_run_changes_nothing() {
    let clocks = Clocks::new();
    let [_, disk] = run_on(&Disk::default(), &clocks, |store, _| {
        clocks.jump(YEAR_SECONDS);
        put_token(store);
        clocks.jump(-YEAR_SECONDS);
    });
    clocks.advance(100 * SECOND);
    assert_eq!(token_seconds(&disk, &clocks), Some(900));
}

#[test]
fn new_leases_age_after_a_clock_that_was_ahead() {
    let clocks = Clocks::new();
    clocks.jump(YEAR_SECONDS);
    let [_, disk] = run_on(&Disk::default(), &clocks, |store, _| {
        let lease = store.grant_lease(1000 * SECOND).unwrap();
        store.revoke_lease(lease).unwrap();
    });
    clocks.jump(-YEAR_SECONDS);
    let [_, disk] = run_on(&disk, &clocks, |store, _| put_token(store));
    clocks.advance(100 * SECOND);
    assert_eq!(token_seconds(&disk, &clocks), Some(900));
}

#[test]
fn a_restore_keeps_the_deadlines_and_the_ttls() {
    let clocks = Clocks::new();
    let dir = memory_dir();
    let [original, snapshot, restored] =
        ["original", "snapshot", "restored"].map(|name| dir.path().join(name));
    let store = clocks.options().open(original).unwrap();
    store.put_with_ttl("expired", "", 10 * SECOND).unwrap();
    store.put_with_ttl("short", "", 600 * SECOND).unwrap();
    let ttl = Duration::from_millis(3_000_250);
    let lease = store.grant_lease(ttl).unwrap();
    store.put_with_lease("long", "", lease).unwrap();
    let holds_deletions = store.begin_exclusive().unwrap();
    clocks.advance(100 * SECOND);
    store.snapshot(&snapshot).unwrap();
    drop((holds_deletions, store));

    clocks.advance(900 * SECOND);
    clocks.restart();
    let store = clocks.options().restore(&snapshot, &restored).unwrap();
    assert_eq!((contents(&store).len(), store.time_to_live(lease)), (1, Ok(ttl - 1000 * SECOND)));
    drop(store);
    let store = clocks.options().open(&restored).unwrap();
    assert_eq!((seconds_left(&store, "long"), store.keep_alive(lease)), (2000, Ok(ttl)));
}

/// A crash leaves the same files as the failure here.
#[test]
fn a_restore_has_stored_the_deadlines_before_it_opens_the_store() {
    let clocks = Clocks::new();
    let dir = memory_dir();
    let [original, snapshot, restored] =
        ["original", "snapshot", "restored"].map(|name| dir.path().join(name));
    let store = clocks.options().open(original).unwrap();
    store.put_with_ttl("expired", "", 10 * SECOND).unwrap();
    store.put_with_ttl("key", "", 600 * SECOND).unwrap();
    let holds_deletions = store.begin_exclusive().unwrap();
    clocks.advance(40 * SECOND);
    store.snapshot(&snapshot).unwrap();
    drop((holds_deletions, store));

    let log = Hooked::new(|_| Err(std::io::Error::other("the log fails")));
    let failing = clocks.options().member_options(|options| options.wal_io = Arc::new(log));
    failing.restore(&snapshot, &restored).unwrap_err();

    clocks.advance(60 * SECOND);
    let store = clocks.options().open(&restored).unwrap();
    assert_eq!((store.get("expired"), seconds_left(&store, "key")), (Ok(None), 500));
}
