//! Turns a replayed log into the initial state of the node. `graven-entries` opens, creates and replays the log.

mod force;

#[cfg(test)]
mod tests;

use entries::{Config, Error, Log, MarkerFile, Markers, Membership, ReplicatedState};

use self::force::remove_other_members;
use crate::known_commit::KnownCommit;
use crate::node::InitialState;
use crate::node::ready::Persist;
use crate::storage::Storage;

/// Splits the log into the node's initial state, the storage, the markers and the record of the commit index.
pub(crate) fn restore<S: ReplicatedState>(
    log: Log,
    config: &Config,
    state: &S,
) -> Result<(InitialState, Storage, Markers, KnownCommit), Error> {
    let Log { wal, mut markers, identity, before, entries, hard_state, .. } = log;
    let membership = Membership::decode(&state.stored_conf_state())?;
    let applied = state.last_applied();
    let mut restored = InitialState { before, entries, hard_state, applied, membership };
    restored.check()?;
    // The check has shown that the log continues the state, so no installation is in progress.
    markers.end_installing()?;

    let mut known_commit = KnownCommit::new(wal.commit_file(&config.wal_dir));
    let mut storage = Storage::new(wal, config.append_bytes());
    if known_commit.restore(&mut restored) {
        // The log's next write makes it durable.
        storage
            .push(0, Persist { entries: Vec::new(), hard_state: Some(restored.hard_state), can_wait: true });
    }
    if let Some(promotion) = &config.force_new_cluster {
        let changes = remove_other_members(
            identity.member_id,
            promotion,
            config.revision_after_forcing,
            &mut restored,
        )?;
        if let Some(changes) = changes {
            storage.write_atomically(changes)?;
        }
        // No other member is left that could end a recovery.
        markers.clear(|marker| marker == MarkerFile::Recovering)?;
    }
    Ok((restored, storage, markers, known_commit))
}
