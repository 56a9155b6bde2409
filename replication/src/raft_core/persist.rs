//! Handles the node's outputs in order: sends messages, writes entries, applies the committed ones.

use std::mem;

use bytes::Bytes;
use mutants::fault;

use super::RaftCore;
use crate::entry::{Entry, EntryKind};
use crate::error::Error;
use crate::node::ready::{Output, Persist};
use crate::state_machine::ReplicatedState;
use crate::storage::is_no_space_error;

/// About a dozen puts. Fewer are applied faster than an asynchronous write can be started and awaited.
const MIN_EARLY_APPLY_BYTES: usize = 4096;

impl<S: ReplicatedState> RaftCore<S> {
    /// Handles outputs until there are none, or until this iteration has applied its limit of bytes.
    pub(super) fn handle_ready(&mut self) -> Result<(), Error> {
        let mut applied_bytes = 0;
        while let Some(output) = self.blocked_output.take().or_else(|| self.node.ready()) {
            applied_bytes += self.handle_output(output)?;
            if self.blocked_output.is_some() {
                break;
            }
            self.node.campaign_if_alone();
            if applied_bytes >= self.limits.committed_bytes_per_turn {
                break;
            }
        }
        Ok(())
    }

    /// Returns the bytes of the entries applied.
    pub(super) fn handle_output(&mut self, mut output: Output) -> Result<u64, Error> {
        if let Some(leadership) = output.leadership.take() {
            self.on_leadership_change(leadership);
        }
        if !output.send.is_empty() {
            self.send(mem::take(&mut output.send));
        }
        self.snapshots.append(&mut output.snapshots);
        for result in output.reads.drain(..) {
            self.reads.complete(result);
        }
        let bytes = output.committed.iter().map(|entry| entry.data.len() as u64).sum();
        let entries = mem::take(&mut output.persist.entries);
        let (first, count) = (entries.first().map_or(0, |entry| entry.index), entries.len());
        let applies_early = self.should_apply_early(&entries);
        if count > 0 {
            self.state.log_write_started();
        }
        let persist = Persist { entries, ..output.persist };
        let persisted = if applies_early {
            self.apply_early(persist)
        } else if count > 0 && !self.node.is_sole_voter() && !output.changes_membership() {
            self.apply_committed_during_write(persist, &output.committed)
        } else {
            self.storage.persist(persist)
        };
        if is_no_space_error(&persisted) {
            if count > 0 {
                output.persist.entries = self.node.read_entries(first, count);
            }
            self.blocked_output = Some(output);
            return Ok(0);
        }
        persisted?;
        self.node.persisted(output.number);
        self.state.log_write_finished();
        if !output.send_after.is_empty() {
            self.send(output.send_after);
        }
        let last = output.committed.last().map(|entry| entry.index);
        for entry in output.committed {
            // Earlier entries were applied during a write.
            if entry.index > self.applied.index {
                self.apply(entry)?;
            }
        }
        if let Some(last) = last {
            self.node.applied(last);
        }
        Ok(bytes)
    }

    /// Committed entries are already durable, so their callers need not wait for this write. A follower stops applying
    /// when the write ends, because the leader waits for its acknowledgment.
    fn apply_committed_during_write(&mut self, persist: Persist, committed: &[Entry]) -> Result<(), Error> {
        if committed.is_empty() {
            self.publish();
            return self.storage.persist(persist);
        }
        self.storage.begin(persist)?;
        for entry in committed {
            if !self.storage.is_writing()? && !self.leadership.is_leader {
                return self.storage.finish();
            }
            if entry.index > self.applied.index {
                self.apply(entry.clone())?;
            }
        }
        self.publish();
        self.storage.finish()
    }

    /// Whether to apply these entries while they are being written. They must be committed as soon as they are durable
    /// here, and large enough to make it worthwhile.
    fn should_apply_early(&self, entries: &[Entry]) -> bool {
        let min_bytes = MIN_EARLY_APPLY_BYTES;
        fault!(Mutant::AnsweredBeforeDurable, let min_bytes = 0);
        let bytes = || entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.node.is_sole_voter()
            && bytes() >= min_bytes
            && self.node.applied_in_term()
            && entries.first().is_some_and(|first| first.index == self.applied.index + 1)
            && entries.iter().all(|entry| entry.kind == EntryKind::Proposal && !entry.data.is_empty())
    }

    /// Applies entries while they are being written. After a no-space error, some may already be applied.
    fn apply_early(&mut self, persist: Persist) -> Result<(), Error> {
        self.storage.begin(persist)?.into_iter().try_for_each(|entry| self.apply(entry))?;
        fault!(Mutant::AnsweredBeforeDurable, self.publish());
        self.storage.finish()
    }

    /// A proposal with immediately visible effects must be durable before it is applied.
    pub(super) fn await_log_for(&mut self, proposal: &Bytes) -> Result<(), Error> {
        if self.storage.is_writing()? && !self.state.can_apply_early(proposal) {
            self.storage.finish()?;
            self.state.log_write_finished();
        }
        Ok(())
    }
}
