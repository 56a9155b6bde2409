//! What the library stores about a whole store, such as its options: entries of the bucket `meta`.
//!
//! A snapshot carries them in its own bucket `meta`. In the log, a record is a further field of a lease checkpoint without
//! leases. So a server can pass both to any peer: etcd and earlier releases ignore them.

use bytes::Bytes;
use engine::{Store, SystemBucket};
use prost::Message as _;

use crate::kv::{Operation, Proposal};
use crate::snapshot::is_library_key;

/// A request that sets one record.
#[derive(Clone, Debug, Default)]
pub struct LibraryRecord {
    pub key: Bytes,
    pub value: Bytes,
}

api::message!(LibraryRecord { 20011 => key: bytes, 20012 => value: bytes });

impl LibraryRecord {
    /// The operation of its entry.
    pub const OPERATION: Operation = Operation::LeaseCheckpoint;

    /// The record that an entry of the log sets, if any.
    pub fn of_entry(entry: &Bytes) -> Option<LibraryRecord> {
        if Proposal::operation_of(entry) != Some(LibraryRecord::OPERATION) {
            return None;
        }
        LibraryRecord::of_request(Proposal::decode(entry.clone()).ok()?.body)
    }

    fn of_request(body: Bytes) -> Option<LibraryRecord> {
        LibraryRecord::decode(body).ok().filter(|record| is_library_key(&record.key))
    }
}

/// Stores the record of a lease checkpoint, if it has one.
pub(crate) fn apply(store: &mut Store, body: Bytes) -> Result<(), engine::Error> {
    let Some(LibraryRecord { key, value }) = LibraryRecord::of_request(body) else { return Ok(()) };
    store.system_put(SystemBucket::Meta, &key, &value)
}
