//! Receives a leader's snapshot into a new store. All validation happens here, where a failure only loses the snapshot.

use std::io::{self, Read};
use std::sync::atomic::Ordering;

use api::graven::MemberRecord;
use engine::Applied;
use etcd_store::etcd;
use peers::SnapshotHeader;
use replication::Snapshot;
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
