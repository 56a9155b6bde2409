//! Keeps the leader's log on disk for followers that lag, and reads it for them outside raft's lock.
//!
//! A checkpoint normally releases the log. A leader delays that for each follower whose next entry it still has, or
//! which receives a snapshot, within the limits of [`DiskCatchUp`]. A follower that exceeds them is given up at once: a
//! part of its entries would not spare it the snapshot.

use entries::{Config, Error, Followers, ReplicatedState};

use super::RaftCore;
use crate::node::Node;
use crate::storage::Storage;
use crate::storage::job::LogWrite;
use crate::storage::read_job::{LogRead, ReadResult, Readers};
use crate::transport::DiskCatchUp;

pub(super) struct CatchUp {
    limits: DiskCatchUp,
    readers: Readers,
    /// The entries before this index are in the stored state.
    stored: u64,
    /// The bytes of the segments that are kept only for followers.
    kept_bytes: u64,
    /// The free space of the log's disk; `None` before the first measurement.
    free_bytes: Option<u64>,
    /// The tick of the next measurement: the next one while segments are kept, and otherwise within an election timeout.
    measure_at: u64,
    /// Nothing is kept before this tick, because a disk of this member was full.
    full_until: u64,
    segment_bytes: u64,
    pub(super) erasure_spares: Followers,
}

/// Election timeouts for which nothing is kept after a write has found no space.
const FULL_ELECTIONS: u64 = 10;

impl CatchUp {
    pub(super) fn new(limits: DiskCatchUp, config: &Config) -> CatchUp {
        CatchUp {
            limits,
            readers: Readers::new(config.wal_dir.clone()),
            stored: 0,
            kept_bytes: 0,
            free_bytes: None,
            measure_at: 0,
            full_until: 0,
            segment_bytes: config.wal.segment_bytes,
            erasure_spares: Followers::None,
        }
    }

    /// Whether the log has segments only for followers.
    pub(super) fn keeps_log(&self) -> bool {
        self.kept_bytes > 0
    }

    fn spared(&self, storage: &Storage) -> Followers {
        if storage.is_erasing() { self.erasure_spares } else { Followers::All }
    }

    /// The bytes that the log may keep for followers. `None` if it may keep nothing.
    fn room(&self, storage: &Storage, tick: u64) -> Option<u64> {
        if tick < self.full_until || self.spared(storage) == Followers::None {
            return None;
        }
        self.free_bytes.unwrap_or(u64::MAX).checked_sub(self.limits.min_free_bytes)
    }

    /// The first entry that is kept for a follower, or `u64::MAX`.
    fn first_needed(&self, node: &Node, storage: &Storage, room: u64) -> u64 {
        let limits = &self.limits;
        let serves_returning = limits.serves_returning_followers && self.spared(storage) == Followers::All;
        let mut needed = u64::MAX;
        for follower in node.needed_entries() {
            let max_bytes = if follower.is_live { limits.max_bytes } else { limits.max_bytes_if_down };
            let bytes = storage.bytes_kept_for(follower.first, self.stored);
            let is_wanted = follower.is_live || serves_returning;
            if is_wanted && bytes <= room.min(max_bytes) {
                needed = needed.min(follower.first);
            }
        }
        needed
    }
}

impl<S: ReplicatedState> RaftCore<S> {
    /// Releases the entries that were kept only for followers that no longer need them.
    pub(super) fn release_unneeded_log(&mut self) -> Result<(), Error> {
        let is_disk_full = false;
        self.release_log(None, is_disk_full)
    }

