//! Saves the deadlines of leases with a snapshot, and restores them. The leases themselves have their full TTL there.

use std::time::Duration;

use api::leasepb;
use engine::{Store, SystemBucket, View};
use prost::Message as _;
use state::lease::{CLOCK_KEY, ClockReading, ExactDeadline, seconds_rounded_up};
use state::snapshot;

use super::Leases;
use super::clock::micros;

/// The term of the entries with which the log of a restored member begins. Each opening has a later one.
const RESTORED_TERM: u64 = 1;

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

impl Leases {
    /// The deadlines of the leases in a view that was just taken, as records for a snapshot.
    pub(crate) fn save_deadlines(&self, view: &View) -> Result<Vec<Vec<u8>>, engine::Error> {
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
}

/// Durably adds the records of a snapshot to the store that is being restored from it, as if that had been closed at the
/// time of the snapshot. Unless leases age while it is closed, only those get a deadline that had expired by then.
pub(crate) fn restore_deadlines(
    store: &mut Store,
    records: &[Vec<u8>],
    ages_while_closed: bool,
) -> Result<(), snapshot::Error> {
    // A lease without a valid record keeps its full TTL.
    for saved in records.iter().filter_map(|record| SavedDeadlines::decode(&record[..]).ok()) {
        let Some(reading) = saved.reading else { continue };
        for (&id, &deadline_micros) in saved.ids.iter().zip(&saved.deadlines_micros) {
            let left = reading.time_until(deadline_micros);
            if ages_while_closed || left.is_zero() {
                store_time_left(store, id, left)?;
            }
        }
        let reading =
            ClockReading { clock_id: RESTORED_TERM, elapsed_micros: 0, term: RESTORED_TERM, ..reading };
        store.system_put(SystemBucket::Meta, CLOCK_KEY, &reading.encode_to_vec())?;
        snapshot::checkpoint_if_needed(store)?;
    }
    Ok(store.checkpoint_now()?)
}

fn store_time_left(store: &mut Store, id: i64, left: Duration) -> Result<(), engine::Error> {
    let key = id.to_be_bytes();
    let Some(stored) = store.system_get(SystemBucket::Lease, &key)? else { return Ok(()) };
    let Ok(lease) = leasepb::Lease::decode(stored) else { return Ok(()) };
    // The value 0 would mean the full TTL.
    let remaining_ttl = seconds_rounded_up(left).min(lease.ttl).max(1);
    let deadline = ExactDeadline { clock_id: RESTORED_TERM, micros: micros(left) };
    let record = deadline.record_of(leasepb::Lease { remaining_ttl, ..lease });
    store.system_put(SystemBucket::Lease, &key, &record)
}
