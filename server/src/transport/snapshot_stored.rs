//! Snapshots in the database's own form, between members that store values alike.
//!
//! Neither side decompresses or compresses a value, so the time of a transfer follows the stored bytes.

use std::io::{self, Read, Seek as _};
use std::sync::atomic::Ordering;

use aws_lc_rs::digest::{Context, SHA256};
use engine::{Applied, StoredForm, View};
use peers::SnapshotHeader;
use replication::Snapshot;
use state::apply::Received;
use state::cluster::{self, Membership, Witness};
use state::compression::Compression;
use state::snapshot::{Error, restore_stored};

use super::snapshot_staging::StagingDir;

/// Members exchange the stored form if this name is equal. It covers the prefixes, because the receiver keeps the
/// values as they arrive. A member without compression has none: its directory must not get compressed values.
pub(crate) fn stored_form_name(compression: &Compression) -> Option<String> {
    let mut prefixes = compression.uncompressed_prefixes().to_vec();
    prefixes.sort();
    prefixes.dedup();
    let mut hash = Context::new(&SHA256);
    for prefix in prefixes {
        hash.update(&(prefix.len() as u64).to_le_bytes());
        hash.update(&prefix);
    }
    let hash = u64::from_le_bytes(*hash.finish().as_ref().first_chunk().expect("a hash has 32 bytes"));
    compression.is_enabled().then(|| format!("{}-{hash:016x}", StoredForm::VERSION))
}

/// Returns the part of the snapshot head that depends on the state, and the database.
pub(crate) fn prepare_stored(snapshot: Snapshot<View>) -> Result<(SnapshotHeader, StoredForm), Error> {
    let membership = replication::Membership::decode(&snapshot.conf_state)?;
    let head = SnapshotHeader { at: snapshot.at, membership, ..SnapshotHeader::default() };
    Ok((head, StoredForm::of(snapshot.state)?))
}

pub(crate) fn receive_stored(
    staging: &StagingDir,
    head: &SnapshotHeader,
    database: &mut dyn Read,
) -> Result<Snapshot<Received>, Error> {
    let mut state = staging.empty_state()?;
    // As for etcd's format: a slow disk may have made the sender time out.
    if staging.was_interrupted.swap(false, Ordering::Relaxed) {
        let mut spool = staging.unlinked_file()?;
        io::copy(database, &mut spool)?;
        spool.rewind()?;
        restore_stored(spool, &mut state.store)?;
    } else {
        let stored = restore_stored(database, &mut state.store);
        staging.was_interrupted.store(matches!(stored, Err(Error::Write(_))), Ordering::Relaxed);
        stored?;
    }
    let (at, applied) = (Applied { index: head.at.index, term: head.at.term }, state.store.applied());
    if applied > at {
        return Err(Error::Target(format!("it was sent for {at:?}, and has {applied:?}")));
    }
    let mut described = Membership::load(state.store.contents())?.members;
    described.extend(Witness::load(state.store.contents())?.map(|witness| witness.record()));
    if let Some(id) = head.membership.members().into_iter().find(|id| described.iter().all(|it| it.id != *id))
    {
        return Err(Error::Target(format!("it does not describe member {id:x}")));
    }
    let conf_state = head.membership.encode();
    cluster::store_conf_state(&mut state.store, &conf_state)?;
    state.store.set_applied(at);
    state.store.checkpoint_now()?;
    Ok(Snapshot { at: head.at, conf_state, state })
}
