//! Keys with deadlines on a machine whose wall clock steps both ways and stops, which is suspended, crashes and
//! restarts.
//!
//! The model has the true time. No key may vanish before its deadline, and no read may find it afterward. Only a
//! restart after a wrong wall clock may move a deadline, and only to a later time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::thresholds::Draw;
use graven::{Batch, Condition, Store, View};
use harness::fake_disk::{Disk, Image};
use harness::test_size;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::groups::enqueue;
use crate::expiry::clocks::{Clocks, YEAR_SECONDS};
use crate::setup::new_store;
use crate::workload;

const RUNS: usize = 30;
/// The wall clock is right in the first runs, so that restarts must keep the deadlines exactly.
const RUNS_WITHOUT_FAULTS: usize = 8;
const RUN_WITH_RESTORE: usize = 2;
const STEPS_PER_RUN: usize = 15;
const KEYS: usize = 12;
const MAX_TTL_SECONDS: u64 = 5000;
/// The clocks usually move further than this.
const SHORT_TTL: Duration = Duration::from_secs(100);
const FAR_BEHIND: i64 = -2 * YEAR_SECONDS;

struct Machine {
    rng: ChaCha8Rng,
    clocks: Clocks,
    /// The true time, in seconds.
    now: u64,
    /// The error of the wall clock, in seconds.
    wall_error: i64,
    has_faults: bool,
    /// The store has been opened with the right time since a restart with a wrong one. Without that it cannot tell a
    /// small error from time that has passed.
    knows_time: bool,
    /// Also those that have passed. That of a permanent key is `u64::MAX`.
    deadlines: BTreeMap<String, u64>,
}

#[test]
fn keys_end_at_their_deadlines_whatever_the_clocks_do() {
    for seed in test_size::seeds(test_size::sized(1..4, 1..30)) {
        println!("seed {seed}");
        Draw::new(seed).run(|| run_seed(seed, RUNS));
    }
}

pub(super) fn run_seed(seed: u64, runs: usize) {
    let mut machine = Machine {
        rng: ChaCha8Rng::seed_from_u64(seed),
        clocks: Clocks::new(),
        now: 0,
        wall_error: 0,
        has_faults: false,
        knows_time: true,
        deadlines: BTreeMap::new(),
    };
    let mut disk = Disk::new(Image::default());
    for run in 0..runs {
        machine.has_faults = run >= RUNS_WITHOUT_FAULTS;
        disk = machine.run(disk, run);
    }
}

impl Machine {
    /// Returns the disk after a crash or after closing.
    fn run(&mut self, disk: Disk, run: usize) -> Disk {
        let restarts = run > 0 && self.rng.random_ratio(1, 3);
        if restarts {
            self.clocks.restart();
            let has_battery = !self.has_faults || self.rng.random();
            self.set_wall_clock(if has_battery { 0 } else { FAR_BEHIND });
            self.knows_time = has_battery;
        }
        self.knows_time |= self.wall_error == 0;
        let options = workload::options_on(&disk).member_options(|member| member.buffer_bytes = Some(1000));
        // With a time limit for the lock, closing may write no checkpoint.
        let options = options.lock_timeout(Duration::from_secs(run as u64 % 2));
        let (_dir, store) = new_store(&self.clocks.add_to(options));
        if run == 0 {
            // With a lease, each opening records the clocks.
            store.grant_lease(Duration::from_secs(100 * YEAR_SECONDS.unsigned_abs())).unwrap();
        }
        if restarts && self.has_faults {
            self.accept_later_deadlines(&store);
        }

        for _ in 0..STEPS_PER_RUN {
            self.check(&store);
            self.step(&store);
        }
        if run == RUN_WITH_RESTORE {
            self.check_restored(&store);
        }
        let disk = if self.rng.random() { disk.power_cut(0) } else { disk };
        drop(store);
        self.move_clocks();
        disk
    }

    fn accept_later_deadlines(&mut self, store: &Store) {
        let view = store.view().unwrap();
        for (key, deadline) in &mut self.deadlines {
            let Some(lease) = view.entry(key).unwrap().and_then(|entry| entry.lease) else { continue };
            let left = store.time_to_live(lease).unwrap().as_secs();
            assert!(self.now + left >= *deadline && left <= MAX_TTL_SECONDS, "{key}");
            *deadline = self.now + left;
        }
    }

