//! Connects apply to the watch hub.

use std::sync::Arc;

use engine::Change;

use crate::watch::{EventBatch, Hub};

/// Receives the applied changes. In a member this is the watch hub.
pub(crate) trait ChangeSink: Send {
    /// Receives all changes of a batch, in revision order and never empty. Readers already see them; callers have no
    /// response yet. Changes left in the list are dropped.
    fn publish(&self, changes: &mut Vec<Change>);

    /// Whether the changes of a batch that readers already see must be built and published.
    fn wants_changes(&self) -> bool {
        true
    }

    /// A snapshot has replaced the state, or a batch was too large for `publish`. Readers already see the result. The
    /// changes up to `revision` are only in its history.
    fn installed(&self, revision: i64);

    /// A permission may have been revoked, so watchers must be authorized again.
    fn permissions_changed(&self) {}
}

impl ChangeSink for Arc<Hub> {
    fn publish(&self, changes: &mut Vec<Change>) {
        if let Some(batch) = EventBatch::new(std::mem::take(changes).into_iter()) {
            Hub::publish(self, batch);
        }
    }

    fn wants_changes(&self) -> bool {
        self.has_watchers()
    }

    fn installed(&self, revision: i64) {
        Hub::installed(self, revision);
    }

    fn permissions_changed(&self) {
        Hub::permissions_changed(self);
    }
}
