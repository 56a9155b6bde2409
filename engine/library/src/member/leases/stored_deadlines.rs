//! The time of leases in a read-only member: the deadlines in their records, and the last reading of the lease clock.
//!
//! A reader beside a writer lets that clock run if the writer does. Any other lets it run only if its own options age
//! leases. A lease whose record has no deadline does not expire here.
//!
//! Reads look up the lease of each key, until that has cost about as much as finding the first deadline of the view.
//! From then on they need no lookup before that deadline.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use engine::{Contents, Error, SystemBucket, View};
use state::lease::{ClockReading, ExactDeadline, Lessor};

use super::clock::{for_each_deadline, micros};
use super::wall_times::{SystemClocks, WallTimes};
use crate::member::Settings;

/// A scan of this many leases costs about as much as the lookup of one.
const LEASES_PER_LOOKUP: u64 = 4;

/// Keeps the [`StoredDeadlines`] of the newest view.
pub(super) struct StoredClock {
    system: SystemClocks,
    lessor: Arc<Lessor>,
    is_shared: bool,
    ages_while_closed: bool,
    /// With the applied index of its view.
    newest: RwLock<Option<(u64, Option<Arc<StoredDeadlines>>)>>,
}

/// The deadlines of one view.
pub(super) struct StoredDeadlines {
    pub(super) reading: ClockReading,
    /// If the lease clock runs: a time of the boot clock, and how long after the reading that was.
    running: Option<(Duration, Duration)>,
    first_micros: OnceLock<u64>,
    /// The lookups so far, and their number at which all leases are scanned for `first_micros`.
    lookups: AtomicU64,
    max_lookups: u64,
}

impl StoredClock {
    pub(super) fn new(lessor: &Arc<Lessor>, options: &Settings) -> StoredClock {
        StoredClock {
            lessor: Arc::clone(lessor),
            system: SystemClocks::of(options),
            is_shared: options.is_shared,
            ages_while_closed: options.ages_leases_while_closed,
            newest: RwLock::default(),
        }
    }

    /// `None` if no lease of the view has a deadline.
    pub(super) fn of(&self, view: &View) -> Result<Option<Arc<StoredDeadlines>>, Error> {
        let index = view.applied().index;
        if let Some((known, deadlines)) = &*self.newest.read().unwrap_or_else(PoisonError::into_inner)
            && *known == index
        {
            return Ok(deadlines.clone());
        }

        let deadlines = ClockReading::stored(view.contents())?.map(|reading| {
            let runs = if self.is_shared { reading.is_running } else { self.ages_while_closed };
            let running = (runs && reading.term == view.applied().term).then(|| {
                let (passed, _) = WallTimes::after(Some(&reading), &self.system);
                ((self.system.boot)(), passed)
            });
            Arc::new(StoredDeadlines {
                reading,
                running,
                first_micros: OnceLock::new(),
                lookups: AtomicU64::new(0),
                max_lookups: self.lessor.count() as u64 / LEASES_PER_LOOKUP,
            })
        });
        *self.newest.write().unwrap_or_else(PoisonError::into_inner) = Some((index, deadlines.clone()));
        Ok(deadlines)
    }

    /// If false, no lease of the view has expired. It reads no page.
    pub(super) fn may_have_expired(&self, view: &View) -> bool {
        match &*self.newest.read().unwrap_or_else(PoisonError::into_inner) {
            Some((known, deadlines)) if *known == view.applied().index => {
                deadlines.as_ref().is_some_and(|deadlines| deadlines.may_be_due(self.now_micros(deadlines)))
            }
            _ => true,
        }
    }

    /// The time on the lease clock.
    pub(super) fn now_micros(&self, deadlines: &StoredDeadlines) -> u64 {
        let since_reading = match deadlines.running {
            Some((boot_time, passed)) => passed + (self.system.boot)().saturating_sub(boot_time),
            None => Duration::ZERO,
        };
        deadlines.reading.elapsed_micros.saturating_add(micros(since_reading))
    }

    /// `None` if the lease has no stored deadline.
    pub(super) fn time_left(&self, view: &View, id: i64) -> Result<Option<Duration>, Error> {
        let Some(deadlines) = self.of(view)? else { return Ok(None) };
        let Some(deadline_micros) = deadlines.micros_of(view.contents(), id)? else { return Ok(None) };
        Ok(Some(Duration::from_micros(deadline_micros.saturating_sub(self.now_micros(&deadlines)))))
    }
}

impl StoredDeadlines {
    pub(super) fn micros_of(&self, contents: Contents<'_>, id: i64) -> Result<Option<u64>, Error> {
        let record = contents.system_get(SystemBucket::Lease, &id.to_be_bytes())?;
        Ok(record.and_then(|record| ExactDeadline::micros_in(record, self.reading.clock_id)))
    }

    /// If false, all deadlines are later.
    fn may_be_due(&self, now_micros: u64) -> bool {
        self.first_micros.get().is_none_or(|first| *first <= now_micros)
    }

    /// Call it before this many lookups of leases. If it returns false, all deadlines are later than `now_micros`.
    pub(super) fn needs_lookups(
        &self,
        contents: Contents<'_>,
        lookups: u64,
        now_micros: u64,
    ) -> Result<bool, Error> {
        if self.first_micros.get().is_none()
            && self.lookups.fetch_add(lookups, Ordering::Relaxed) + lookups > self.max_lookups
        {
            let mut first = u64::MAX;
            for_each_deadline(contents, self.reading.clock_id, |_, micros| first = first.min(micros))?;
            self.first_micros.get_or_init(|| first);
        }
        Ok(self.may_be_due(now_micros))
    }

    pub(super) fn ids_until(&self, contents: Contents<'_>, now_micros: u64) -> Result<Vec<i64>, Error> {
        let mut ids = Vec::new();
        for_each_deadline(contents, self.reading.clock_id, |id, micros| {
            if micros <= now_micros {
                ids.push(id);
            }
        })?;
        Ok(ids)
    }
}
