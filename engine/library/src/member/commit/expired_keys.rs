//! Deletes the keys of expired leases, and ends the key leases that have lost their keys.
//!
//! Reads hide both already, so neither is urgent. Their revocations follow the requests of a round, and share its sync.
//! On a full disk they need room like any other deletion. A lease that finds none loses its keys in pieces.
//!
//! A put of an expired key must create it anew, or a condition on its old create revision would hold again. So the key is
//! deleted first, at a revision of its own. A write through the log deletes only its own keys, and so never waits for a
//! mass expiry. The keys of an exclusive transaction are not known in advance, so it revokes all expired leases.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::thresholds::crossed;
use engine::Contents;
use entries::SpaceEffect;
use state::kv::Operation;
use state::lease::{Due, RevocationPacer, StoredLease, lease_exists, micros};
use state::space::write_cost::{KeyChange, key_range};

use super::Committer;
use super::key_leases::{OLDEST_READING, RECENT_READING};
use super::without_log::KeysToDelete;
use crate::member::request::{NewEntry, Request};
use crate::member::ticket::{Outcome, Ticket};
use crate::member::{Error, Expired};
use crate::operation;
use crate::thresholds::{EXPIRED_KEYS_PER_ENTRY, LEASES_PER_ROUND};

/// Puts can be faster than the pace, so each new lease also ends this many others.
const ENDED_PER_GRANT: usize = 2;
/// Closing stops the expiry after this many keys.
const KEYS_AT_CLOSE: u64 = 10_000;

/// The interval between two groups of revocations while more leases wait.
const PACE_INTERVAL: Duration = Duration::from_millis(1);
/// The expiry begins this late, so that opening never waits for it.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// All writes wait while a deletion looks for room. So the pause after a refusal is this multiple of that time.
const BACKOFF_FACTOR: u32 = 4;
/// The pause also doubles with each further refusal, up to this time. No refused lease is tried again earlier.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The progress of the expiry.
pub(super) struct Expiry {
    /// The key leases that were granted since the last revocations.
    pub(super) granted: usize,
    pacer: RevocationPacer,
    /// The pace and the pauses are in real time, whatever the lease clock says.
    pause_end: Instant,
    pause: Duration,
    /// The last lease that has found no room. The later ones come first, and it is tried again from `retry_micros` on.
    refused: Due,
    retry_micros: u64,
    /// The next round should continue at once.
    has_backlog: bool,
    next_clock_check: Instant,
}

impl Expiry {
    pub(super) fn new(now: Instant, tick: Duration) -> Expiry {
        Expiry {
            granted: 0,
            pacer: RevocationPacer::default(),
            pause_end: now + FIRST_PAUSE.min(tick),
            pause: Duration::ZERO,
            refused: Due::default(),
            retry_micros: 0,
            has_backlog: false,
            next_clock_check: now,
        }
    }

    fn back_off(&mut self, refused: Due, attempt: Duration, now_micros: u64) {
        self.pause = (2 * self.pause).clamp(FIRST_PAUSE, RETRY_INTERVAL);
        self.pause_end = Instant::now() + self.pause.max(BACKOFF_FACTOR * attempt);
        self.refused = refused;
        self.retry_micros = now_micros + micros(RETRY_INTERVAL);
    }
}

/// The work of a round.
impl Committer {
    /// Adds the committer's own entries for leases after the requests of a round.
    #[inline]
    pub(super) fn end_unneeded_leases(&mut self, now: Instant) -> Result<(), Error> {
        if self.key_leases.deadlines.first_micros().is_none() || self.shared.is_closing() {
            return Ok(());
        }
        if now >= self.key_leases.expiry.next_clock_check {
            self.key_leases.expiry.next_clock_check = now + self.tick;
            let max_age = if self.has_expired_since_reading()? { RECENT_READING } else { OLDEST_READING };
            self.store_clock(max_age)?;
        }
        let expiry = &mut self.key_leases.expiry;
        expiry.has_backlog = false;
        if self.is_held_back || !self.shared.has_memory(SpaceEffect::Frees) {
            return Ok(());
        }

        let unpaced = ENDED_PER_GRANT * expiry.granted;
        if now >= expiry.pause_end {
            expiry.granted = 0;
            self.revoke_due(now, unpaced, u64::MAX)?;
        }
        // A few empty leases get no sync of their own while callers write.
        let is_due = self.group.entry_bytes() > 0
            || self.key_leases.maybe_empty.len() >= LEASES_PER_ROUND.get()
            || now >= self.last_request + self.tick;
        if is_due {
            self.end_empty_leases(LEASES_PER_ROUND.get() + unpaced)?;
        }
        Ok(())
    }