    fn step(&mut self, store: &Store) {
        let key = key(self.rng.random_range(0..KEYS));
        let exists = self.live_keys().contains(&key);
        let seconds = self.rng.random_range(2..=MAX_TTL_SECONDS);
        let ttl = Duration::from_secs(seconds);
        let mut deadline = self.now + seconds;
        match self.rng.random_range(0..13) {
            11 => return self.put_behind_transaction(store, ttl),
            12 => return self.put_in_transaction(store),
            10 => {
                store.put_with_lease(&key, "", store.grant_lease(ttl).unwrap()).unwrap();
            }
            0 | 1 => _ = store.put_with_ttl(&key, "", ttl).unwrap(),
            2 => store.transaction(|txn| txn.put_with_ttl(&key, [0; 2000], ttl)).unwrap(),
            3 => {
                let written =
                    store.write_if([Condition::absent(&key)], Batch::new().put_with_ttl(&key, "", ttl));
                assert_eq!(written.unwrap().is_none(), exists);
                deadline = if exists { self.deadlines[&key] } else { deadline };
            }
            4 => {
                store.put_keeping_lease(&key, "").unwrap();
                deadline = if exists { self.deadlines[&key] } else { u64::MAX };
            }
            5 => {
                assert_eq!(store.delete(&key), Ok(exists));
                deadline = 0;
            }
            6 | 7 => return self.move_clocks(),
            _ => return self.move_clocks_while_deletions_wait(store),
        }
        if !exists {
            assert!(store.view().unwrap().entry(&key).unwrap().is_none_or(|entry| entry.version == 1));
        }
        self.deadlines.insert(key, deadline);
    }

    /// A batch meets the keys that have expired while a transaction has held their deletions back.
    fn put_behind_transaction(&mut self, store: &Store, ttl: Duration) {
        let keys = self.some_keys();
        let batch_with = |ttl| {
            let mut batch = Batch::new();
            keys.iter().for_each(|key| _ = batch.put_with_ttl(key, "", ttl));
            batch
        };
        store.write(&batch_with(SHORT_TTL)).unwrap();
        self.after_puts(store, keys.clone(), self.now + SHORT_TTL.as_secs());
        let batch = batch_with(ttl);
        // The batch must not wait for memory before it is queued.
        store.member().checkpoint().unwrap();
        std::thread::scope(|scope| {
            let txn = store.begin_exclusive().unwrap();
            self.move_clocks();
            let written = enqueue(scope, store, || store.write(&batch));
            drop(txn);
            written.join().unwrap().unwrap();
        });
        self.after_puts(store, keys, self.now + ttl.as_secs());
    }

    /// Ascending puts that outgrow the buffer, perhaps with a read after them, begin while keys are expired.
    fn put_in_transaction(&mut self, store: &Store) {
        let keys = self.some_keys();
        self.move_clocks();
        let mut txn = store.begin_exclusive().unwrap();
        keys.iter().for_each(|key| txn.put(key, [1; 400]).unwrap());
        if self.rng.random() {
            let expected = BTreeSet::from_iter(self.live_keys().into_iter().chain(keys.clone()));
            assert!(txn.keys(..).map(Result::unwrap).eq(expected.iter().map(String::as_bytes)));
            assert_eq!(txn.count(..), Ok(expected.len() as u64));
        }
        txn.commit().unwrap();
        self.after_puts(store, keys, u64::MAX);
    }

    fn some_keys(&mut self) -> Vec<String> {
        (0..KEYS).filter(|_| self.rng.random_ratio(2, 3)).map(key).collect()
    }

    fn after_puts(&mut self, store: &Store, keys: Vec<String>, deadline: u64) {
        let (live, view) = (self.live_keys(), store.view().unwrap());
        for key in keys {
            assert_eq!(view.entry(&key).unwrap().unwrap().version > 1, live.contains(&key), "{key}");
            self.deadlines.insert(key, deadline);
        }
    }

