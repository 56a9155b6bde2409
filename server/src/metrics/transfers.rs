//! The snapshots that this member is sending or receiving, for its log and for `gravenctl doctor`.

use std::sync::Mutex;
use std::time::Instant;

use base::text::{Progress, ProgressReport};
use base::threads::lock;

#[derive(Default)]
pub(crate) struct Transfers(Mutex<Vec<Running>>);

struct Running {
    /// Sender and receiver.
    members: (u64, u64),
    /// Tells two transfers between the same members apart.
    number: u64,
    began: Instant,
    progress: Progress,
    done_bytes: u64,
}

/// A transfer is listed until this is dropped.
pub(crate) struct Transfer<'t> {
    transfers: &'t Transfers,
    number: u64,
}

impl Transfers {
    pub(crate) fn begin(&self, members: (u64, u64), total_bytes: u64, now: Instant) -> Transfer<'_> {
        let mut running = lock(&self.0);
        let number = running.last().map_or(0, |last| last.number + 1);
        running.push(Running {
            members,
            number,
            began: now,
            progress: Progress::new(total_bytes, now),
            done_bytes: 0,
        });
        Transfer { transfers: self, number }
    }

    /// When the transfer to `member` began, if one is running.
    pub(crate) fn receiving_since(&self, member: u64) -> Option<Instant> {
        lock(&self.0).iter().find(|one| one.members.1 == member).map(|one| one.began)
    }

    /// Each with its sender and receiver.
    pub(crate) fn reports(&self, now: Instant) -> Vec<((u64, u64), ProgressReport)> {
        lock(&self.0).iter().map(|one| (one.members, one.progress.report(one.done_bytes, now))).collect()
    }
}

impl Transfer<'_> {
    /// Returns a report if one is due in the log.
    pub(crate) fn advance(&self, done_bytes: u64, now: Instant) -> Option<ProgressReport> {
        let mut running = lock(&self.transfers.0);
        let own = running.iter_mut().find(|one| one.number == self.number)?;
        own.done_bytes = done_bytes;
        own.progress.poll(done_bytes, now)
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        lock(&self.transfers.0).retain(|one| one.number != self.number);
    }
}