    /// Call it at the end of a round, when all entries are published.
    #[inline]
    pub(super) fn time_to_unneeded_leases(&mut self, now: Instant) -> Result<Option<Duration>, Error> {
        self.take_detached_leases();
        let deadlines = &self.key_leases.deadlines;
        if self.log.unwritten_since.is_none() {
            deadlines.seen.stored(self.key_leases.reading.elapsed_micros);
        }
        if deadlines.has_passed(deadlines.first_micros()) {
            self.read(|contents| deadlines.update_first(contents))?;
        }
        let Some(first) = deadlines.first_micros() else { return Ok(None) };
        let left = Duration::from_micros(first.saturating_sub(deadlines.clock.now_micros()));

        let expiry = &self.key_leases.expiry;
        if expiry.has_backlog {
            return Ok(Some(PACE_INTERVAL));
        }
        // A round checks the wall clock within a tick of each write.
        let is_waiting = left.is_zero() || !self.key_leases.maybe_empty.is_empty();
        let is_unchecked = now + self.tick > expiry.next_clock_check;
        let limit = if is_waiting || is_unchecked { self.tick } else { OLDEST_READING };
        Ok(Some(if left.is_zero() { limit } else { left.min(limit) }))
    }

    /// For closing. A program that runs only briefly would never reach the paced expiry, so this does a part of it.
    pub(super) fn end_leases_before_close(&mut self) -> Result<(), Error> {
        if self.key_leases.deadlines.first_micros().is_none() {
            return Ok(());
        }
        let has_written = self.machine.state.last_applied().index > self.opened_at;
        let is_urgent = has_written || self.has_expired_since_reading()?;
        self.store_clock(if is_urgent { Duration::ZERO } else { OLDEST_READING })?;

        let unpaced = LEASES_PER_ROUND.get() + ENDED_PER_GRANT * self.key_leases.expiry.granted;
        self.revoke_due(Instant::now(), unpaced, KEYS_AT_CLOSE + unpaced as u64)?;
        self.commit_own_entries()?;
        self.take_detached_leases();
        while !self.key_leases.maybe_empty.is_empty() {
            self.end_empty_leases(LEASES_PER_ROUND.get())?;
            self.commit_own_entries()?;
        }
        Ok(())
    }

    /// Whether reads hide a key that the stored reading of the clock would not.
    fn has_expired_since_reading(&self) -> Result<bool, Error> {
        let after = Due::end_of(self.key_leases.reading.elapsed_micros);
        let now = self.key_leases.deadlines.now();
        Ok(!self.read(|contents| now.expired_after(contents, after, 1))?.is_empty())
    }

    /// Revokes `unpaced` expired leases, and further ones as the pace allows, until that has deleted `max_keys`.
    fn revoke_due(&mut self, now: Instant, unpaced: usize, mut max_keys: u64) -> Result<(), Error> {
        let deadlines = &self.key_leases.deadlines;
        let expiry = &mut self.key_leases.expiry;
        if !deadlines.has_passed(deadlines.first_micros()) {
            expiry.pacer.idle();
            return Ok(());
        }
        if unpaced == 0 && !expiry.pacer.admits(now, 0) {
            expiry.has_backlog = true;
            return Ok(());
        }
        let (moment, after) = (deadlines.now(), expiry.refused);
        // A lease that ends here must not expire again.
        self.apply_group()?;
        let limit = if unpaced > 0 { unpaced } else { LEASES_PER_ROUND.get() };
        let leases = self.read(|contents| moment.expired_after(contents, after, limit))?;
        if leases.is_empty() && moment.micros >= self.key_leases.expiry.retry_micros {
            self.key_leases.expiry.refused = Due::default();
        }
        // A large lease takes long to end, and reads hide its keys meanwhile.
        if leases.last().is_some_and(|due| due.deadline_micros > self.key_leases.reading.elapsed_micros) {
            self.store_clock(RECENT_READING)?;
        }

        for (index, &due) in leases.iter().enumerate() {
            self.key_leases.expiry.has_backlog = true;
            if max_keys == 0 || (index >= unpaced && !self.key_leases.expiry.pacer.admits(now, 0)) {
                break;
            }
            // A deletion never rests on the index alone.
            let lease = self.read(|contents| StoredLease::read(contents, due.id()))?;
            let keys = self.read(|contents| contents.count_lease_keys(due.id()))?;
            let began = Instant::now();
            let has_expired = lease.is_some_and(|lease| moment.has_expired(&lease));
            let is_revoked = has_expired && self.add_revocation(due.id(), self.expiry_ticket())?;

            if has_expired && !is_revoked && keys > 1 && self.delete_first_keys(due.id())? {
                break;
            }

            let expiry = &mut self.key_leases.expiry;
            if !is_revoked {
                expiry.back_off(due, began.elapsed(), moment.micros);
                break;
            }
            expiry.pause = Duration::ZERO;
            max_keys = max_keys.saturating_sub(keys);
            if index >= unpaced {
                expiry.pacer.proposed(now, keys as usize);
            }
        }
        Ok(())
    }

    #[inline]
    fn take_detached_leases(&mut self) {
        for id in self.machine.state.store_mut().take_detached_leases() {
            self.key_leases.maybe_empty.insert(id);
        }
    }

