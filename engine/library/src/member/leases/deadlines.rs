//! What an open store knows about deadlines beyond its files: the lease clock, and two kinds of exceptions.
//!
//! - A lease is *kept* while its grant or renewal waits for other writes, and does not expire meanwhile. That begins
//!   under the lock under which readers take the time. So no lease is kept once a read has called it expired.
//! - A server or an earlier release leaves leases without a deadline in the index. Opening finds those in one scan, and
//!   stores their deadlines. They stay in memory only if the store is read-only or its disk is full.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use base::threads::lock;
use engine::{Contents, Error, Reader, View};
use state::data_dir::DataDir;
use state::lease::{ClockFile, ClockReading, Due, LeaseClock, StoredLease, SystemClocks, micros};

use super::{Expired, LeaseIds};
use crate::member::Settings;

/// The first deadline of a store without leases.
const NO_DEADLINE: u64 = u64::MAX;

pub(in crate::member) struct Deadlines {
    pub(in crate::member) clock: Arc<LeaseClock>,
    pub(in crate::member) seen: Arc<SeenTime>,
    pub(in crate::member) ids: LeaseIds,
    /// No lease expires before this time, so most reads need no lock. It may be too early.
    first_micros: AtomicU64,
    exceptions: RwLock<Arc<Exceptions>>,
}

#[derive(Clone, Default)]
struct Exceptions {
    /// An id is repeated for each call that keeps it.
    kept: Vec<i64>,
    unindexed: Arc<Unindexed>,
    /// This many of the first unindexed leases have ended, or are in the index by now.
    passed: usize,
}

#[derive(Default)]
struct Unindexed {
    by_id: BTreeMap<i64, u64>,
    by_time: Vec<Due>,
}

/// A time of the lease clock, with the exceptions of that time. Its methods take the contents of that moment.
#[derive(Clone)]
pub(in crate::member) struct Moment {
    pub(in crate::member) micros: u64,
    exceptions: Arc<Exceptions>,
    seen: Arc<SeenTime>,
}

/// Keeps a lease until it is dropped.
pub(super) struct Kept<'d> {
    deadlines: &'d Deadlines,
    id: i64,
}

impl Deadlines {
    /// `view` must have the whole log, and no entry of this opening.
    pub(in crate::member) fn resume(
        view: &View,
        data_dir: &Arc<DataDir>,
        member_id: u64,
        options: &Settings,
    ) -> Result<Deadlines, Error> {
        let contents = view.contents();
        let reading = ClockReading::stored_until(contents, view.applied().term)?;
        let (file, seen) = ClockFile::open(Arc::clone(data_dir), options.file_mode);
        let system = SystemClocks {
            wall: Arc::clone(&options.wall_clock),
            boot: Arc::clone(&options.boot_clock),
            boot_id: options.boot_id,
        };
        let clock = Arc::new(LeaseClock::resume(ClockFile::latest(reading.as_ref(), seen).as_ref(), system));
        let stored_micros = reading.as_ref().map_or(0, |reading| reading.elapsed_micros);
        let file = (!options.is_read_only).then_some(file);
        let deadlines = Deadlines {
            seen: Arc::new(SeenTime::new(Arc::clone(&clock), stored_micros, file)),
            clock,
            ids: LeaseIds::new(member_id, (options.wall_clock)(), contents)?,
            first_micros: AtomicU64::new(0),
            exceptions: RwLock::default(),
        };
        *deadlines.lock() = deadlines.find_unindexed(contents, reading.as_ref())?;
        deadlines.update_first(contents)?;
        Ok(deadlines)
    }

    /// For a reader beside a writer in another process. `show` gives `view` to the readers.
    pub(in crate::member) fn follow(&self, view: &View, show: impl FnOnce()) -> Result<(), Error> {
        let reading = ClockReading::stored_until(view.contents(), view.applied().term)?;
        let mut exceptions = self.lock();
        self.expect(0);
        if let Some(reading) = reading.as_ref().filter(|reading| reading.continues) {
            self.clock.follow(reading);
        }
        *exceptions = self.find_unindexed(view.contents(), reading.as_ref())?;
        show();
        drop(exceptions);
        self.update_first(view.contents())
    }

