//! Stores for tests, and a clock that they can advance.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use graven::{Options, Store, Transaction};
use harness::test_support;
use tempfile::TempDir;

/// Options with small log segments, and the cores of the tests. They compress as a large store does.
pub(crate) fn small() -> Options {
    with_small_segments().cores(test_support::cores()).compression(true)
}

pub(crate) fn with_small_segments() -> Options {
    Options::new().member_options(|options| options.wal.segment_bytes = 1 << 20)
}

/// Makes a store believe that its process has only this much memory.
pub(crate) fn in_memory_of(options: Options, bytes: u64) -> Options {
    options.member_options(|options| options.read_memory = Arc::new(move || bytes))
}

/// Bind the directory first, so that it is dropped last.
pub(crate) fn new_store(options: &Options) -> (TempDir, Store) {
    let dir = test_support::memory_dir();
    let store = options.open(&dir).unwrap();
    (dir, store)
}

pub(crate) fn contents(store: &Store) -> Vec<(String, String)> {
    let view = store.view().unwrap();
    view.range(..).map(Result::unwrap).map(|entry| (text(entry.key), text(&entry.value))).collect()
}

/// Includes the expired keys that are not deleted yet.
pub(crate) fn stored_keys(store: &Store) -> u64 {
    store.member().reader().view().count(&engine::KeyRange::all(), 0).unwrap()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// The real time plus an offset.
#[derive(Clone, Default)]
pub(crate) struct Clock(Arc<AtomicU64>);

impl Clock {
    pub(crate) fn options(&self) -> Options {
        self.attach(small())
    }

    pub(crate) fn attach(&self, options: Options) -> Options {
        let seconds = Arc::clone(&self.0);
        let boot_seconds = Arc::clone(&self.0);
        options.member_options(|options| {
            options.boot_clock = Arc::new(move || {
                base::threads::time_since_boot() + Duration::from_secs(boot_seconds.load(Ordering::SeqCst))
            });
            options.tick = Duration::from_millis(5);
            options.polls = true;
            options.clock =
                Arc::new(move || Instant::now() + Duration::from_secs(seconds.load(Ordering::SeqCst)));
        })
    }

    pub(crate) fn advance(&self, seconds: u64) {
        self.0.fetch_add(seconds, Ordering::SeqCst);
    }
}

/// Lets the closure of a transaction change the variables of a test, such as a count of its attempts.
pub(crate) fn with_effects<T>(body: impl FnMut(&mut Transaction) -> T) -> impl Fn(&mut Transaction) -> T {
    let body = std::cell::RefCell::new(body);
    move |txn| body.borrow_mut()(txn)
}
