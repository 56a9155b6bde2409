//! The records of leases with the library's deadlines, and their index by time. etcd ignores the further fields.
//!
//! ```text
//!   bucket lease:  id                                    -> StoredLease
//!   bucket meta:   "due/", deadline (8 bytes), id (8 bytes) -> nothing
//! ```
//!
//! A deadline is a time of the lease clock (`clock.rs`). A record has one exactly if the index has it, so records change
//! only through [`StoredLease::replace`] and [`StoredLease::remove`]. It also has a remaining TTL then. A server clears
//! that before it acknowledges a renewal, which removes the deadline too.

use std::time::Duration;

use engine::{Contents, Error, Store, SystemBucket};
use prost::Message as _;

use super::{ClockReading, MAX_TTL_SECONDS, seconds_rounded_up};

const INDEX_PREFIX: &[u8] = b"due/";

/// A `leasepb::Lease` with the library's fields.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StoredLease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// In seconds, rounded up.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
    /// Up to 0.6.0 a deadline had the id of its clock, and no index.
    #[prost(uint64, tag = "20001")]
    pub old_clock_id: u64,
    #[prost(uint64, tag = "20002")]
    pub old_deadline_micros: u64,
    /// 0 for none.
    #[prost(uint64, tag = "20003")]
    pub deadline_micros: u64,
    /// By how much `ttl` is rounded up.
    #[prost(uint64, tag = "20004")]
    pub rounding_millis: u64,
}

/// Further fields of a `LeaseGrantRequest`, as in [`StoredLease`].
#[derive(Clone, Copy, prost::Message)]
pub struct GrantTimes {
    #[prost(uint64, tag = "20003")]
    pub deadline_micros: u64,
    #[prost(uint64, tag = "20004")]
    pub rounding_millis: u64,
}

/// Further fields of a `LeaseCheckpointRequest`. A list is empty, or has a deadline for each checkpoint.
#[derive(Clone, prost::Message)]
pub struct CheckpointTimes {
    #[prost(message, optional, tag = "20001")]
    pub reading: Option<ClockReading>,
    /// Only in logs of 0.5.0 and 0.6.0.
    #[prost(uint64, repeated, tag = "20002")]
    pub old_deadlines_micros: Vec<u64>,
    #[prost(uint64, repeated, tag = "20003")]
    pub deadlines_micros: Vec<u64>,
}

/// A place in the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Due {
    pub deadline_micros: u64,
    /// The bits of the lease's id.
    id: u64,
}

impl StoredLease {
    /// A new lease. The TTL must be whole milliseconds, and at most [`MAX_TTL_SECONDS`].
    pub fn new(id: i64, ttl: Duration, deadline_micros: u64) -> StoredLease {
        let seconds = seconds_rounded_up(ttl).max(1);
        let rounding_millis = seconds.unsigned_abs() * 1000 - ttl.as_millis() as u64;
        StoredLease { id, ttl: seconds, rounding_millis, ..StoredLease::default() }.until(deadline_micros)
    }

    /// The same lease with another deadline.
    pub fn until(self, deadline_micros: u64) -> StoredLease {
        StoredLease {
            remaining_ttl: self.ttl.max(1),
            deadline_micros: deadline_micros.max(1),
            rounding_millis: self.rounding_millis,
            ..self.without_deadline(0)
        }
    }

    /// The same lease as etcd stores it.
    pub fn without_deadline(self, remaining_ttl: i64) -> StoredLease {
        StoredLease { id: self.id, ttl: self.ttl, remaining_ttl, ..StoredLease::default() }
    }

    pub fn exact_ttl(&self) -> Duration {
        let seconds = Duration::from_secs(self.ttl.clamp(0, MAX_TTL_SECONDS).unsigned_abs());
        seconds.saturating_sub(Duration::from_millis(self.rounding_millis))
    }

    /// The deadline of an earlier release, if it is on the clock of this reading.
    pub fn old_deadline(&self, reading: &ClockReading) -> Option<u64> {
        (self.old_clock_id == reading.clock_id).then_some(self.old_deadline_micros)
    }

    /// The deadline of any release, if it is on the clock of this reading.
    pub fn deadline(&self, reading: &ClockReading) -> Option<u64> {
        Some(self.deadline_micros).filter(|deadline| *deadline != 0).or(self.old_deadline(reading))
    }

    /// The record is verified like a key of `contents`.
    #[inline]
    pub fn read(contents: Contents<'_>, id: i64) -> Result<Option<StoredLease>, Error> {
        let record = contents.system_lookup(SystemBucket::Lease, &id.to_be_bytes())?;
        Ok(record.and_then(|record| StoredLease::decode(record).ok()))
    }

    /// Visits all leases.
    pub fn for_each(
        contents: Contents<'_>,
        mut visit: impl FnMut(StoredLease) -> Result<(), Error>,
    ) -> Result<(), Error> {
        contents.system_entries(SystemBucket::Lease, |_, record| {
            StoredLease::decode(record).map_or(Ok(()), &mut visit)
        })
    }

    /// Stores this record in place of `old`, which is the default for a new lease.
    pub fn replace(&self, old: &StoredLease, store: &mut Store) -> Result<(), Error> {
        if let Some(due) = old.due() {
            store.system_delete(SystemBucket::Meta, &due.key())?;
        }
        store.system_put(SystemBucket::Lease, &self.id.to_be_bytes(), &self.encode_to_vec())?;
        if let Some(due) = self.due() {
            return store.system_put(SystemBucket::Meta, &due.key(), b"");
        }
        match ClockReading::stored(store.contents())? {
            Some(reading) if reading.has_all_deadlines => {
                ClockReading { has_all_deadlines: false, ..reading }.store(store)
            }
            _ => Ok(()),
        }
    }

    /// Deletes the record of a lease, if it exists.
    pub fn remove(store: &mut Store, id: i64) -> Result<(), Error> {
        if let Some(due) = StoredLease::read(store.contents(), id)?.and_then(|lease| lease.due()) {
            store.system_delete(SystemBucket::Meta, &due.key())?;
        }
        store.system_delete(SystemBucket::Lease, &id.to_be_bytes()).map(drop)
    }

    fn due(&self) -> Option<Due> {
        (self.deadline_micros != 0).then(|| Due::new(self.deadline_micros, self.id))
    }
}

impl Due {
    pub fn new(deadline_micros: u64, id: i64) -> Due {
        Due { deadline_micros, id: id.cast_unsigned() }
    }

    /// The place after all leases with this deadline.
    pub fn end_of(deadline_micros: u64) -> Due {
        Due { deadline_micros, id: u64::MAX }
    }

    pub fn id(self) -> i64 {
        self.id.cast_signed()
    }

    /// Passes the later places in the index to `visit`, in their order, while that returns true.
    pub fn visit_later(
        self,
        contents: Contents<'_>,
        mut visit: impl FnMut(Due) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        contents.visit_system_keys(SystemBucket::Meta, &self.key(), |key| match Due::of_key(key) {
            Some(due) => Ok(due == self || visit(due)?),
            None => Ok(false),
        })
    }

    fn key(self) -> Vec<u8> {
        [INDEX_PREFIX, &self.deadline_micros.to_be_bytes(), &self.id.to_be_bytes()].concat()
    }

    fn of_key(key: &[u8]) -> Option<Due> {
        let (deadline, id) = key.strip_prefix(INDEX_PREFIX)?.split_first_chunk()?;
        Some(Due {
            deadline_micros: u64::from_be_bytes(*deadline),
            id: u64::from_be_bytes(id.try_into().ok()?),
        })
    }
}
