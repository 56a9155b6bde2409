//! Turns a replayed log into the initial state of the node.

mod force_new_cluster;
#[cfg(test)]
mod tests;

use entries::{Config, Error, LogParts, MarkerFile, Markers, Membership, ReplicatedState};

use crate::node::InitialState;
use crate::storage::Storage;

/// Splits the log into the node's initial state, the storage and the markers.
pub(crate) fn restore<S: ReplicatedState>(
    log: LogParts,
    config: &Config,
    state: &S,
) -> Result<(InitialState, Storage, Markers), Error> {
    let LogParts { wal, mut markers, identity, before, entries, hard_state, is_forced_learner, .. } = log;
    let membership = Membership::decode(&state.stored_conf_state())?;
    let mut restored =
        InitialState { before, entries, hard_state, applied: state.last_applied(), membership };
    restored.check()?;
    markers.end_installing()?;
    let mut storage = Storage::new(wal, config.append_bytes());
    if let Some(promotion) = &config.force_new_cluster {
        let unused_witness = is_forced_learner.then_some(force_new_cluster::UNUSED_WITNESS);
        if let Some(changes) = force_new_cluster::remove_other_members(
            identity.member_id,
            promotion,
            unused_witness,
            &mut restored,
        )? {
            storage.write_atomically(changes)?;
        }
        markers.clear(|marker| marker == MarkerFile::Recovering)?;
    }
    Ok((restored, storage, markers))
}
