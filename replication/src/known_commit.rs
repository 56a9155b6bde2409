//! Lets a killed member remember which entries it has shown to clients, and so that they are committed.
//!
//! The log gets the commit index only with its next write. So before the apply stage begins a batch, it puts the
//! position that the batch publishes into a [`wal::CommitFile`], which needs no sync. The next start raises the log's
//! commit index to that position. A power cut may lose the file; `raft_core/apply.rs` has the changes for which
//! that is not acceptable.
//!
//! The log may end before the position, because a voter need not wait for its own write of a committed entry. Such a
//! voter serves no data after a restart until it has caught up with a leader. A learner may, so it publishes only entries
//! that its log has (`raft_core/persist.rs`).

use base::mutants::fault;
use entries::Position;

use crate::node::InitialState;

pub(crate) struct KnownCommit {
    file: Option<wal::CommitFile>,
    /// The file has this index, or a later one.
    recorded: u64,
    is_failing: bool,
}

impl KnownCommit {
    pub(crate) fn new(file: Option<wal::CommitFile>) -> KnownCommit {
        KnownCommit { file, recorded: 0, is_failing: false }
    }

    /// Raises the log's commit index to what an earlier process has recorded. Returns whether that is a change.
    pub(crate) fn restore(&mut self, log: &mut InitialState) -> bool {
        let Some(recorded) = self.read() else { return false };
        let Some(commit) = last_committed(log, recorded) else {
            // It may be left from a log that was deleted, and must not apply to entries that this one gets later.
            if let Some(file) = &mut self.file {
                let _ = file.remove();
            }
            return false;
        };
        log.hard_state.commit = commit;
        self.recorded = commit;
        true
    }

    fn read(&self) -> Option<wal::Position> {
        self.file.as_ref()?.read().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the file `committed` in the log's directory; ignoring it");
            None
        })
    }

    /// A failure does not stop the member, which must go on with a full disk. The next call tries again.
    pub(crate) fn record(&mut self, committed: Position) {
        fault!(ReplicaFault::ForgetsCommit, return);
        let Position { index, term } = committed;
        let Some(file) = &mut self.file else { return };
        if index <= self.recorded {
            return;
        }
        match file.write(wal::Position { index, term }) {
            Ok(()) => {
                self.recorded = index;
                self.is_failing = false;
            }
            Err(_) if self.is_failing => {}
            Err(error) => {
                self.is_failing = true;
                tracing::warn!(
                    %error,
                    "cannot write the file `committed` in the log's directory; if this member is killed, it may not \
                     know that its last writes are committed until it reaches a leader"
                );
            }
        }
    }

    /// For a member that stops, and whose log has the commit index.
    pub(crate) fn remove(&mut self) {
        if let Some(mut file) = self.file.take() {
            // A file that remains is still true.
            let _ = file.remove();
        }
    }
}

/// The last index that is committed because `committed` is, unless the log's commit index includes it.
///
/// One leader has appended all entries of a term, so those of its term before `committed` are committed too. An entry of
/// another term proves nothing: this member may have been killed before it could replace that entry.
fn last_committed(log: &InitialState, committed: wal::Position) -> Option<u64> {
    let uncommitted = log.entries.iter().rev().take_while(|entry| entry.index > log.hard_state.commit);
    let mut candidates = uncommitted.filter(|entry| entry.index <= committed.index);
    candidates.find(|entry| entry.term == committed.term).map(|entry| entry.index)
}

#[cfg(test)]
mod tests {
    use entries::{Entry, EntryKind, HardState};

    use super::*;

    #[test]
    fn a_new_log_does_not_inherit_the_commit_index_of_a_deleted_one() {
        let dir = tempfile::tempdir().unwrap();
        let io = std::sync::Arc::new(wal::OsIo::new());
        let options = wal::Options { segment_bytes: wal::SMALL_SEGMENT_BYTES, ..wal::Options::default() };
        let (metadata, start) = (wal::Metadata::default(), wal::Position::default());
        let wal = wal::Wal::create(dir.path(), io, metadata, start, options).unwrap();
        let open = || KnownCommit::new(wal.commit_file(dir.path()));
        open().record(Position { index: 9, term: 2 });

        let mut log = InitialState::default();
        assert!(!open().restore(&mut log));
        log.entries.push(Entry { index: 1, term: 2, kind: EntryKind::Proposal, data: "x".into() });
        assert!(!open().restore(&mut log));
        assert_eq!(log.hard_state.commit, 0);
    }

    #[test]
    fn only_entries_of_the_recorded_term_raise_the_commit_index() {
        let entry = |(index, term)| Entry { index, term, kind: EntryKind::Proposal, data: "x".into() };
        let log = InitialState {
            entries: [(1, 2), (2, 2), (3, 2), (4, 4), (5, 4)].map(entry).to_vec(),
            hard_state: HardState { term: 5, vote: 0, commit: 2 },
            ..InitialState::default()
        };
        for (index, term, expected) in [
            (4, 4, Some(4)),
            (5, 4, Some(5)),
            // The log has this commit index already.
            (2, 2, None),
            // The log ends before the position.
            (9, 4, Some(5)),
            // Other entries have taken the place of those of term 4.
            (5, 2, Some(3)),
            (5, 3, None),
            (5, 5, None),
            (u64::MAX, u64::MAX, None),
        ] {
            assert_eq!(
                last_committed(&log, wal::Position { index, term }),
                expected,
                "{index} in term {term}"
            );
        }
    }
}
