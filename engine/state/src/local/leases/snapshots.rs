//! Saves the deadlines of leases with a snapshot, and restores them. The leases themselves have their full TTL there.

use std::time::Duration;

use engine::{SystemBucket, View};
use prost::Message as _;

use super::Leases;
use super::wall_times::WallTimes;
use crate::lease::{ClockReading, ExactDeadline, MAX_TTL_SECONDS};
use crate::local::{Error, LocalMember};

/// A record then has about 1 MiB.
const LEASES_PER_RECORD: usize = 1 << 16;

/// One record of a snapshot. The deadlines are on the reading's clock.
#[derive(Clone, Debug, Default)]
struct SavedDeadlines {
    reading: Option<ClockReading>,
    ids: Vec<i64>,
    deadlines_micros: Vec<u64>,
}

api::message!(SavedDeadlines {
    1 => reading: optional message,
    2 => ids: packed int64,
    3 => deadlines_micros: packed uint64,
});

impl LocalMember {
    /// The deadlines of the leases in a view that was just taken, as records for a snapshot.
    #[doc(hidden)]
    pub fn save_deadlines(&self, view: &View) -> Result<Vec<Vec<u8>>, engine::Error> {
        self.leases.save_deadlines(view)
    }

    /// For a member that was just restored from the snapshot with these records. If its leases age while it is closed,
    /// they get their saved deadlines. Otherwise only those end that had expired before the snapshot.
    #[doc(hidden)]
    pub fn restore_deadlines(&self, records: &[Vec<u8>]) -> Result<(), Error> {
        self.check_writable()?;
        // A lease without a valid record keeps its full TTL.
        let mut records = records.iter().filter_map(|record| SavedDeadlines::decode(&record[..]).ok());
        records.try_for_each(|saved| self.leases.restore_deadlines(saved))
    }
}

impl Leases {
    fn save_deadlines(&self, view: &View) -> Result<Vec<Vec<u8>>, engine::Error> {
        let reading = match self.stored {
            Some(_) => ClockReading::stored(view.contents())?,
            None => Some(self.clock.read(&self.lessor)),
        };
        let Some(reading) = reading else { return Ok(Vec::new()) };

        let mut deadlines = Vec::new();
        view.system_entries::<engine::Error>(SystemBucket::Lease, |key, record| {
            let Ok(id) = key.try_into().map(i64::from_be_bytes) else { return Ok(()) };
            let in_memory = || {
                let deadline = self.lessor.deadline(id).filter(|_| self.stored.is_none())?;
                Some(self.clock.deadline_at(deadline).micros)
            };
            let micros = ExactDeadline::micros_in(record, reading.clock_id).or_else(in_memory);
            deadlines.extend(micros.map(|micros| (id, micros)));
            Ok(())
        })?;

        let encode = |deadlines: &[(i64, u64)]| {
            let (ids, deadlines_micros) = deadlines.iter().copied().unzip();
            SavedDeadlines { reading: Some(reading.clone()), ids, deadlines_micros }.encode_to_vec()
        };
        Ok(deadlines.chunks(LEASES_PER_RECORD).map(encode).collect())
    }

    fn restore_deadlines(&self, saved: SavedDeadlines) -> Result<(), Error> {
        let Some(reading) = &saved.reading else { return Ok(()) };
        let (passed, wall_times) = WallTimes::after(Some(reading), &self.clock.system);
        let now = self.lessor.now();
        self.clock.adopt(wall_times, now);

        let aged = if self.ages_while_closed { passed } else { Duration::ZERO };
        let mut expired = Vec::new();
        let mut shortened = Vec::new();
        for (&id, &deadline_micros) in saved.ids.iter().zip(&saved.deadlines_micros) {
            let left = reading.time_until(deadline_micros).saturating_sub(aged);
            if left.is_zero() {
                self.lessor.shorten(id, now);
                expired.push(id);
            } else if self.ages_while_closed && left.as_secs() <= MAX_TTL_SECONDS.unsigned_abs() {
                self.lessor.shorten(id, now + left);
                shortened.push(id);
            }
        }
        self.revoke_all(&expired)?;
        self.store_deadlines(&shortened)
    }
}
