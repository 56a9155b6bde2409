//! Replaces the whole state with a snapshot of the leader.

use base::mutants::fault;
use engine::{Applied, Store};
use entries::{Position, Snapshot};

use super::StateMachine;
use crate::alarm::ActiveAlarms;
use crate::apply::{InstallError, Received, lease};
use crate::auth::AuthPolicy;
use crate::cluster::{self, Membership, Witness};
use crate::events::snapshot::Installation;

impl StateMachine {
    /// Replaces the state with a snapshot of the leader.
    pub fn install_snapshot(&mut self, snapshot: Snapshot<Received>) -> Result<(), InstallError> {
        let installation = Installation::begin(&self.store, snapshot.at);
        self.replace_state(snapshot)?;
        installation.end(self.store.revision());
        Ok(())
    }

    fn replace_state(&mut self, snapshot: Snapshot<Received>) -> Result<(), InstallError> {
        let Snapshot { at, conf_state, state } = snapshot;
        let Received { mut store, keep } = state;
        check_is_newer(at, &store, &self.store)?;
        store.set_applied(Applied { index: at.index, term: at.term });
        cluster::store_conf_state(&mut store, &conf_state)?;

        // Everything is loaded before anything is replaced, so an error here leaves the old state in place.
        let leases = lease::stored(&store, &self.lessor)?;
        let membership = Membership::load(store.contents())?;
        let witness = Witness::load(store.contents())?;
        let alarms = ActiveAlarms::load(store.contents())?;
        let policy = AuthPolicy::load(store.contents())?;

        // After this step a restart opens the received database. No later step returns an error.
        keep().map_err(InstallError::NotPersisted)?;

        // The member's readers see the received keys only from `install` on. The policy comes before that, so that a
        // reader who sees a key also sees its policy.
        store.publish();
        fault!(Mutant::AuthStaleAfterSnapshot, let policy = AuthPolicy::clone(&self.auth.policy));
        self.auth.replace(policy);
        self.auth.publish();
        self.store.install(store);

        self.lessor.replace(leases);
        self.membership.replace(membership, witness);
        self.alarms.replace(alarms);
        // This must follow `install`, from which on `CompactionHashes::compute` adds no hash of the old store.
        if let Some(hashes) = &self.hashes {
            hashes.forget();
        }
        self.freeing_to = 0;
        self.sizes.set_after_snapshot(&self.store);
        Ok(())
    }
}

/// Rejects a snapshot that would not move this member forward, or whose store is ahead of the snapshot's position.
fn check_is_newer(at: Position, received: &Store, own: &Store) -> Result<(), InstallError> {
    let own_index = own.applied().index;
    let received_index = received.applied().index;
    let moves_forward = at.index > own_index && received.revision() >= own.revision();
    if !moves_forward || received_index > at.index {
        return Err(InstallError::Stale {
            at: at.index,
            own: (own_index, own.revision()),
            received: (received_index, received.revision()),
        });
    }
    Ok(())
}
