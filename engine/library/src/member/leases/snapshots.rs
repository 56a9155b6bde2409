//! Saves the deadlines of leases with a snapshot, and restores them. The leases themselves have their full TTL there.

use engine::{Store, View};
use prost::Message as _;
use state::lease::{ClockReading, StoredLease};
use state::snapshot;

use super::Leases;

/// A record then has about 1 MiB.
const LEASES_PER_RECORD: usize = 1 << 16;

/// One record of a snapshot. The deadlines are on the reading's clock.
#[derive(Clone, Debug, Default)]
struct SavedDeadlines {
    reading: Option<ClockReading>,
    ids: Vec<i64>,
    deadlines_micros: Vec<u64>,
    /// It is empty up to 0.6.0.
    rounding_millis: Vec<u64>,
}

api::message!(SavedDeadlines {
    1 => reading: optional message,
    2 => ids: packed int64,
    3 => deadlines_micros: packed uint64,
    4 => rounding_millis: packed uint64,
});

impl Leases {
    /// The deadlines of the leases in a view that was just taken, as records for a snapshot.
    pub(crate) fn save_deadlines(&self, view: &View) -> Result<Vec<Vec<u8>>, engine::Error> {
        let now = self.deadlines.now();
        let empty =
            SavedDeadlines { reading: Some(self.deadlines.clock.read()), ..SavedDeadlines::default() };
        let mut records = Vec::new();
        let mut saved = empty.clone();
        StoredLease::for_each(view.contents(), |lease| {
            let Some(deadline_micros) = now.deadline_of(&lease) else { return Ok(()) };
            saved.ids.push(lease.id);
            saved.deadlines_micros.push(deadline_micros);
            saved.rounding_millis.push(lease.rounding_millis);
            if saved.ids.len() == LEASES_PER_RECORD {
                records.push(std::mem::replace(&mut saved, empty.clone()).encode_to_vec());
            }
            Ok(())
        })?;
        records.extend((!saved.ids.is_empty()).then(|| saved.encode_to_vec()));
        Ok(records)
    }
}

/// Durably adds the records of a snapshot to the store that is being restored from it, as if that had been closed at the
/// time of the snapshot.
pub(crate) fn restore_deadlines(store: &mut Store, records: &[Vec<u8>]) -> Result<(), snapshot::Error> {
    // A lease without a valid record keeps its full TTL.
    for saved in records.iter().filter_map(|record| SavedDeadlines::decode(&record[..]).ok()) {
        let Some(reading) = saved.reading else { continue };
        for (index, (&id, &deadline_micros)) in saved.ids.iter().zip(&saved.deadlines_micros).enumerate() {
            let Some(old) = StoredLease::read(store.contents(), id)? else { continue };
            let rounding_millis = saved.rounding_millis.get(index).copied().unwrap_or(0);
            StoredLease { rounding_millis, ..old }.until(deadline_micros).replace(&old, store)?;
        }
        ClockReading { continues: true, has_all_deadlines: false, ..reading }.store(store)?;
        snapshot::checkpoint_if_needed(store)?;
    }
    Ok(store.checkpoint_now()?)
}