    /// Releases the entries before `stored`, or before an earlier such index, unless a follower needs them.
    pub(super) fn release_log(&mut self, stored: Option<u64>, is_disk_full: bool) -> Result<(), Error> {
        let Some(catch_up) = &mut self.catch_up else {
            return stored.map_or(Ok(()), |index| self.storage.release_before(index));
        };
        catch_up.stored = catch_up.stored.max(stored.unwrap_or(0));
        if is_disk_full || self.log_corrupt || self.storage.is_out_of_space() || self.storage.is_blocked() {
            catch_up.full_until = self.clock.tick + FULL_ELECTIONS * self.clock.election_ticks;
        }
        if self.storage.first_index().is_none() {
            // A job has the log. Maintenance runs again within a tick.
            return Ok(());
        }

        let room = catch_up.room(&self.storage, self.clock.tick);
        let needed = room.map_or(u64::MAX, |room| catch_up.first_needed(&self.node, &self.storage, room));
        self.storage.release_before(needed.min(catch_up.stored))?;
        // The log would keep as many spare segments as it has just had.
        if catch_up.kept_bytes > catch_up.segment_bytes {
            self.storage.release_spares();
        }
        catch_up.kept_bytes = self.storage.bytes_kept_for(needed, catch_up.stored);
        if catch_up.kept_bytes > 0 {
            catch_up.measure_at = catch_up.measure_at.min(self.clock.tick + 1);
        }

        // The node learns which entries it may still send from the disk.
        let (first_in_memory, _) = self.node.log_in_memory();
        let first_in_log = self.storage.first_index().expect("no job has the log");
        let first = if catch_up.limits.serves_returning_followers {
            first_in_log
        } else {
            first_in_log.max(needed.min(first_in_memory))
        };
        self.node.set_first_stored(first);
        // Memory goes on keeping the entries if it has more room for them than the disk.
        let has_more_room =
            room.is_some_and(|room| room.saturating_add(catch_up.kept_bytes) / 2 >= self.limits.lag_bytes);
        self.node.set_kept_on_disk(if has_more_room { needed } else { u64::MAX });
        catch_up.readers.retain(|member| self.node.is_far_behind(member));
        Ok(())
    }

    fn must_measure(&self, catch_up: &CatchUp) -> bool {
        self.clock.tick >= catch_up.measure_at && self.node.is_leader() && !self.node.is_only_member()
    }

    /// Whether `take_read` would return a job.
    pub(super) fn has_read(&self) -> bool {
        let Some(catch_up) = &self.catch_up else { return false };
        let is_wanted = self.must_measure(catch_up) || self.node.next_read().is_some();
        is_wanted && self.storage.can_read() && !self.shutdown.is_stopping
    }

    pub(crate) fn take_read(&mut self) -> Option<LogWrite> {
        if !self.has_read() {
            return None;
        }
        let must_measure = self.must_measure(self.catch_up.as_ref()?);
        let catch_up = self.catch_up.as_mut()?;
        if must_measure {
            catch_up.measure_at = self.clock.tick + self.clock.election_ticks;
            return Some(self.storage.start_measuring(&catch_up.limits.free_bytes));
        }
        let max_bytes = self.node.read_bytes();
        let terms = self.node.stored_terms();
        let (member, indexes) = self.node.next_read()?;
        Some(self.storage.start_read(&mut catch_up.readers, member, indexes, max_bytes, terms))
    }

    /// A failed read is not fatal: the follower gets a snapshot, and scrubbing deals with a corrupt log.
    pub(super) fn complete_read(&mut self, job: LogWrite) {
        let catch_up = self.catch_up.as_mut().expect("it has started the read");
        let ReadResult { member, first, entries } = match self.storage.end_read(job) {
            LogRead::Entries(read) => catch_up.readers.put_back(*read),
            LogRead::FreeBytes(_, bytes) => {
                catch_up.free_bytes = Some(bytes.unwrap_or(0));
                return;
            }
        };
        match entries {
            Ok(entries) => self.node.on_entries_read(member, entries),
            // The segment was released during the read.
            Err(_) if first < self.node.first_available() => {}
            Err(error) => {
                let member = format_args!("{member:x}");
                tracing::warn!(%member, %error, "cannot read the log for a follower; it gets a snapshot");
                let (first_in_memory, _) = self.node.log_in_memory();
                self.node.set_first_stored(first_in_memory);
            }
        }
    }
}
