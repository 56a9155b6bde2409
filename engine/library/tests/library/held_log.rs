//! A store whose log writes a test can count and delay.

use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

use graven::Store;
use harness::fake_disk::{Hooked, Operation};
use harness::test_support::wait_until;
use tempfile::TempDir;

use crate::setup::{new_store, small};

const NEVER: Duration = Duration::from_secs(3600);

/// Counts the durable writes of the log, and can make them wait.
#[derive(Default)]
pub(crate) struct Log {
    /// Whether writes wait, and how many have begun.
    state: Mutex<(bool, usize)>,
    released: Condvar,
}

impl Log {
    pub(crate) fn with_store() -> (TempDir, Store, Arc<Log>) {
        let log = Arc::new(Log::default());
        let hooked = Arc::clone(&log);
        let io = Hooked::new(move |operation| {
            if operation == Operation::WriteDurable {
                let mut state = hooked.state.lock().unwrap();
                state.1 += 1;
                drop(
                    hooked
                        .released
                        .wait_timeout_while(state, harness::test_support::TIMEOUT, |state| state.0),
                );
            }
            Ok(())
        });
        let (dir, store) = new_store(&small().member_options(|options| {
            options.wal_io = Arc::new(io);
            // Otherwise an idle store seals its log, which is a durable write too.
            options.tick = NEVER;
            options.checkpoints.spacing = NEVER;
            options.checkpoints.interval = NEVER;
        }));
        store.put("first", "").unwrap();
        (dir, store, log)
    }

    pub(crate) fn writes(&self) -> usize {
        self.state.lock().unwrap().1
    }

    pub(crate) fn hold(&self, is_held: bool) {
        self.state.lock().unwrap().0 = is_held;
        self.released.notify_all();
    }

    /// Calls `write` on each of several threads, and holds the first one's sync until the others are queued. Returns
    /// the number of syncs.
    pub(crate) fn write_together(&self, store: &Store, threads: u8, write: impl Fn(u8) + Sync) -> usize {
        let before = self.writes();
        let write = &write;
        self.hold(true);
        thread::scope(|scope| {
            scope.spawn(|| write(0));
            wait_until("the log is written", || self.writes() > before);
            (1..threads).for_each(|thread| _ = scope.spawn(move || write(thread)));
            wait_until("the others are queued", || {
                store.member().queued_requests() == usize::from(threads - 1)
            });
            self.hold(false);
        });
        self.writes() - before
    }
}