    /// A lease without any deadline starts with its remaining TTL.
    fn find_unindexed(
        &self,
        contents: Contents<'_>,
        reading: Option<&ClockReading>,
    ) -> Result<Arc<Exceptions>, Error> {
        if reading.is_some_and(|reading| reading.has_all_deadlines) {
            return Ok(Arc::default());
        }
        let now = self.clock.now_micros();
        let mut by_id = BTreeMap::new();
        StoredLease::for_each(contents, |lease| {
            if lease.deadline_micros == 0 {
                let remaining = u64::try_from(lease.remaining_ttl).ok().filter(|seconds| *seconds > 0);
                let left = remaining.map_or(Duration::MAX, Duration::from_secs).min(lease.exact_ttl());
                let old = reading.and_then(|reading| lease.old_deadline(reading));
                by_id.insert(lease.id, old.unwrap_or(u64::MAX).clamp(1, now + micros(left)));
            }
            Ok(())
        })?;
        let mut by_time = Vec::from_iter(by_id.iter().map(|(id, deadline)| Due::new(*deadline, *id)));
        by_time.sort_unstable();
        Ok(Arc::new(Exceptions {
            unindexed: Arc::new(Unindexed { by_id, by_time }),
            ..Exceptions::default()
        }))
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Arc<Exceptions>> {
        self.exceptions.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if there is no lease. It may be too early. Load it before the view that it is used for.
    #[inline]
    pub(in crate::member) fn first_micros(&self) -> Option<u64> {
        Some(self.first_micros.load(Ordering::Acquire)).filter(|first| *first != NO_DEADLINE)
    }

    /// Without a deadline it does not read the clock.
    #[inline]
    pub(in crate::member) fn has_passed(&self, deadline_micros: Option<u64>) -> bool {
        deadline_micros.is_some_and(|deadline| deadline <= self.clock.now_micros())
    }

    /// Call it before a lease with this deadline is published.
    pub(in crate::member) fn expect(&self, deadline_micros: u64) {
        self.first_micros.fetch_min(deadline_micros, Ordering::AcqRel);
    }

    /// Makes the first deadline exact. All of `contents` must be published.
    pub(in crate::member) fn update_first(&self, contents: Contents<'_>) -> Result<(), Error> {
        let now = self.now();
        let mut first = NO_DEADLINE;
        let mut passed = now.exceptions.passed;
        for due in now.unindexed() {
            if is_unindexed(contents, *due)? {
                first = due.deadline_micros;
                break;
            }
            passed += 1;
        }
        if passed > now.exceptions.passed {
            let mut exceptions = self.lock();
            let exceptions = Arc::make_mut(&mut exceptions);
            exceptions.passed = passed;
            if first == NO_DEADLINE {
                exceptions.unindexed = Arc::default();
                exceptions.passed = 0;
            }
        }

        Due::default().visit_later(contents, |due| {
            first = first.min(due.deadline_micros);
            Ok(false)
        })?;
        // Every reader loads it, so avoid needless writes.
        if first != self.first_micros.load(Ordering::Relaxed) {
            self.first_micros.store(first, Ordering::Release);
        }
        Ok(())
    }

    /// For the committer, whose contents do not change meanwhile.
    pub(in crate::member) fn now(&self) -> Moment {
        self.moment(&self.exceptions.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// For the committer, and for an exclusive transaction.
    #[inline]
    pub(in crate::member) fn expired(&self) -> Expired {
        if self.has_passed(self.first_micros()) { Expired::at(self.now()) } else { Expired::default() }
    }

    pub(super) fn view_at_now(&self, reader: &Reader) -> (View, Moment) {
        let exceptions = self.exceptions.read().unwrap_or_else(PoisonError::into_inner);
        (reader.view(), self.moment(&exceptions))
    }

    fn moment(&self, exceptions: &Arc<Exceptions>) -> Moment {
        Moment {
            micros: self.clock.now_micros(),
            exceptions: Arc::clone(exceptions),
            seen: Arc::clone(&self.seen),
        }
    }

    /// Keeps a lease that is not granted yet. Also returns the time.
    pub(super) fn keep_new(&self, id: i64) -> (Kept<'_>, u64) {
        Arc::make_mut(&mut self.lock()).kept.push(id);
        (Kept { deadlines: self, id }, self.clock.now_micros())
    }

    /// Keeps a lease, unless it has ended or expired. Also returns the time and its record.
    pub(super) fn keep(
        &self,
        id: i64,
        reader: &Reader,
    ) -> Result<Option<(Kept<'_>, u64, StoredLease)>, Error> {
        let mut exceptions = self.lock();
        let (now, view) = (self.moment(&exceptions), reader.view());
        let Some(lease) = StoredLease::read(view.contents().verifying(), id)? else { return Ok(None) };
        if now.has_expired(&lease) {
            drop(exceptions);
            now.reveals_expiry(&lease);
            return Ok(None);
        }
        Arc::make_mut(&mut exceptions).kept.push(id);
        Ok(Some((Kept { deadlines: self, id }, now.micros, lease)))
    }
}

impl Drop for Kept<'_> {
    fn drop(&mut self) {
        let mut exceptions = self.deadlines.lock();
        let kept = &mut Arc::make_mut(&mut exceptions).kept;
        let index = kept.iter().position(|id| *id == self.id).expect("each call has added its lease");
        kept.swap_remove(index);
    }
}

impl Moment {
    pub(super) fn deadline_of(&self, lease: &StoredLease) -> Option<u64> {
        match lease.deadline_micros {
            0 => self.exceptions.unindexed.by_id.get(&lease.id).copied(),
            deadline => Some(deadline),
        }
    }

    pub(in crate::member) fn has_expired(&self, lease: &StoredLease) -> bool {
        self.deadline_of(lease).is_some_and(|deadline| deadline <= self.micros)
            && !self.exceptions.kept.contains(&lease.id)
    }

    /// Like [`Moment::has_expired`], for a result that a caller learns.
    pub(super) fn reveals_expiry(&self, lease: &StoredLease) -> bool {
        let passed = self.deadline_of(lease).filter(|_| self.has_expired(lease));
        passed.inspect(|deadline| self.seen.cover(*deadline)).is_some()
    }

    pub(super) fn keeps_leases(&self) -> bool {
        !self.exceptions.kept.is_empty()
    }

    /// The deadlines that the index may lack, in their order.
    pub(in crate::member) fn unindexed(&self) -> &[Due] {
        &self.exceptions.unindexed.by_time[self.exceptions.passed..]
    }

    /// The first leases after this place that have expired, at most `limit`.
    pub(in crate::member) fn expired_after(
        &self,
        contents: Contents<'_>,
        after: Due,
        limit: usize,
    ) -> Result<Vec<Due>, Error> {
        let is_kept = |due: Due| self.exceptions.kept.contains(&due.id());
        let mut found = Vec::new();
        after.visit_later(contents, |due| {
            let has_passed = due.deadline_micros <= self.micros;
            found.extend((has_passed && !is_kept(due)).then_some(due));
            Ok(has_passed && found.len() < limit)
        })?;

        let indexed = found.len();
        let unindexed = self.unindexed();
        for &due in &unindexed[unindexed.partition_point(|due| *due <= after)..] {
            if due.deadline_micros > self.micros || found.len() - indexed == limit {
                break;
            }
            found.extend((!is_kept(due) && is_unindexed(contents, due)?).then_some(due));
        }
        found.sort_unstable();
        found.truncate(limit);
        Ok(found)
    }
}

/// False if the lease has ended, or has got a deadline in the index.
fn is_unindexed(contents: Contents<'_>, due: Due) -> Result<bool, Error> {
    Ok(StoredLease::read(contents, due.id())?.is_some_and(|lease| lease.deadline_micros == 0))
}

/// A restart of the machine takes longer than this. So a reading also covers the deadlines within this time, and reads
/// write at most two a second.
const MIN_RESTART_MICROS: u64 = 500_000;

/// Keeps a key expired once a read has called it so, even after a power cut and with a wall clock that is behind.
///
/// No clock of the machine can tell the time then, so the lease clock continues from its last durable reading. The
/// committer stores one soon after each deadline. A read that hides a key before that stores its own, in a file. The log
/// is no place for it, because an exclusive transaction may hold the log for long.
pub(in crate::member) struct SeenTime {
    clock: Arc<LeaseClock>,
    /// No later opening begins before this time.
    durable_micros: AtomicU64,
    /// `None` in a read-only store.
    file: Option<Mutex<ClockFile>>,
}

impl SeenTime {
    pub(super) fn new(clock: Arc<LeaseClock>, durable_micros: u64, file: Option<ClockFile>) -> SeenTime {
        SeenTime { clock, durable_micros: AtomicU64::new(durable_micros), file: file.map(Mutex::new) }
    }

    /// A reading with this time is durable.
    #[inline]
    pub(in crate::member) fn stored(&self, micros: u64) {
        self.durable_micros.fetch_max(micros, Ordering::AcqRel);
    }

    /// Call it before a caller learns that this deadline has passed, and while a view keeps the directory locked.
    #[inline]
    pub(super) fn cover(&self, deadline_micros: u64) {
        if !self.covers(deadline_micros) {
            self.write_reading(deadline_micros);
        }
    }

    #[inline]
    fn covers(&self, deadline_micros: u64) -> bool {
        deadline_micros <= self.durable_micros.load(Ordering::Acquire)
    }

    #[cold]
    fn write_reading(&self, deadline_micros: u64) {
        let Some(file) = &self.file else { return };
        let mut file = lock(file);
        if self.covers(deadline_micros) {
            return;
        }
        let reading = self.clock.read();
        // Without the id of the boot, an opening cannot tell whether the machine has been restarted.
        let lead_micros = if reading.boot_id == 0 { 0 } else { MIN_RESTART_MICROS };
        let min_after_restart_micros = reading.elapsed_micros + lead_micros;
        // The read must succeed on a full disk too, where the committer's reading follows.
        if let Err(error) = file.write(&ClockReading { min_after_restart_micros, ..reading }) {
            tracing::debug!(%error, "failed to store the lease clock for a read");
            // After another error, such as a lack of descriptors, the next read tries again.
            if !matches!(
                error.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge
            ) {
                return;
            }
        }
        self.stored(min_after_restart_micros);
    }
}
