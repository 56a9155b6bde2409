//! Decides whether a request gets an entry in the log: its condition must be true, the database and the log must have
//! room for it, and it must fit into the memory (`route.rs`). `space/mod.rs` explains the room and the reserves.

use std::time::Instant;

use entries::SpaceEffect;
use state::kv::Operation;
use state::space::write_cost::{KeyChange, WriteCost, key_range};

use super::{Committer, Route, Routes, Write};
use crate::member::queue::Queued;
use crate::member::request::{Conditions, NewEntry, Request};
use crate::member::ticket::{Outcome, Ticket};
use crate::member::{Error, Expired, Response};

impl Committer {
    /// Returns `None` if the request's entry is to be written, and otherwise the request's outcome. An error is a
    /// failure of the storage.
    pub(super) fn admit(&mut self, request: &mut Queued) -> Result<Option<Outcome>, Error> {
        let Some(entry) = &mut request.entry else {
            // The request only asks for a sync.
            self.group.must_sync = true;
            return Ok(Some(Outcome::Applied(Ok(Response::default()))));
        };
        let expired = entry.expired.take().unwrap_or_else(|| self.key_leases.deadlines.expired());
        if let Some(conditions) = entry.conditions.take()
            && !self.passes(&conditions, &expired)?
        {
            return Ok(Some(Outcome::Skipped));
        }
        if let Some(refusal) = self.check_table_types(entry)? {
            return Ok(Some(Outcome::Rejected(refusal)));
        }
        if self.deletes_nothing(entry)? {
            let revision = self.store().revision();
            return Ok(Some(Outcome::Applied(Ok(Response { revision, ..Response::default() }))));
        }
        if !self.has_live_leases(entry, &expired)? {
            return Ok(Some(Outcome::Rejected(Error::LeaseNotFound)));
        }
        if !expired.is_empty() && !self.prepare_expired_keys(entry, &expired)? {
            return Ok(Some(Outcome::Rejected(self.no_space_in_database())));
        }
        if let Some(refusal) = self.prepare_deadline(entry)? {
            return Ok(Some(Outcome::Rejected(refusal)));
        }
        self.find_place(entry)
    }

    /// Adds an entry of the committer itself to the group, ahead of the request that is being admitted. Returns its
    /// refusal, if any.
    pub(super) fn add_own_entry(
        &mut self,
        request: Request<'_>,
        ticket: Ticket,
    ) -> Result<Option<Error>, Error> {
        let mut entry = request.into_entry(self.key_leases.next_header());
        self.make_room_in_group(&entry)?;
        match self.find_place(&mut entry)? {
            Some(Outcome::Rejected(refusal)) => return Ok(Some(refusal)),
            Some(outcome) => self.group.add_finished(ticket, outcome),
            None => {
                let at = self.log.push(entry.data.clone(), Instant::now());
                self.group.add_entry(at, entry, ticket);
            }
        }
        Ok(None)
    }

    /// The committer's own entries may have filled the group.
    pub(super) fn make_room_in_group(&mut self, entry: &NewEntry) -> Result<(), Error> {
        if self.log.is_group_full(entry.data.len()) { self.commit_partial_group() } else { Ok(()) }
    }

    /// The result is as that of [`Committer::admit`].
    #[inline]
    fn find_place(&mut self, entry: &mut NewEntry) -> Result<Option<Outcome>, Error> {
        let route = self.with_feed_changes(entry.feeds.clone(), |committer| {
            let route = committer.route_entry(entry)?;
            if matches!(route, Route::Refusal(Error::NoSpace { .. })) && committer.may_use_reserve(entry)? {
                return Ok(Route::Log(WriteCost::of_single_keys(1, entry.request_bytes as u64)));
            }
            let names_keys_to_delete = entry.space_effect == SpaceEffect::Frees && !entry.spans.is_empty();
            if names_keys_to_delete && matches!(route, Route::Log(_)) && !committer.find_room_in_log(entry)? {
                return committer.delete_without_log(entry.changes());
            }
            Ok(route)
        })?;
        let cost = match route {
            Route::Log(cost) => cost,
            Route::Exclusive(written) => {
                let response = Response { expired_keys: entry.expired_keys, ..written };
                return Ok(Some(Outcome::Applied(Ok(response))));
            }
            Route::Refusal(error) => return Ok(Some(Outcome::Rejected(error))),
        };
        if let Some(refusal) = self.grant_key_leases(entry)? {
            return Ok(Some(Outcome::Rejected(refusal)));
        }
        entry.append_feeds();
        if !self.find_room_in_log(entry)? {
            return Ok(Some(Outcome::Rejected(self.log_rejection())));
        }
        self.group.cost = self.group.cost + cost;
        Ok(None)
    }

