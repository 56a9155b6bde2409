//! Compares a received snapshot with the state that it would replace.
//!
//! A member that needs a snapshot shares no entry with its leader's log, so raft cannot compare their histories
//! (`replication/src/raft_core/divergence.rs`). But each key names the revisions of its creation and its last change,
//! even after a compaction. If one of these is a revision that the member has, the member must have the same.

use base::mutants::fault;
use engine::{KeyRange, Reader, View};
use replication::{PeerInbox, Snapshot};
use state::apply::Received;

/// Values are compared for this many of the member's newest revisions. Two histories differ at their end, and the older
/// values would cost a read of the whole database.
const COMPARED_REVISIONS: i64 = 1000;

/// Passes a snapshot to raft. If it is from another history than `own`, drops it and reports that instead.
pub(crate) fn deliver(
    raft: &PeerInbox<Received>,
    (leader, term): (u64, u64),
    snapshot: Snapshot<Received>,
    own: &Reader,
) {
    let (own, received) = (own.view(), snapshot.state.store.reader().view());
    let index = own.applied().index;
    // A member that cannot read its own state needs the snapshot all the more.
    let differs = snapshot.at.index > index && contradicts(&received, &own).unwrap_or(false);
    fault!(OperatorFault::IgnoresOtherKeys, let differs = false);
    drop((own, received));
    match differs {
        true => raft.snapshot_diverged(leader, term, snapshot, index),
        false => raft.snapshot_received(leader, term, snapshot),
    }
}

/// Whether `later` cannot have come from `own` by further writes and compactions.
pub(super) fn contradicts(later: &View, own: &View) -> Result<bool, engine::Error> {
    let (revision, all) = (own.revision(), KeyRange::all());
    if revision <= 1 {
        return Ok(false);
    }
    if later.revision() < revision {
        return Ok(true);
    }
    let at = revision.max(later.compact_revision());
    if at == revision && later.count(&all, at)? != own.count(&all, at)? {
        return Ok(true);
    }
    let mut keys = later.range(&all, at);
    while let Some(theirs) = keys.try_next()? {
        if theirs.head.create > revision {
            continue;
        }
        let Some(ours) = own.get(theirs.key, revision)? else { return Ok(true) };
        let changed_at = theirs.head.modified;
        let is_same = ours.head.create == theirs.head.create
            && (changed_at > revision
                || ours.head.modified == changed_at
                    && (changed_at <= revision - COMPARED_REVISIONS
                        || ours.read_key_value(&mut Vec::new())?.value
                            == theirs.read_key_value(&mut Vec::new())?.value));
        if !is_same {
            return Ok(true);
        }
    }
    Ok(false)
}
