//! Chooses how a write of keys reaches the database: see [`Committer::route`].
//!
//! The log is the fast route, but its entry is applied in memory as a whole, and cannot be taken back. So it takes only a
//! write whose cost (`space/write_cost.rs`) fits into the memory and into the room of the database. An exclusive write
//! (`without_log.rs`) has bounded memory, and fails without an effect. But it waits for two checkpoints, needs a new
//! segment of the log, and may not use the reserve.
//!
//! | the write's memory | route | if the disk is too full for that |
//! |---|---|---|
//! | up to a quarter of the library's `memory_bytes` | the log | a refusal |
//! | up to a half, or all of it for a deletion | exclusive | the log, after a checkpoint, or else a refusal |
//! | more | exclusive | a refusal |
//!
//! A deletion that the database has room for, but not the log, is exclusive too, and may use the reserve.
//!
//! A server logs every write, measures its changes and spills them (`apply/spills.rs`). The library must decide before
//! it logs, so it estimates. An entry of a few bytes may delete millions of keys. If the writer crashes after the append,
//! or its checkpoint finds the disk full, that entry stays in the log. A read-only store cannot spill, so it would have
//! to hold all those changes, or show nothing from that entry on until a writer has stored them.

use std::time::Duration;

use base::mutants::fault;
use base::thresholds::crossed;
use engine::{Contents, Room, Store};
use entries::SpaceEffect;
use state::apply::StateMachine;
use state::space::write_cost::{KeyChange, WriteCost};
use state::space::{Decision, WaitingDeletion};

use super::Committer;
use crate::member::{Error, Response};
use crate::thresholds::{
    EXCLUSIVE_MEMORY_DIVISOR, MAX_UNCHECKED_PUT_BYTES, MIN_LOGGED_BYTES, UNCHECKED_MEMORY_DIVISOR,
};

/// The limit for memory is this multiple of what one write may usually take in the log.
const SHARES_OF_LIMIT: u64 = 4;

/// A view of a get, or of the store's own thread, ends soon. So a deletion waits this long for the pages of views.
const PAUSE_FOR_VIEWS: Duration = Duration::from_millis(10);
const PAUSES_FOR_VIEWS: u32 = 10;

/// The changes of a write, which can be read several times.
pub(in crate::member) trait Changes<'a>: Iterator<Item = KeyChange<'a>> + Clone {}

impl<'a, C: Iterator<Item = KeyChange<'a>> + Clone> Changes<'a> for C {}

/// A write whose conditions are true.
pub(in crate::member) struct Write<C> {
    pub(in crate::member) changes: C,
    /// The number of changes, if it is known that each has one key.
    pub(in crate::member) single_keys: Option<u64>,
    pub(in crate::member) request_bytes: u64,
    pub(in crate::member) effect: SpaceEffect,
    pub(in crate::member) routes: Routes,
}

/// The longest of a write's puts with key and value, and the longest of their keys.
#[derive(Clone, Copy, Default)]
struct LongestPut {
    bytes: u64,
    key_bytes: u64,
}

/// The routes that a write can take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::member) enum Routes {
    Both,
    /// The write has no entry.
    OnlyExclusive,
}

/// The route that a write has taken.
pub(in crate::member) enum Route {
    /// The database has room for it, and the caller must add its entry to the group.
    Log(WriteCost),
    /// It is durable and visible.
    Exclusive(Response),
    /// Nothing has changed.
    Refusal(Error),
}