    /// Examines at most `limit` leases. All earlier entries are applied first, so this never deletes a key. After a
    /// refusal or a crash, an empty lease ends at its deadline.
    fn end_empty_leases(&mut self, limit: usize) -> Result<(), Error> {
        if !self.key_leases.maybe_empty.is_empty() {
            self.apply_group()?;
        }
        for _ in 0..limit {
            let Some(id) = self.key_leases.maybe_empty.pop_first() else { return Ok(()) };
            if self.read(|contents| is_empty(contents, id))? && !self.add_revocation(id, Ticket::none())? {
                self.key_leases.maybe_empty.clear();
            }
        }
        crossed!(LEASES_PER_ROUND);
        self.key_leases.expiry.has_backlog = true;
        Ok(())
    }
}

/// Whether the lease exists, and has no key.
fn is_empty(contents: Contents<'_>, id: i64) -> Result<bool, engine::Error> {
    Ok(lease_exists(contents, id)? && contents.count_lease_keys(id)? == 0)
}

/// Writes of expired keys.
impl Committer {
    /// Deletes the expired keys that the entry puts, and counts those that it deletes. Returns false if the disk is too
    /// full.
    #[cold]
    pub(super) fn prepare_expired_keys(
        &mut self,
        entry: &mut NewEntry,
        expired: &Expired,
    ) -> Result<bool, Error> {
        if entry.spans.is_empty() {
            return Ok(true);
        }
        self.apply_group()?;

        if entry.operation == Operation::DeleteRange
            && let operation::Operation::Delete { key, range_end } = entry.spans[0].read(&entry.data)
        {
            entry.expired_keys =
                self.read(|contents| expired.count_keys(contents, &key_range(key, range_end)))?;
            return Ok(true);
        }

        let keys = self.read(|contents| expired_puts(contents, entry, expired))?;
        for (number, keys) in keys.chunks(EXPIRED_KEYS_PER_ENTRY.get()).enumerate() {
            if number > 0 {
                // A skipped deletion would make the expiry run forever, so no bug is planted.
                crossed!(EXPIRED_KEYS_PER_ENTRY);
            }
            if self.add_own_entry(Request::deletions(keys), self.expiry_ticket())?.is_some() {
                return Ok(false);
            }
        }
        if !keys.is_empty() {
            self.make_room_in_group(entry)?;
        }
        Ok(true)
    }

    /// For an exclusive transaction. The leases from the first that finds no room stay expired, and the result is then
    /// the error of a full disk.
    pub(in crate::member) fn revoke_expired(&mut self, expired: &Expired) -> Result<Option<Error>, Error> {
        let mut after = Due::default();
        loop {
            let leases = self.read(|contents| expired.first_leases(contents, after))?;
            let Some(last) = leases.last() else { return Ok(None) };
            after = *last;
            for due in leases {
                // A deletion never rests on the index alone.
                let has_expired = self.read(|contents| expired.contains(contents, due.id()))?;
                if has_expired && !self.add_revocation(due.id(), self.expiry_ticket())? {
                    self.commit_own_entries()?;
                    return Ok(Some(self.no_space_in_database()));
                }
            }
            self.commit_own_entries()?;
        }
    }

    /// Commits the group outside a round, where no maintenance frees the memory.
    pub(super) fn commit_own_entries(&mut self) -> Result<(), Error> {
        self.commit_partial_group()?;
        let is_full = self.changed_bytes() >= self.max_exclusive_bytes() as u64;
        if is_full && !self.machine.state.maintainer().is_out_of_space() {
            self.checkpoint_now()?;
        }
        Ok(())
    }

    /// Deletes as many keys of an expired lease as the disk has room for. Returns false if that is none.
    #[cold]
    fn delete_first_keys(&mut self, id: i64) -> Result<bool, Error> {
        self.apply_group()?;
        let mut keys = self.read(|contents| KeysToDelete::first_of_lease(id, contents))?.keys;
        while !keys.is_empty() {
            if self.add_own_entry(Request::deletions(&keys), self.expiry_ticket())?.is_none() {
                return Ok(true);
            }
            keys.truncate(keys.len() / 2);
        }
        Ok(false)
    }

    /// Returns false after a refusal.
    fn add_revocation(&mut self, id: i64, ticket: Ticket) -> Result<bool, Error> {
        Ok(self.add_own_entry(Request::end_lease(id), ticket)?.is_none())
    }

    /// For an entry that deletes expired keys. The retention learns of its revision.
    fn expiry_ticket(&self) -> Ticket {
        let shared = Arc::clone(&self.shared);
        Ticket::with_callback(move |outcome| {
            if let Outcome::Applied(Ok(response)) = outcome {
                shared.add_expired(response.revision);
            }
        })
    }
}

fn expired_puts(
    contents: Contents<'_>,
    entry: &NewEntry,
    expired: &Expired,
) -> Result<Vec<Vec<u8>>, engine::Error> {
    let mut keys = Vec::new();
    for change in entry.changes() {
        if let KeyChange::Put { key, .. } = change
            && let Some(item) = contents.get(key, 0)?
            && expired.contains(contents, item.head.lease)?
        {
            keys.push(key.to_vec());
        }
    }
    Ok(keys)
}
