//! Connects apply to the watch hub.

use std::sync::Arc;

use crate::apply::EventSink;
use crate::watch::{EventBatch, Hub};

/// Passes the changes of each batch to the watch hub.
pub struct HubSink(pub Arc<Hub>);

impl EventSink for HubSink {
    fn publish(&self, changes: &mut Vec<engine::Change>) {
        if !self.0.has_watchers() {
            return;
        }
        if let Some(batch) = EventBatch::new(changes.drain(..)) {
            self.0.publish(batch);
        }
    }

    fn installed(&self, revision: i64) {
        self.0.installed(revision);
    }

    fn rights_changed(&self) {
        self.0.rights_changed();
    }
}