impl Committer {
    /// Every write of keys comes here, except for a transaction that is too large to be read twice. An error is a
    /// failure of the storage.
    #[inline]
    pub(in crate::member) fn route<'a>(&mut self, write: &Write<impl Changes<'a>>) -> Result<Route, Error> {
        // 1. Estimate the cost. Most writes are clearly small, and need no reading.
        let max_bytes = (self.max_exclusive_bytes() as u64).max(MIN_LOGGED_BYTES.get());
        let bound = WriteCost::memory_bound(max_bytes);
        let mut cost = self.cost_at_most(write)?;
        let mut is_large = write.routes == Routes::OnlyExclusive;
        if write.routes == Routes::Both && cost.exceeds(bound) {
            crossed!(EXCLUSIVE_MEMORY_DIVISOR);
            let counted = self.count_cost(write, bound)?;
            is_large = counted.exceeds(bound);
            if !is_large {
                cost = counted;
            }
        }
        fault!(CommitFault::LogsLargeLease, is_large &= !write.ends_lease());

        // 2. A small write goes through the log, if the database has room.
        if !is_large {
            if cost.memory_bytes > max_bytes / UNCHECKED_MEMORY_DIVISOR.get() {
                crossed!(UNCHECKED_MEMORY_DIVISOR);
                self.free_memory_above(SHARES_OF_LIMIT * max_bytes)?;
            }
            if self.clearly_has_room(write, cost) {
                return Ok(Route::Log(cost));
            }
            return self.find_room(write, u64::MAX);
        }

        // 3. A large write is exclusive.
        let error = match self.write_if_room(write, cost) {
            Ok(written) => {
                crossed!(MIN_LOGGED_BYTES, let written = Response { revision: written.revision - 1, ..written });
                return Ok(Route::Exclusive(written));
            }
            Err(error) if error.is_storage_failure() => return Err(error),
            Err(error) => error,
        };
        self.abort_exclusive()?;
        if write.routes == Routes::OnlyExclusive || !matches!(error, Error::NoSpace { .. }) {
            return Ok(Route::Refusal(error));
        }

        // 4. The disk is too full for that. A checkpoint has just freed the memory, so the log may take as much as the
        //    limit at which such writes wait.
        let shares = if write.effect == SpaceEffect::Needs { SHARES_OF_LIMIT / 2 } else { SHARES_OF_LIMIT };
        self.find_room(write, shares * max_bytes)
    }

    #[inline]
    fn cost_at_most<'a>(&self, write: &Write<impl Changes<'a>>) -> Result<WriteCost, Error> {
        if let Some(keys) = write.single_keys {
            return Ok(WriteCost::of_single_keys(keys, write.request_bytes));
        }
        if write.effect == SpaceEffect::Needs {
            fault!(CommitFault::IgnoresRangesBesidePuts, return Ok(WriteCost::default()));
        }
        self.read(|contents| WriteCost::at_most(contents, write.changes.clone()))
    }

    #[cold]
    fn count_cost<'a>(
        &mut self,
        write: &Write<impl Changes<'a>>,
        bound: WriteCost,
    ) -> Result<WriteCost, Error> {
        // The earlier requests of the group may change the keys of a range or a lease.
        if write.single_keys.is_none() && self.group.has_unapplied() {
            self.commit_partial_group()?;
        }
        self.read(|contents| WriteCost::count(contents, write.changes.clone(), bound))
    }

    /// Callers wait for memory before they queue their requests. So the writes of many threads can all pass that wait,
    /// and exceed the limit together.
    fn free_memory_above(&mut self, limit_bytes: u64) -> Result<(), Error> {
        if self.changed_bytes() + self.group.cost.memory_bytes < limit_bytes {
            return Ok(());
        }
        // The group's cost is a high estimate.
        self.commit_partial_group()?;
        if self.changed_bytes() >= limit_bytes && !self.machine.state.maintainer().is_out_of_space() {
            self.checkpoint_and_recycle_log()?;
        }
        Ok(())
    }

    pub(super) fn changed_bytes(&self) -> u64 {
        self.store().checkpoint_backlog().dirty_bytes as u64
    }

    /// Whether the file or its disk holds the group so far and this write. It makes at most one system call in a round.
    #[inline]
    fn clearly_has_room<'a>(&mut self, write: &Write<impl Changes<'a>>, cost: WriteCost) -> bool {
        let store = self.machine.state.store();
        let mut bytes = self.group.cost.disk_bytes + cost.disk_bytes;
        let fits_into_file = match write.effect {
            SpaceEffect::Needs => {
                fault!(CommitFault::AddsWithoutRoom, return true);
                let is_short = Store::deletion_span_bytes(write.request_bytes) == 0;
                let longest = if is_short { LongestPut::default() } else { write.longest_put() };
                // The reserve must grow before it has to hold the deletion of such a key.
                if Store::deletion_span_bytes(longest.key_bytes) > 0 {
                    return false;
                }
                if longest.bytes > MAX_UNCHECKED_PUT_BYTES.get() {
                    crossed!(MAX_UNCHECKED_PUT_BYTES);
                    false
                } else {
                    store.has_room_to_add(bytes)
                }
            }
            SpaceEffect::Frees => {
                bytes = WaitingDeletion::needed_room(bytes);
                store.has_room_to_delete(bytes)
            }
        };
        let has_room = (fits_into_file && !store.reserves_for_long_keys())
            || bytes <= *self.group.ample_bytes.get_or_insert_with(|| store.ample_bytes());
        if has_room {
            self.pauses_for_views = 0;
        }
        has_room
    }

    /// For a disk that is nearly full. The write's entry may take `max_memory_bytes`.
    #[cold]
    fn find_room<'a>(
        &mut self,
        write: &Write<impl Changes<'a>>,
        max_memory_bytes: u64,
    ) -> Result<Route, Error> {
        // No checkpoint can free more than the whole file.
        let store = self.store();
        let disk_bytes = store.sizes().file_bytes.saturating_add(store.available_bytes().unwrap_or(u64::MAX));
        let bound = WriteCost { memory_bytes: max_memory_bytes, disk_bytes };
        let cost = self.count_cost(write, bound)?;

        let refusal = match write.effect {
            SpaceEffect::Needs if cost.exceeds(bound) => Some(self.no_space_in_database()),
            SpaceEffect::Needs => self.make_room_to_add(cost, write.longest_put())?,
            SpaceEffect::Frees => {
                let changes = write.changes.clone();
                let deletion = self.with_store(|store| WaitingDeletion::new(store, changes, cost, bound))?;
                self.make_room_to_delete(deletion)?
            }
        };
        Ok(refusal.map_or(Route::Log(cost), Route::Refusal))
    }

    /// Grows the file before the write is accepted, so that no other file can take the space. Otherwise returns the
    /// refusal.
    fn make_room_to_add(&mut self, cost: WriteCost, longest: LongestPut) -> Result<Option<Error>, Error> {
        let make_room = |committer: &mut Committer| {
            let bytes = committer.group.cost.disk_bytes + cost.disk_bytes;
            committer.with_store(|store| store.make_room_to_add(bytes, longest.bytes, longest.key_bytes))
        };
        let mut room = make_room(self)?;
        if room == Room::Unknown {
            self.finish_background_write()?;
            room = make_room(self)?;
        }
        if room == Room::Found {
            return Ok(None);
        }
        // A checkpoint frees the pages that earlier writes have replaced. One that has failed is repeated with backoff.
        if !self.machine.state.maintainer().is_out_of_space() {
            self.checkpoint_and_recycle_log()?;
            self.with_store(Store::reduce_reserve)?;
            if make_room(self)? == Room::Found {
                return Ok(None);
            }
        }
        // The file may have its reserve, and still lack the room for this write.
        self.machine.state.store_mut().reclaim_base();
        Ok(Some(self.no_space_in_database()))
    }

    /// Writes checkpoints until the database has room for the deletion, or returns its refusal.
    fn make_room_to_delete(&mut self, mut deletion: WaitingDeletion) -> Result<Option<Error>, Error> {
        // The room is known only when all earlier entries are applied.
        if self.group.has_unapplied() {
            self.commit_partial_group()?;
        }
        loop {
            match self.with_store(|store| deletion.decide(store))? {
                Decision::Accept => {
                    self.pauses_for_views = 0;
                    return Ok(None);
                }
                Decision::FinishWrite => self.finish_background_write()?,
                Decision::Checkpoint => {
                    self.commit_partial_group()?;
                    self.machine.with_state(StateMachine::finish_sweeps)?;
                    self.checkpoint_and_recycle_log()?;
                }
                Decision::Reject(advice) => return Ok(Some(Error::Rejected { reason: advice })),
                Decision::NoSpace
                    if self.pauses_for_views < PAUSES_FOR_VIEWS
                        && self.shared.sleep(PAUSE_FOR_VIEWS).is_ok() =>
                {
                    self.pauses_for_views += 1;
                }
                Decision::NoSpace => return Ok(Some(self.no_space_in_database())),
            }
        }
    }

    /// Its end publishes the store, so the group so far is committed first. The write makes no more pauses.
    fn finish_background_write(&mut self) -> Result<(), Error> {
        self.commit_partial_group()?;
        self.machine.with_state(StateMachine::finish_background_write)
    }

    /// For a deletion that the database has room for, and whose entry is longer than any segment that the log can get.
    #[cold]
    pub(super) fn delete_without_log<'a>(&mut self, changes: impl Changes<'a>) -> Result<Route, Error> {
        self.commit_partial_group()?;
        let written = self.begin_exclusive().and_then(|()| {
            self.machine.state.store_mut().suspend_reserve();
            self.commit_changes(changes)
        });
        let route = match written {
            Ok(written) => Route::Exclusive(written),
            Err(error) if error.is_storage_failure() => return Err(error),
            Err(error) => Route::Refusal(error),
        };
        self.abort_exclusive()?;
        self.with_store(Store::resume_reserve)?;
        Ok(route)
    }

    /// An exclusive write that cannot fit is not tried, because it would first fill the disk. After an error it may be
    /// open.
    #[cold]
    fn write_if_room<'a>(
        &mut self,
        write: &Write<impl Changes<'a>>,
        at_most: WriteCost,
    ) -> Result<Response, Error> {
        self.commit_partial_group()?;
        self.begin_exclusive()?;

        let store = self.store();
        let available_bytes = store.available_bytes().unwrap_or(u64::MAX);
        let room_bytes = store.checkpoint_backlog().room_bytes.saturating_add(available_bytes);
        // A deletion may take only half of its estimate, and is worth the attempt.
        let factor = if write.effect == SpaceEffect::Needs { 1 } else { 2 };
        let bound = WriteCost::disk_bound(room_bytes.saturating_mul(factor));
        if at_most.exceeds(bound) && self.count_cost(write, bound)?.exceeds(bound) {
            return Err(self.no_space_in_database());
        }
        self.commit_changes(write.changes.clone())
    }

    pub(super) fn read<T>(
        &self,
        call: impl FnOnce(Contents<'_>) -> Result<T, engine::Error>,
    ) -> Result<T, Error> {
        call(self.store().contents()).map_err(|error| self.shared.paths.of_engine(error))
    }
}

impl<'a, C: Changes<'a>> Write<C> {
    fn longest_put(&self) -> LongestPut {
        let mut longest = LongestPut::default();
        for change in self.changes.clone() {
            if let KeyChange::Put { key, value, .. } = change {
                longest.bytes = longest.bytes.max((key.len() + value.len()) as u64);
                longest.key_bytes = longest.key_bytes.max(key.len() as u64);
            }
        }
        longest
    }

    fn ends_lease(&self) -> bool {
        matches!(self.changes.clone().next(), Some(KeyChange::EndLease(_)))
    }
}
