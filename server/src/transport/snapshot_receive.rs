//! Receives a leader's snapshot into a new store. All validation happens here, where a failure only loses the snapshot.

use std::io::{self, Read};
use std::sync::atomic::Ordering;

use api::graven::MemberRecord;
use base::mutants::fault;
use engine::{Applied, KeyRange, Reader, View};
use etcd_store::etcd;
use peers::SnapshotHeader;
use replication::{PeerInbox, Snapshot};
use state::apply::Received;
use state::cluster;
use state::snapshot::{Error, Membership, restore_stream};

use super::snapshot_staging::StagingDir;

/// Reads the first bytes of a database, which state its length. Fewer if it is shorter.
pub(super) fn read_start(database: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    database.take(64).read_to_end(&mut start).map(|_| start)
}

/// The length of a database according to its start, for reports of progress. It is not verified.
pub(super) fn declared_bytes(start: &[u8]) -> u64 {
    // The page size and the number of pages, in bbolt's first meta page.
    let page_bytes = start.get(24..).and_then(<[u8]>::first_chunk).map_or(0, |it| u32::from_le_bytes(*it));
    let pages = start.get(56..).and_then(<[u8]>::first_chunk).map_or(0, |it| u64::from_le_bytes(*it));
    pages.saturating_mul(page_bytes.into())
}

pub(crate) fn receive(
    staging: &StagingDir,
    head: &SnapshotHeader,
    database: &mut dyn Read,
) -> Result<Snapshot<Received>, Error> {
    let mut state = staging.empty_state()?;
    // A sender times out if the receiver pauses, as a slow disk makes it do for a checkpoint. So after an
    // interrupted transfer, the next one is written to a temporary file first.
    let history = if staging.was_interrupted.load(Ordering::Relaxed) { 0..0 } else { head.history.clone() };
    let stored = restore_stream(database, history.clone(), staging.unlinked_file()?, &mut state.store);
    let stream_broke = matches!(stored, Err(Error::File(state::bolt::Error::Read { .. })));
    staging.was_interrupted.store(stream_broke && !history.is_empty(), Ordering::Relaxed);
    complete(state, stored?, head)
}

/// Adds the membership and the applied index to a received store, and makes it durable.
fn complete(
    mut state: Received,
    stored: Membership,
    head: &SnapshotHeader,
) -> Result<Snapshot<Received>, Error> {
    let (membership, at, conf_state) = (resolve_members(stored, head)?, head.at, head.membership.encode());
    membership.put_into(&mut state.store)?;
    cluster::store_conf_state(&mut state.store, &conf_state)?;
    state.store.set_applied(Applied { index: at.index, term: at.term });
    state.store.checkpoint_now()?;
    Ok(Snapshot { at, conf_state, state })
}

/// Takes the voters and learners from raft. etcd 3.5 keeps their names and URLs correct only in its v2 store.
fn resolve_members(mut stored: Membership, head: &SnapshotHeader) -> Result<Membership, Error> {
    // An etcd leader that is still replaying its log sends this. Entries would be applied twice, so wait for its next
    // snapshot.
    if stored.index > head.at.index {
        return Err(Error::Foreign(format!(
            "it was sent for index {}, and has applied {}",
            head.at.index, stored.index
        )));
    }
    let (described, removed) = etcd::decode_v2_store(&head.data).unwrap_or_default();
    let known: Vec<_> = described.iter().map(etcd::record_of).chain(stored.members.drain(..)).collect();
    stored.removed.extend(removed);
    for id in head.membership.members() {
        let member = known.iter().find(|member| member.id == id && !stored.removed.contains(&id));
        let member = member.ok_or_else(|| Error::Foreign(format!("it does not describe member {id:x}")))?;
        stored
            .members
            .push(MemberRecord { is_learner: head.membership.learners.contains(&id), ..member.clone() });
    }
    Ok(stored)
}

/// Values are compared for this many of the member's newest revisions. Two histories differ at their end, and the older
/// values would cost a read of the whole database.
const COMPARED_REVISIONS: i64 = 1000;

/// Compares a received snapshot with the state that it would replace.
///
/// A member that needs a snapshot shares no entry with its leader's log, so raft cannot compare their histories
/// (`replication/src/raft_core/divergence.rs`). But each key names the revisions of its creation and its last change,
/// even after a compaction. If one of these is a revision that the member has, the member must have the same.
///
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
