//! Turns a replayed log into the initial state of the node. `graven-entries` opens, creates and replays the log.

mod force_new_cluster;
#[cfg(test)]
mod tests;

use entries::{Config, Error, LogContents, MarkerFile, Markers, Membership, ReplicatedState};

use self::force_new_cluster::{UNUSED_WITNESS, remove_other_members};
use crate::node::InitialState;
use crate::storage::Storage;

/// Splits the log into the node's initial state, the storage and the markers.
pub(crate) fn restore<S: ReplicatedState>(
    log: LogContents,
    config: &Config,
    state: &S,
) -> Result<(InitialState, Storage, Markers), Error> {
    let LogContents { wal, mut markers, identity, before, entries, hard_state, is_forced_learner, .. } = log;
    let membership = Membership::decode(&state.stored_conf_state())?;
    let applied = state.last_applied();
    let mut restored = InitialState { before, entries, hard_state, applied, membership };
    restored.check()?;
    // The check has shown that the log continues the state, so no installation is in progress.
    markers.end_installing()?;

    let mut storage = Storage::new(wal, config.append_bytes());
    if let Some(promotion) = &config.force_new_cluster {
        let unused_witness = is_forced_learner.then_some(UNUSED_WITNESS);
        let changes = remove_other_members(identity.member_id, promotion, unused_witness, &mut restored)?;
        if let Some(changes) = changes {
            storage.write_atomically(changes)?;
        }
        // No other member is left that could end a recovery.
        markers.clear(|marker| marker == MarkerFile::Recovering)?;
    }
    Ok((restored, storage, markers))
}
