//! Passes the writer's state to the readers.

use super::layout::state::State;
use super::read::view::{Reader, View};
use crate::btree::Tree;

/// The newest view. The writer has its own copy of the counters, so that it reads them without taking a view.
pub(super) struct Publisher {
    reader: Reader,
    state: State,
}

impl Publisher {
    /// Publishes the first view of a tree.
    pub(super) fn new(tree: &mut Tree, state: State) -> Publisher {
        Publisher { reader: Reader::new(View::new(tree.publish(), state)), state }
    }

    #[inline]
    pub(super) fn reader(&self) -> &Reader {
        &self.reader
    }

    /// The counters of the newest view.
    #[inline]
    pub(super) fn state(&self) -> &State {
        &self.state
    }

    #[inline]
    pub(super) fn publish(&mut self, tree: &mut Tree, state: &State) {
        self.state = *state;
        let txn = tree.publish();
        self.reader.publish(View::new(txn, *state));
        tree.after_publish();
    }

    /// Switches the readers of a replaced store to this one. They hold clones of its handle, so that handle stays.
    pub(super) fn inherit(&mut self, replaced: Publisher) {
        let own_reader = std::mem::replace(&mut self.reader, replaced.reader);
        self.reader.publish(own_reader.view());
    }
}
