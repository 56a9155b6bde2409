//! A large transaction that only puts ascending keys passes them to the tree before its commit.
//!
//! Sorted files (`sorted_files/`) order the writes and keep the last one of each key. Ascending puts need neither. No
//! reader sees them in the tree before the commit, and dropping the transaction discards them.
//!
//! Any other write, or a read after the first put, ends this for the rest of the transaction. The puts are then moved from
//! the tree to a sorted file.

use api::mvccpb::KeyValue;
use prost::Message as _;

use super::cursor::Cursors;
use super::sorted_files::SortedFiles;
use super::writes::{Write, Writes};
use super::{Mode, State, Transaction};
use crate::Result;
use crate::member;

/// The tree gets the puts in parts of this size. Another thread writes the history of one part during the next.
const PART_BYTES: usize = 8 << 20;

/// Follows the first writes of a transaction, as long as they are ascending puts without a lease.
#[derive(Default)]
pub(super) struct AscendingPuts {
    has_ended: bool,
    /// Empty before the first put, which no key is.
    last_key: Vec<u8>,
    /// The size of the puts that are in the tree, as a batch.
    pub(super) applied_bytes: usize,
}

impl AscendingPuts {
    pub(super) fn is_active(&self) -> bool {
        !self.has_ended && !self.last_key.is_empty()
    }

    /// Returns false if a put of this key does not continue them.
    pub(super) fn try_add(&mut self, key: &[u8]) -> bool {
        if self.has_ended || key <= &self.last_key[..] {
            return false;
        }
        key.clone_into(&mut self.last_key);
        true
    }
}

impl Transaction {
    /// Moves the buffer to the tree if it has a whole part. The transaction must be exclusive.
    pub(super) fn apply_ascending_puts(&self, state: &mut State) -> Result<()> {
        let State { mode, writes, ascending, .. } = state;
        if writes.memory_bytes() <= self.buffer_bytes().min(PART_BYTES) {
            return Ok(());
        }
        let written = writer_of(mode)
            .write_keys(|keys| writes.puts().try_for_each(|(key, value)| keys.put(key, value, 0)));
        written.flatten()?;
        ascending.applied_bytes += writes.bytes;
        if writes.memory_bytes() > 2 * PART_BYTES {
            // The first part, or one with a large value, may fill the whole buffer. The next ones need less memory.
            *writes = Writes::default();
        } else {
            writes.clear();
        }
        Ok(())
    }

    /// Afterward the tree has no write of the transaction. After an error the transaction must not commit.
    pub(super) fn end_ascending_puts(&self, state: &mut State) -> Result<()> {
        state.ascending.has_ended = true;
        if state.ascending.applied_bytes == 0 {
            return Ok(());
        }
        let writer = writer_of(&mut state.mode);
        self.copy_last_revision(&writer.view()?, &mut state.sorted_files)?;
        writer.discard()?;
        state.ascending.applied_bytes = 0;
        state.cursors = Cursors::default();
        Ok(())
    }

    fn copy_last_revision(&self, view: &engine::View, sorted_files: &mut SortedFiles) -> Result<()> {
        let mut file = sorted_files.begin_file(&self.store);
        // The values will get new checksums, so no earlier verification counts.
        for change in view.contents().verifying().changes(view.revision()) {
            let put = change.and_then(decode).map_err(|error| self.read_failed(error))?;
            file.push(&put.key, &Write { value: Some(put.value[..].into()), lease: None })?;
        }
        file.finish()
    }
}

fn decode(change: engine::StoredChange<'_>) -> Result<KeyValue, engine::Error> {
    KeyValue::decode(change.record).map_err(|error| engine::Error::Inconsistent {
        file: "the database".into(),
        reason: format!("the record of {:?} is malformed: {error}", change.revision),
    })
}

fn writer_of(mode: &mut Mode) -> &mut member::Exclusive {
    let Mode::Exclusive(ownership) = mode else {
        unreachable!("only an exclusive transaction changes the tree")
    };
    &mut ownership.writer
}
