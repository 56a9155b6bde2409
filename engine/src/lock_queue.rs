//! The order of the processes that wait for the lock of a directory.
//!
//! The kernel's own wait has no time limit, and lets a process take the lock again before a waiter has woken up. So waiters
//! poll, and only the first one tries the lock. The queue decides nothing else: an error here can only change the order.
//!
//! Each waiter has a shared lock on a range of the directory. As in `reader_locks.rs`, its position is the message:
//!
//! | start | length |
//! |---|---|
//! | 2^31 x the *ticket*, which is one more than the highest at its arrival | the time of its last poll |
//!
//! So the queue changes no file, and the kernel removes a waiter that is killed. The time lets the others pass a waiter
//! that is stopped. A waiter waits only for lower tickets, so there is no cycle.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::mmap::{find_range_lock, find_range_locks, lock_range, unlock_ranges};

const TICKET_BYTES: u64 = 1 << 31;
/// The tickets begin at 0 again whenever the queue is empty.
const MAX_TICKETS: u64 = (1 << 32) - 1;
/// The time that a byte of a lock's length stands for.
const TIME_UNIT: Duration = Duration::from_millis(100);
/// A waiter that has not polled for more than a second counts as stopped.
const MAX_SILENT_UNITS: u64 = 10;

/// A place in the queue of a directory, until this value is dropped. All times are those since the Unix epoch, because
/// processes may have different monotonic clocks.
#[derive(Debug)]
pub struct LockQueue {
    dir: File,
    ticket: u64,
    /// The tickets that existed at the arrival, from the first that is still in use.
    earlier: BTreeSet<u64>,
}

impl LockQueue {
    /// Takes the last place. Fails if the directory does not exist, and on a system without such locks.
    pub fn join(dir: &Path, now: Duration) -> io::Result<LockQueue> {
        // With the dot, opening fails for anything but a directory. It would block for a pipe.
        let dir = base::files::open_to_read(dir.join("."))?;
        let locks = find_range_locks(&dir, 0..MAX_TICKETS * TICKET_BYTES)?;
        let earlier: BTreeSet<u64> = locks.iter().map(|lock| lock.start / TICKET_BYTES).collect();
        let ticket = earlier.last().map_or(0, |last| last + 1).min(MAX_TICKETS - 1);
        let queue = LockQueue { dir, ticket, earlier };
        queue.record_poll(now)?;
        Ok(queue)
    }

    /// Returns 0 if this waiter is the first, and otherwise at least the number of those before it. Call it several times a
    /// second.
    pub fn poll(&mut self, now: Duration) -> usize {
        let _ = self.record_poll(now);
        while self.earlier.first().is_some_and(|ticket| !self.is_waiting(*ticket, now)) {
            self.earlier.pop_first();
        }
        self.earlier.len()
    }

    fn record_poll(&self, now: Duration) -> io::Result<()> {
        let start = self.ticket * TICKET_BYTES;
        lock_range(&self.dir, start..start + length_at(now))
    }

    fn is_waiting(&self, ticket: u64, now: Duration) -> bool {
        let start = ticket * TICKET_BYTES;
        let Ok(Some(lock)) = find_range_lock(&self.dir, start..start + 1) else { return false };
        // The time is in the future after the clock was set back.
        (lock.end - lock.start).abs_diff(length_at(now)) <= MAX_SILENT_UNITS
    }
}

impl Drop for LockQueue {
    fn drop(&mut self) {
        // If this fails, closing the last copy of the descriptor unlocks the directory.
        let _ = unlock_ranges(&self.dir);
    }
}

fn length_at(time: Duration) -> u64 {
    let units = time.as_millis() / TIME_UNIT.as_millis();
    1 + (units % u128::from(TICKET_BYTES)) as u64
}
