//! The deadlines that the library saves with its leases: records at the end of the bucket `meta`. Without leases it saves
//! one empty record, which shows who has written the file.
//!
//! ```text
//!   key:   "ttl/", the snapshot's consistent index (8 bytes), its term (8 bytes), the record's number (8 bytes)
//! ```
//!
//! Servers and earlier releases ignore them. But etcd copies them to its own snapshots, whose leases may have been
//! renewed since. The index and the term show that.

use base::thresholds::crossed;
use engine::{Applied, Contents, Store};
use prost::Message as _;

use crate::bolt::{Reader, Source};
use crate::lease::{ClockReading, StoredLease};
use crate::snapshot::{Error, checkpoint_if_needed, each_record};
use crate::thresholds::LEASES_PER_RECORD;

/// It follows all other keys of the bucket.
const PREFIX: &[u8] = b"ttl/";

/// One record. The deadlines are on the reading's clock.
#[derive(Clone, prost::Message)]
struct SavedDeadlines {
    #[prost(message, optional, tag = "1")]
    reading: Option<ClockReading>,
    #[prost(int64, repeated, tag = "2")]
    ids: Vec<i64>,
    #[prost(uint64, repeated, tag = "3")]
    deadlines_micros: Vec<u64>,
    /// It is empty up to 0.6.0.
    #[prost(uint64, repeated, tag = "4")]
    rounding_millis: Vec<u64>,
}

/// The records with the deadlines of all leases, on the clock of `reading`.
pub fn save_deadlines(
    contents: Contents<'_>,
    reading: ClockReading,
    deadline_of: impl Fn(&StoredLease) -> Option<u64>,
) -> Result<Vec<Vec<u8>>, engine::Error> {
    let empty = SavedDeadlines { reading: Some(reading), ..SavedDeadlines::default() };
    let mut records = Vec::new();
    let mut saved = empty.clone();
    StoredLease::for_each(contents, |lease| {
        let Some(deadline_micros) = deadline_of(&lease) else { return Ok(()) };
        if saved.ids.len() == LEASES_PER_RECORD.get() {
            crossed!(LEASES_PER_RECORD, saved = empty.clone());
            records.push(std::mem::replace(&mut saved, empty.clone()).encode_to_vec());
        }
        saved.ids.push(lease.id);
        saved.deadlines_micros.push(deadline_micros);
        saved.rounding_millis.push(lease.rounding_millis);
        Ok(())
    })?;
    records.push(if saved.ids.is_empty() { Vec::new() } else { saved.encode_to_vec() });
    Ok(records)
}

/// Adds the records of a snapshot to the store that is being restored from it, as if that had been closed at the time of
/// the snapshot.
pub(crate) fn restore_deadlines(store: &mut Store, records: &[Vec<u8>]) -> Result<(), Error> {
    // A lease without a valid record keeps its full TTL.
    for saved in records.iter().filter_map(|record| SavedDeadlines::decode(&record[..]).ok()) {
        let Some(reading) = saved.reading else { continue };
        for (index, (&id, &deadline_micros)) in saved.ids.iter().zip(&saved.deadlines_micros).enumerate() {
            let Some(old) = StoredLease::read(store.contents(), id)? else { continue };
            let rounding_millis = saved.rounding_millis.get(index).copied().unwrap_or(0);
            StoredLease { rounding_millis, ..old }.until(deadline_micros).replace(&old, store)?;
        }
        ClockReading { continues: true, has_all_deadlines: false, ..reading }.store(store)?;
        checkpoint_if_needed(store)?;
    }
    Ok(())
}

/// The key of a record. It must be written after all other keys.
pub(crate) fn deadlines_key(applied: Applied, number: u64) -> Vec<u8> {
    let numbers = [applied.index, applied.term, number].map(u64::to_be_bytes);
    [PREFIX, numbers.as_flattened()].concat()
}

/// The records that the library has saved in this snapshot file, if it has written it.
pub(crate) fn saved_deadlines<S: Source>(snapshot: &Reader<S>) -> Result<Vec<Vec<u8>>, Error> {
    let mut prefix = PREFIX.to_vec();
    let mut records = Vec::new();
    each_record(snapshot, "meta", |key, value| {
        if matches!(key, b"consistent_index" | b"term") {
            prefix.extend_from_slice(value);
        } else if key.split_last_chunk::<8>().is_some_and(|(start, _number)| start == prefix) {
            records.push(value.to_vec());
        }
        Ok(())
    })?;
    Ok(records)
}
