//! What the writer and the readers of a view tell each other about its end. `space::epochs::views` decides it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use super::search::read::ReadTxn;

/// What the store was short of when a view expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryCause {
    /// The views pin too many pages in memory.
    Memory,
    /// They pin too much of the file.
    Disk,
}

#[derive(Debug, Default)]
pub(crate) struct ViewExpiry {
    /// It is set when the writer asks the readers to end. The view stays valid.
    cause: OnceLock<ExpiryCause>,
    /// The number of [`ViewPriority`] values.
    priorities: AtomicU32,
}

impl ViewExpiry {
    pub(crate) fn cause(&self) -> Option<ExpiryCause> {
        self.cause.get().copied()
    }

    /// Only the first cause counts.
    pub(super) fn expire(&self, cause: ExpiryCause) {
        self.cause.get_or_init(|| cause);
    }

    pub(super) fn has_priority(&self) -> bool {
        self.priorities.load(Ordering::Relaxed) > 0
    }
}

/// See [`View::prioritize`](crate::View::prioritize). It holds the view too.
#[derive(Debug)]
#[must_use]
pub struct ViewPriority(ReadTxn);

impl ViewPriority {
    pub(crate) fn new(txn: &ReadTxn) -> ViewPriority {
        txn.view.expiry.priorities.fetch_add(1, Ordering::Relaxed);
        ViewPriority(txn.clone())
    }
}

impl Drop for ViewPriority {
    fn drop(&mut self) {
        self.0.view.expiry.priorities.fetch_sub(1, Ordering::Relaxed);
    }
}
