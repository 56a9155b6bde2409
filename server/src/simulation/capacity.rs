//! Limits the space of a fake disk. The log and the database share one volume, or have one each.

use std::collections::{BTreeMap, BTreeSet};

use harness::fake_disk::{Fault, Op};

use super::database::DATABASE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Volume {
    Log,
    Database,
    /// Holds both.
    Shared,
}

#[derive(Default)]
pub(super) struct Capacity {
    /// The volume that is limited, and its size in bytes.
    limit: Option<(Volume, u64)>,
    lengths: BTreeMap<usize, u64>,
    log_files: BTreeSet<usize>,
    /// The member's database. Any other file outside the log is a snapshot that is being received.
    database: Option<usize>,
}

impl Capacity {
    /// Leaves `free_bytes` on the volume beyond its current contents. With less than 0, another program also takes
    /// that much of the space that the member frees.
    pub(super) fn limit(&mut self, volume: Volume, free_bytes: i64) {
        self.limit = Some((volume, self.used(volume, None).saturating_add_signed(free_bytes)));
    }

    pub(super) fn remove_limit(&mut self) {
        self.limit = None;
    }

    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    fn is_on(&self, volume: Volume, file: usize) -> bool {
        volume == Volume::Shared || (volume == Volume::Log) == self.log_files.contains(&file)
    }

    /// Ignores the snapshots of failed transfers, which a real member deletes.
    fn used(&self, volume: Volume, growing: Option<usize>) -> u64 {
        let exists = |file| self.log_files.contains(&file) || [self.database, growing].contains(&Some(file));
        let files = self.lengths.iter().filter(|(file, _)| exists(**file) && self.is_on(volume, **file));
        files.map(|(_, length)| length).sum()
    }

    /// Records an operation, or fails it if the volume is too small for it.
    pub(super) fn inject(&mut self, op: &Op) -> Option<Fault> {
        match *op {
            // Only the log creates its files with an operation that can fail.
            Op::Create { file, .. } => _ = self.log_files.insert(file),
            Op::Remove { file, .. } => _ = self.lengths.remove(&file),
            Op::Rename { ref to, file, .. } if to == DATABASE => self.database = Some(file),
            Op::SetLen { file, len } => {
                let growth = len.saturating_sub(self.lengths.get(&file).copied().unwrap_or(0));
                if let Some((volume, size)) = self.limit
                    && growth > 0
                    && self.is_on(volume, file)
                    && self.used(volume, Some(file)) + growth > size
                {
                    return Some(Fault::Enospc);
                }
                if !self.log_files.contains(&file) {
                    self.database.get_or_insert(file);
                }
                self.lengths.insert(file, len);
            }
            _ => {}
        }
        None
    }
}