    /// See [`engine::Store::may_put_into_reserve`].
    #[cold]
    fn may_use_reserve(&mut self, entry: &NewEntry) -> Result<bool, Error> {
        if entry.space_effect != SpaceEffect::Needs
            || entry.single_keys() != Some(1)
            || !entry.feeds.is_empty()
        {
            return Ok(false);
        }
        // An earlier request of the group may put a key.
        if self.group.has_unapplied() {
            self.apply_group()?;
        }
        self.with_store(|store| store.may_put_into_reserve(entry.request_bytes as u64))
    }

    /// Whether the entry only deletes keys that do not exist, and so need not be written.
    fn deletes_nothing(&mut self, entry: &NewEntry) -> Result<bool, Error> {
        if entry.space_effect == SpaceEffect::Needs || entry.spans.is_empty() || !entry.feeds.is_empty() {
            return Ok(false);
        }
        let finds_nothing = |contents: engine::Contents<'_>| {
            for change in entry.changes() {
                let KeyChange::Delete { key, range_end } = change else { return Ok(false) };
                if contents.count_at_most(&key_range(key, range_end))? > 0 {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let has_found_nothing = self.read(finds_nothing)?;
        if !has_found_nothing || !self.group.has_unapplied() {
            return Ok(has_found_nothing);
        }
        // An earlier request of the group may put one of the keys.
        self.apply_group()?;
        self.read(finds_nothing)
    }

    fn passes(&mut self, conditions: &Conditions, expired: &Expired) -> Result<bool, Error> {
        // A condition must see all earlier requests, also those of its own group.
        self.group.apply(&mut self.machine)?;
        self.read(|contents| conditions.are_true(contents, expired))
    }

    fn route_entry(&mut self, entry: &NewEntry) -> Result<Route, Error> {
        // Closing may have cut the reserve off the file. The first write after an opening restores it. A run that only
        // reads still stores the lease clock, which changes too few pages to need that.
        if entry.operation != Operation::LeaseCheckpoint || entry.space_effect == SpaceEffect::Needs {
            self.with_store(engine::Store::restore_reserve)?;
        }

        let request_bytes = entry.request_bytes as u64;
        if entry.space_effect == SpaceEffect::Needs {
            let group_bytes = self.group.entry_bytes() + entry.data.len() as u64;
            if let Err(error) = self.machine.check_room(wal::append_cost(group_bytes)) {
                self.with_store(engine::Store::reduce_reserve)?;
                return Ok(Route::Refusal(error));
            }
        }
        let single_keys = entry.single_keys();
        if single_keys == Some(0) {
            return Ok(Route::Log(WriteCost::default()));
        }
        let effect = entry.space_effect;
        self.route(&Write {
            changes: entry.changes(),
            single_keys,
            request_bytes,
            effect,
            routes: Routes::Both,
        })
    }

    /// Returns whether the log has room for the entry.
    pub(super) fn find_room_in_log(&mut self, entry: &NewEntry) -> Result<bool, Error> {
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
        self.log.has_space(bytes, effect).map_err(|error| self.shared.paths.of_wal(error))
    }

    /// Commits the group so far and writes a checkpoint, so that the log can reuse its older segments.
    pub(super) fn checkpoint_and_recycle_log(&mut self) -> Result<(), Error> {
        self.commit_partial_group()?;
        self.checkpoint_now()?;
        let checkpointed = self.machine.checkpointed_index();
        if checkpointed > self.opened_at {
            self.with_log(|log| log.recycle_before(checkpointed + 1))?;
        }
        Ok(())
    }
}