    /// A store that is restored from a snapshot has the same deadlines.
    fn check_restored(&self, store: &Store) {
        let dir = harness::test_support::memory_dir();
        let snapshot = dir.path().join("snapshot");
        store.snapshot(&snapshot).unwrap();
        let restored =
            self.clocks.add_to(workload::options()).restore(&snapshot, dir.path().join("restored")).unwrap();
        self.check(&restored);
        for entry in restored.range(..).unwrap().map(Result::unwrap) {
            let left = entry.lease.map(|lease| restored.time_to_live(lease).unwrap().as_secs());
            let deadline = self.deadlines[str::from_utf8(&entry.key).unwrap()];
            assert_eq!(left.map_or(u64::MAX, |left| self.now + left), deadline);
        }
    }

    fn move_clocks_while_deletions_wait(&mut self, store: &Store) {
        let held = (store.view().unwrap(), self.live_keys());
        let txn = store.begin_exclusive().unwrap();
        self.move_clocks();
        self.check(store);
        drop(txn);
        check_view(&held.0, &held.1);
    }

    fn move_clocks(&mut self) {
        let seconds = self.rng.random_range(0..1000);
        self.now += seconds;
        if self.rng.random() {
            self.clocks.advance(Duration::from_secs(seconds));
        } else {
            self.clocks.suspend(Duration::from_secs(seconds));
        }

        let has_stopped = self.wall_error - seconds.cast_signed();
        let error = match self.rng.random_range(0..10) {
            _ if !self.has_faults => return,
            0 => FAR_BEHIND,
            1 => YEAR_SECONDS,
            2 if self.knows_time => 600,
            3 if self.knows_time => -600,
            4 | 5 if self.knows_time && self.wall_error.abs() < YEAR_SECONDS => has_stopped,
            6 => 0,
            _ => return,
        };
        self.set_wall_clock(error);
    }

    fn set_wall_clock(&mut self, error: i64) {
        self.clocks.jump(error - self.wall_error);
        self.wall_error = error;
    }

    fn live_keys(&self) -> Vec<String> {
        self.deadlines
            .iter()
            .filter(|(_, deadline)| **deadline > self.now)
            .map(|(key, _)| key.clone())
            .collect()
    }

    fn check(&self, store: &Store) {
        let live = self.live_keys();
        check_view(&store.view().unwrap(), &live);
        let mut names = Vec::from_iter(live.iter().map(|key| &key[..1]));
        names.dedup();
        assert_eq!(store.keyspaces().unwrap(), names);

        let txn = store.begin().unwrap();
        assert_eq!((txn.count(..), txn.range(..).count()), (Ok(live.len() as u64), live.len()));
        for key in (0..KEYS).map(key) {
            let found = [
                store.get(&key).unwrap().is_some(),
                store.contains(&key).unwrap(),
                txn.contains(&key).unwrap(),
            ];
            assert_eq!(found, [live.contains(&key); 3], "{key}");
        }
    }
}

/// Three keys share a keyspace.
fn key(number: usize) -> String {
    format!("{}/{}", number / 3, number % 3)
}

fn check_view(view: &View, live: &[String]) {
    let text = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
    assert_eq!(Vec::from_iter(view.range(..).map(|entry| text(entry.unwrap().key))), live);
    assert!(view.keys(..).rev().map(|key| text(&key.unwrap())).eq(live.iter().rev().cloned()));
    let mut scanned = 0;
    let count = |_: graven::ViewEntry<'_>| {
        scanned += 1;
        std::ops::ControlFlow::<()>::Continue(())
    };
    assert!(view.scan(.., count).unwrap().is_continue());
    assert_eq!((scanned, view.count(..)), (live.len(), Ok(live.len() as u64)));
    assert_eq!(view.count("1/".."2/"), Ok(live.iter().filter(|key| key.starts_with("1/")).count() as u64));

    let keys = Vec::from_iter((0..KEYS).map(key));
    for (key, value) in keys.iter().zip(view.get_many(&keys).unwrap()) {
        assert_eq!((value.is_some(), view.get(key).unwrap()), (live.contains(key), value), "{key}");
    }
}
