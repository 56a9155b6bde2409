//! The commit of an exclusive transaction. A small one is written as a batch. A large one passes its buffer and its
//! sorted files to the tree, in key order.

use engine::KeyRange;
use state::feeds::FeedChange;

use super::range_set::half_open;
use super::sorted_files::{Change, Merge};
use super::writes::{Write, Writes};
use super::{Mode, State, Transaction};
use crate::key_range::around_keys;
use crate::member::{KeyWriter, Request};
use crate::{Result, Revision};

/// What a commit has passed to the tree, for the retention.
struct Applied {
    bytes: usize,
    has_deletion: bool,
}

impl Transaction {
    /// Whether only [`commit`] can commit the transaction. A large deletion alone does not need that, because any batch
    /// may have one.
    pub(super) fn needs_exclusive_commit(&self) -> bool {
        let state = self.state();
        match state.mode {
            Mode::Limited => false,
            Mode::Growing => state.reads.is_incomplete() || state.writes.may_exceed_an_entry(),
            Mode::Exclusive(_) => true,
        }
    }
}

/// Makes a transaction with writes exclusive if it is not, and commits it.
pub(super) fn commit(txn: Transaction) -> Result<Revision> {
    let is_small = {
        let mut state = txn.state();
        txn.become_exclusive(&mut state)?;
        txn.fits_into_log(&state)
    };
    let store = txn.store.clone();
    let max_changed_bytes = txn.max_buffer_bytes.saturating_mul(3);
    // This drops the views, which would keep the pages that the commit replaces.
    let State { mode, writes, sorted_files, ascending, feed_changes, .. } = txn.into_state();
    let Mode::Exclusive(ownership) = mode else { unreachable!("the transaction has just become exclusive") };
    let acknowledged = FeedChange::highest_position(&feed_changes);

    if is_small {
        let batch = writes.to_batch();
        // A deleted range with puts grows in a log entry. If that is too large, the tree takes the writes directly.
        if let Ok(request) = Request::batch(&[], &batch) {
            let revision = ownership.end(|writer| writer.commit_logged(request.with_feeds(feed_changes)))?;
            store.after_batch(revision, &batch);
            store.member.compactor.after_release(acknowledged);
            return Ok(revision);
        }
    }

    let mut applied = Applied { bytes: ascending.applied_bytes, has_deletion: false };
    let revision = ownership.end(|mut writer| {
        let mut sorted_files = sorted_files.into_merge()?;
        let written = writer.write_keys(|keys| {
            keys.limit_memory(max_changed_bytes);
            writes.deleted.iter().try_for_each(|range| applied.delete_around_puts(keys, &writes, &range))?;
            applied.write_keys(keys, &writes, &mut sorted_files)
        });
        written??;
        // The rest of the commit may need their memory and their disk space.
        drop((writes, sorted_files));
        writer.commit_with_feeds(&feed_changes)
    })?;
    // These may compact, which would wait for the transaction.
    if applied.has_deletion {
        store.member.compactor.after_deletion(revision);
    }
    store.member.compactor.after_write(revision, applied.bytes);
    store.member.compactor.after_release(acknowledged);
    Ok(revision)
}

impl Applied {
    /// Deletes a range, except for the keys that the buffer puts afterward. A revision changes a key at most once.
    fn delete_around_puts(
        &mut self,
        writer: &mut KeyWriter<'_>,
        writes: &Writes,
        range: &KeyRange,
    ) -> Result<()> {
        for part in around_keys(range, writes.put_keys(range)).filter_map(half_open) {
            self.has_deletion |= writer.delete_range(&part)? > 0;
        }
        Ok(())
    }

    /// Applies the last write of each key and the deleted ranges of the files, in key order.
    fn write_keys(
        &mut self,
        writer: &mut KeyWriter<'_>,
        writes: &Writes,
        sorted_files: &mut Merge,
    ) -> Result<()> {
        let mut buffered = writes.in_key_order().peekable();
        sorted_files.for_each_change(|change| {
            let (key, written) = match change {
                Change::Key(key, written) => (key, written),
                Change::DeletedRange(range) => return self.delete_around_puts(writer, writes, &range),
            };
            let mut is_hidden = writes.deleted.contains(key);
            while let Some((newer_key, write)) = buffered.next_if(|(newer_key, _)| *newer_key <= key) {
                is_hidden |= newer_key == key;
                self.write_key(writer, newer_key, &write)?;
            }
            if !is_hidden {
                self.write_key(writer, key, &written.write()?)?;
            }
            Ok(())
        })?;
        for (key, write) in buffered {
            self.write_key(writer, key, &write)?;
        }
        Ok(())
    }

    fn write_key(&mut self, writer: &mut KeyWriter<'_>, key: &[u8], write: &Write<'_>) -> Result<()> {
        self.bytes += write.operation(key).txn_len();
        match &write.value {
            Some(value) => writer.put(key, value, write.lease.map_or(0, crate::LeaseId::get)),
            None => {
                self.has_deletion = true;
                writer.delete(key)
            }
        }
    }
}
