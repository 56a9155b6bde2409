//! The times of automatic erasures, on a clock that the tests move.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex};

use engine::{CheckpointPolicy, OsFile};

use super::*;
use crate::kv::StoreSizes;
use crate::maintenance::{LONG_VIEW_THRESHOLD, Options, Worker};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const SECRET: &[u8] = b"planted-password";

struct Member {
    file: File,
    store: Store,
    maintainer: Maintainer,
    _worker: Worker,
    /// Since the Unix epoch.
    time: Arc<Mutex<Duration>>,
    log_result: Result<(), String>,
    log_erasures: u32,
}

impl Member {
    fn new() -> Member {
        Member::open(harness::fake_disk::memory_file(), 1000 * HOUR)
    }

    fn open(file: File, opened_at: Duration) -> Member {
        let database = OsFile::new(file.try_clone().unwrap());
        let store = Store::open(Arc::new(database), engine::Options::default()).unwrap();
        let options = Options {
            checkpoints: CheckpointPolicy::default(),
            auto_defragment: true,
            scrub: None,
            long_view: LONG_VIEW_THRESHOLD,
        };
        let (start, time) = (Instant::now(), Arc::new(Mutex::new(opened_at)));
        let read_time = Arc::clone(&time);
        let clock = Arc::new(move || start + (*read_time.lock().unwrap() - opened_at));
        let (mut maintainer, _worker) = Maintainer::with_worker(options, clock, || ());
        maintainer.run_inline(0);
        maintainer.auto_erasure.as_mut().unwrap().opened_at = opened_at;
        Member { file, store, maintainer, _worker, time, log_result: Ok(()), log_erasures: 0 }
    }

    /// Without a last checkpoint.
    fn restart(self) -> Member {
        let (file, now) = (self.file.try_clone().unwrap(), *self.time.lock().unwrap());
        drop(self);
        Member::open(file, now)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        let mut write = self.store.begin();
        write.put(key, value, 0).unwrap();
        write.finish().unwrap();
        self.store.publish();
    }

    fn compact_secret(&mut self) {
        self.put(b"secret", SECRET);
        self.run(10 * SECOND, SECOND, Load::Idle);
        self.put(b"secret", b"new");
        self.store.compact(self.store.revision()).unwrap();
        self.store.publish();
    }

    fn run(&mut self, time: Duration, interval: Duration, load: Load) {
        for _ in 0..time.as_millis() / interval.as_millis() {
            *self.time.lock().unwrap() += interval;
            if load == Load::Writes {
                self.put(b"load", b"");
            }
            self.maintainer.step(&mut self.store, &StoreSizes::default(), false).unwrap();
            if self.maintainer.take_log_erasure_request() {
                self.log_erasures += 1;
                self.maintainer.log_erased(self.log_result.clone());
            }
        }
    }

    fn has_secret(&self) -> bool {
        let mut bytes = vec![0; self.file.metadata().unwrap().len() as usize];
        self.file.read_exact_at(&mut bytes, 0).unwrap();
        String::from_utf8_lossy(&bytes).contains(str::from_utf8(SECRET).unwrap())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Load {
    Idle,
    Writes,
}

#[test]
fn an_idle_member_erases_within_a_minute_and_only_once() {
    let mut member = Member::new();
    member.compact_secret();
    member.run(9 * SECOND, SECOND / 10, Load::Idle);
    assert!(member.has_secret());
    assert!(member.maintainer.time_to_next_step(Duration::MAX).is_some_and(|time| time <= 2 * SECOND));
    member.run(40 * SECOND, SECOND / 10, Load::Idle);
    assert_eq!((member.has_secret(), member.log_erasures), (false, 1));

    let mut member = member.restart();
    member.run(48 * HOUR, HOUR, Load::Idle);
    assert_eq!((member.log_erasures, member.maintainer.time_to_erasure_step()), (0, None));
}

#[test]
fn compactions_every_five_minutes_stay_within_the_budget() {
    let mut member = Member::new();
    for _ in 0..36 {
        member.compact_secret();
        member.run(290 * SECOND, 2 * SECOND, Load::Idle);
    }
    let budget = MAX_BUDGET_BYTES + 3 * HOUR.as_secs() * BUDGET_BYTES_A_SECOND;
    assert!((10..=budget / LOG_BYTES).contains(&member.log_erasures.into()), "{}", member.log_erasures);
}

#[test]
fn a_busy_member_erases_within_a_day_although_it_restarts_every_few_hours() {
    let mut member = Member::new();
    member.compact_secret();
    for _ in 0..3 {
        member.run(6 * HOUR - 10 * MINUTE, 10 * MINUTE, Load::Writes);
        assert_eq!(member.log_erasures, 0);
        member = member.restart();
    }

    // A restart also interrupts the erasure.
    while !member.maintainer.is_defragmenting() {
        member.run(MINUTE, MINUTE, Load::Writes);
    }
    assert!(!member.store.reader().is_erasing(), "a backup would be postponed");
    assert_eq!(member.maintainer.followers_to_spare((member.maintainer.clock)()), Followers::All);
    member = member.restart();
    member.run(2 * MINUTE, SECOND, Load::Writes);
    assert_eq!((member.has_secret(), member.log_erasures), (false, 1));
}

#[test]
fn a_failed_erasure_is_repeated_and_a_requested_one_is_not() {
    let mut member = Member::new();
    member.compact_secret();
    member.log_result = Err("no space".to_owned());
    member.run(10 * MINUTE, SECOND, Load::Idle);
    assert_eq!(member.log_erasures, 1);
    member.log_result = Ok(());
    member.run(20 * MINUTE, SECOND, Load::Idle);
    assert_eq!(member.log_erasures, 2);

    member.compact_secret();
    member.maintainer.defragment();
    member.run(5 * MINUTE, SECOND, Load::Idle);
    assert_eq!((member.has_secret(), member.log_erasures), (false, 3));
}

#[test]
fn a_request_to_shrink_does_not_count_as_the_erasure_that_it_ends() {
    let mut member = Member::new();
    member.compact_secret();
    while !member.maintainer.is_defragmenting() {
        member.run(SECOND, SECOND, Load::Idle);
    }
    member.maintainer.shrink();
    while member.maintainer.is_defragmenting() {
        member.run(SECOND, SECOND, Load::Idle);
    }
    assert_eq!(member.log_erasures, 0);
    member.run(2 * MINUTE, SECOND, Load::Idle);
    assert_eq!((member.has_secret(), member.log_erasures), (false, 1));
}
