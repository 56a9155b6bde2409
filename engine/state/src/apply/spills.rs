//! Bounds the memory of a batch, whatever its entries change.
//!
//! An entry of a few bytes may delete millions of keys, and a member cannot reject it once it is committed. So apply
//! compares the memory of the changes with a threshold after each key of such a write. At the threshold it *spills*: the
//! changed pages go to free pages of the database, and the write continues. The memory is measured, not estimated, so
//! this covers every kind of write, and also many small ones in one batch.
//!
//! A spill changes no result. Readers keep their view until the batch is published, and the next checkpoint stores it.
//! After a crash, the spilled pages are free and the log has the entries. Only the watchers notice it: they read the
//! events of that batch from the history.
//!
//! On a full disk the changes stay in memory, where a compaction can still remove them. If they would take more than
//! half of the memory, apply waits for disk space instead. A store that may not be written fails at such a limit.
//!
//! The replay of a log applies the same entries, so it has the same bound in a server, in the library and in the tools.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::thresholds::crossed;
use engine::{Error, Store, Write};

use crate::maintenance::Maintainer;
use crate::thresholds::{BATCH_MEMORY_DIVISOR, MIN_BATCH_BYTES};

/// Tells a wait for disk space whether the member must stop.
pub type MustStop = Box<dyn Fn() -> bool + Send>;

/// What a state machine does with changes that outgrow their memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// They go to the database. This is the default.
    Spill,
    /// They stay in memory, because the owner has another way for large writes.
    Keep,
    /// The store may not be written, so apply fails with [`Error::OutOfMemory`].
    Fail {
        /// The memory that all changes together may take.
        limit_bytes: usize,
    },
}

pub(super) struct Spills {
    pub(super) overflow: Overflow,
    /// The [`Store::changed_bytes`] at which the next spill begins.
    threshold: usize,
    /// Increases while a batch makes progress.
    pub(super) steps: Arc<AtomicU64>,
    pub(super) must_stop: MustStop,
    /// What this batch has logged already.
    has_logged_spill: bool,
    has_logged_full_disk: bool,
}

/// What a write needs in order to spill.
pub(super) struct Spiller<'m> {
    spills: &'m mut Spills,
    maintainer: &'m mut Maintainer,
}

impl Spills {
    pub(super) fn new(store: &Store, maintainer: &Maintainer) -> Spills {
        Spills {
            overflow: Overflow::Spill,
            threshold: threshold(store.changed_bytes(), maintainer.max_dirty_bytes(store)),
            steps: Arc::default(),
            must_stop: Box::new(|| false),
            has_logged_spill: false,
            has_logged_full_disk: false,
        }
    }

    #[inline]
    pub(super) fn begin_batch(&mut self, store: &Store, maintainer: &Maintainer) {
        self.threshold = match self.overflow {
            Overflow::Spill => threshold(store.changed_bytes(), maintainer.max_dirty_bytes(store)),
            Overflow::Keep => usize::MAX,
            Overflow::Fail { limit_bytes } => limit_bytes,
        };
        self.has_logged_spill = false;
        self.has_logged_full_disk = false;
    }

    #[inline]
    pub(super) fn with<'m>(&'m mut self, maintainer: &'m mut Maintainer) -> Spiller<'m> {
        Spiller { spills: self, maintainer }
    }

    #[inline]
    pub(super) fn is_due(&self, store: &Store) -> bool {
        store.changed_bytes() >= self.threshold
    }
}

/// A batch may add half of the `limit` for changes, and less if they are near it. It may always add an eighth, so that
/// ordinary writes do not wait for the disk when the member is overloaded.
fn threshold(changed_bytes: usize, limit: usize) -> usize {
    let most = limit / BATCH_MEMORY_DIVISOR.get();
    let added = limit.saturating_sub(changed_bytes).clamp(most / 4, most);
    changed_bytes.saturating_add(added.max(MIN_BATCH_BYTES.get()))
}

/// Only one thread at a time writes the counter.
#[inline]
fn count_step(steps: &AtomicU64) {
    steps.store(steps.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
}

impl Spiller<'_> {
    /// Call it after each change of a write that may have many.
    #[inline]
    pub(super) fn after_change(&mut self, write: &mut Write<'_>) -> Result<(), Error> {
        count_step(&self.spills.steps);
        if self.spills.is_due(write.store()) {
            self.spill(write)?;
        }
        Ok(())
    }

    #[cold]
    fn spill(&mut self, write: &mut Write<'_>) -> Result<(), Error> {
        if let Overflow::Fail { limit_bytes } = self.spills.overflow {
            return Err(Error::OutOfMemory { limit_bytes });
        }
        crossed!(BATCH_MEMORY_DIVISOR);
        let index = write.store().applied().index;
        if !std::mem::replace(&mut self.spills.has_logged_spill, true) {
            tracing::info!(index, "applying a large write; its changes go to the database as they are made");
        }
        if let Some(error) = self.try_spill(write)? {
            if !std::mem::replace(&mut self.spills.has_logged_full_disk, true) {
                tracing::warn!(index, %error, "no space for the changes of a large write; they stay in memory");
            }
            if write.store().changed_bytes() >= self.maintainer.max_unspilled_bytes(write.store()) {
                self.wait_for_space(write)?;
            }
        }

        let store = write.store();
        self.spills.threshold = threshold(store.changed_bytes(), self.maintainer.max_dirty_bytes(store));
        Ok(())
    }

    /// Returns the error if the disk has no space, after which the write can continue.
    fn try_spill(&mut self, write: &mut Write<'_>) -> Result<Option<Error>, Error> {
        let steps = &self.spills.steps;
        match self.maintainer.spill(write, &mut |_| count_step(steps)) {
            Ok(()) => Ok(None),
            Err(error @ (Error::NoSpace { .. } | Error::Limit { .. })) => Ok(Some(error)),
            Err(error) => Err(error),
        }
    }

    /// Fails only if the member must stop. Its next start applies the entry again.
    fn wait_for_space(&mut self, write: &mut Write<'_>) -> Result<(), Error> {
        tracing::error!(
            index = write.store().applied().index,
            changed_bytes = write.store().changed_bytes(),
            "a committed write fits neither the disk nor the memory; nothing is applied until the disk has space or the memory limit is raised"
        );
        while let Some(error) = self.try_spill(write)? {
            if write.store().changed_bytes() < self.maintainer.max_unspilled_bytes(write.store()) {
                break;
            }
            if (self.spills.must_stop)() {
                return Err(error);
            }
            self.maintainer.pause_before_next_spill();
        }
        tracing::info!("the large write continues");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_adds_between_an_eighth_and_half_of_the_limit() {
        for (changed, limit, expected) in [(0, 64, 32), (32, 64, 64), (48, 64, 64), (100, 64, 108), (0, 0, 4)]
        {
            assert_eq!(threshold(changed << 20, limit << 20), expected << 20, "{changed} of {limit} MiB");
        }
    }
}
