//! Decides whether a request gets an entry in the log: its condition must be true, and the database and the log must
//! have room for it. `space/mod.rs` explains the room and the reserves.

use bytes::Bytes;
use entries::SpaceEffect;

use super::Committer;
use crate::local::queue::{NewEntry, Queued};
use crate::local::ticket::Outcome;
use crate::local::{Check, Error, Response};
use crate::space::{Decision, ScatteredDeletions};

impl Committer {
    /// Returns `None` if the request's entry is to be written, and otherwise the request's outcome. An error is a
    /// failure of the storage.
    pub(super) fn admit(&mut self, request: &mut Queued) -> Result<Option<Outcome>, Error> {
        let Some(entry) = &mut request.entry else {
            // The request only asks for a sync.
            self.group.must_sync = true;
            return Ok(Some(Outcome::Applied(Ok(Response::default()))));
        };
        if let Some(check) = entry.check.take()
            && !self.passes(check)?
        {
            return Ok(Some(Outcome::Skipped));
        }
        if let Some(rejection) = self.find_room_in_database(entry)? {
            return Ok(Some(Outcome::Rejected(rejection)));
        }
        if !self.find_room_in_log(entry)? {
            return Ok(Some(Outcome::Rejected(self.log.rejection(&self.shared.paths.log))));
        }
        Ok(None)
    }

    fn passes(&mut self, check: Check) -> Result<bool, Error> {
        // A condition must see all earlier requests, also those of its own group.
        self.group.apply(&mut self.machine)?;
        let contents = self.machine.state().store().contents();
        check(contents).map_err(|error| self.shared.paths.of_engine(error))
    }

    /// Returns the entry's rejection if there is no room.
    fn find_room_in_database(&mut self, entry: &NewEntry) -> Result<Option<Error>, Error> {
        // Closing may have cut the reserve off the file. The first write after an opening restores it.
        self.with_reserve(engine::Store::restore_reserve)?;

        let group_bytes = self.group.entry_bytes() + entry.data.len() as u64;
        match entry.space_effect {
            SpaceEffect::Needs => Ok(self.machine.check_room(wal::append_cost(group_bytes)).err()),
            SpaceEffect::Frees if !entry.writes_only_keys => Ok(None),
            SpaceEffect::Frees
                if ScatteredDeletions::always_fit(self.machine.state().store(), group_bytes) =>
            {
                Ok(None)
            }
            SpaceEffect::Frees => self.make_room_to_delete(&entry.data),
        }
    }

    /// Writes checkpoints until the database has room for this entry, or returns its rejection.
    fn make_room_to_delete(&mut self, entry: &Bytes) -> Result<Option<Error>, Error> {
        // The room is known only when all earlier entries are applied.
        if self.group.has_unapplied() {
            self.commit_partial_group()?;
        }

        let mut deletions = ScatteredDeletions::of(entry.clone());
        loop {
            match self.with_reserve(|store| deletions.decide(store))? {
                Decision::Accept => return Ok(None),
                Decision::Checkpoint => self.checkpoint_and_recycle_log()?,
                Decision::Reject(advice) => return Ok(Some(Error::Rejected(advice))),
                Decision::NoSpace => {
                    return Ok(Some(Error::NoSpace { path: self.shared.paths.database.clone() }));
                }
            }
        }
    }

    /// Returns whether the log has room for the entry.
    fn find_room_in_log(&mut self, entry: &NewEntry) -> Result<bool, Error> {
        // The next opening would reject a corrupt log, so no new entry is safe in it.
        if self.is_log_corrupt {
            return Ok(false);
        }
        if self.log_has_space(entry.data.len(), entry.space_effect)? {
            return Ok(true);
        }
        if entry.space_effect == SpaceEffect::Needs {
            return Ok(false);
        }

        // A request that frees space must proceed on a full disk, so it waits for a checkpoint.
        self.checkpoint_and_recycle_log()?;
        self.log_has_space(entry.data.len(), entry.space_effect)
    }

    pub(super) fn log_has_space(&mut self, bytes: usize, effect: SpaceEffect) -> Result<bool, Error> {
        self.with_log(|log| log.has_space(bytes, effect))
    }

    /// Commits the group so far and writes a checkpoint, so that the log can reuse its older segments.
    fn checkpoint_and_recycle_log(&mut self) -> Result<(), Error> {
        self.commit_partial_group()?;
        self.checkpoint_now()?;
        let checkpointed = self.machine.checkpointed_index();
        if checkpointed > self.opened_at {
            self.with_log(|log| log.recycle_before(checkpointed + 1))?;
        }
        Ok(())
    }

    /// Calls the store for its reserve, and converts its error.
    fn with_reserve<T>(
        &mut self,
        call: impl FnOnce(&mut engine::Store) -> Result<T, engine::Error>,
    ) -> Result<T, Error> {
        let store = self.machine.state_mut().store_for_reserve();
        call(store).map_err(|error| self.shared.paths.of_engine(error))
    }
}
