//! Checks that no step of a member deletes the last copy of an acknowledged write.
//!
//! Until the operator first changes a directory, every acknowledged write must have a copy. Afterward a write must have
//! one from the moment at which any directory records it as committed: a leader may replace the entries beyond a
//! member's commit index, and no member can tell that they were acknowledged. A write whose copies the operator has
//! deleted is forgotten. The operator's backups are not copies.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use engine::{KeyRange, Store};

use super::clients::{write_in, write_of};
use super::directories::volumes_below;
use super::machines::Site;
use crate::simulation::database::DATABASE;
use crate::simulation::process::log_options;
use crate::transport::FAKE_DISK_OPTIONS;

#[derive(Default)]
struct Copies {
    /// The writes in any database or log.
    stored: BTreeSet<u64>,
    /// Those in a database, or up to a log's commit index.
    committed: BTreeSet<u64>,
}

impl Site {
    fn copies(&self) -> Copies {
        let mut copies = Copies::default();
        for number in volumes_below(self.root.path()) {
            let disk = self.volumes.0[number].disk.fake.fork();
            let store = Store::open(Arc::new(disk.file(DATABASE)), FAKE_DISK_OPTIONS).unwrap();
            let view = store.reader().view();
            let mut keys = view.range(&KeyRange::all(), view.revision());
            while let Some(item) = keys.try_next().unwrap() {
                copies.committed.insert(write_of(item.key));
            }
            let options = log_options(&self.world.settings);
            let log = match wal::Wal::open(Path::new("/"), Arc::new(disk), options) {
                Ok((_, log)) => log,
                Err(wal::Error::NotFound { .. }) => continue,
                Err(error) => panic!("a log is corrupt without a mistake that explains it: {error}"),
            };
            let commit = log.hard_state.map_or(0, |state| state.commit);
            for entry in &log.entries {
                let set = if entry.index <= commit { &mut copies.committed } else { &mut copies.stored };
                set.extend(write_in(&entry.data));
            }
        }
        copies.stored.extend(&copies.committed);
        copies
    }

    pub(super) fn check_copies(&mut self) {
        let Copies { stored, committed } = self.copies();
        let is_protected = |write: &&u64| !self.has_mistake || committed.contains(write);
        self.protected.extend(self.acknowledged.iter().filter(is_protected));
        let lost: Vec<_> = self.protected.difference(&stored).collect();
        let cause = if self.has_mistake { "" } else { " without a mistake" };
        assert!(lost.is_empty(), "the last copy of the writes {lost:?} is gone{cause}");
    }

    /// Call this after the operator has changed a directory.
    pub(super) fn forget_deleted_writes(&mut self) {
        self.has_mistake = true;
        self.protected = &self.acknowledged & &self.copies().committed;
    }
}
