//! What the library stores about a whole store, such as its options: entries of the bucket `meta`.
//!
//! A snapshot carries them in its own bucket `meta`. In the log, a record is a further field of a lease checkpoint without
//! leases. So a server can pass both to any peer: etcd and earlier releases ignore them.

use bytes::Bytes;
use engine::{Contents, Store, SystemBucket};
use prost::Message as _;

use crate::compression::Compression;
use crate::kv::{Operation, Proposal};
use crate::lost_revisions;
use crate::snapshot::is_library_key;

/// A request that sets one record.
#[derive(Clone, prost::Message)]
pub struct LibraryRecord {
    #[prost(bytes = "bytes", tag = "20011")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "20012")]
    pub value: Bytes,
}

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
    if key == lost_revisions::PENDING_KEY {
        return lost_revisions::end_pending(store, &value);
    }
    store.system_put(SystemBucket::Meta, &key, &value)
}

/// The key of the options that a store remembers.
pub const OPTIONS_KEY: &[u8] = b"library/options";
/// The value of [`FileOptions::compression`] if that is turned off.
pub const COMPRESSION_OFF: u32 = 2;
/// The bits that a mode of files must have, and those that it may have.
pub const OWNER_READ_WRITE: u32 = 0o600;
pub const ALL_READ_WRITE: u32 = 0o666;

/// The fields of those options that a server follows too. One that was never named is 0.
#[derive(Clone, prost::Message)]
pub struct FileOptions {
    #[prost(uint32, tag = "3")]
    pub compression: u32,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub uncompressed_prefixes: Vec<Bytes>,
    #[prost(uint32, tag = "5")]
    pub file_mode: u32,
}

impl FileOptions {
    pub fn load(contents: Contents<'_>) -> Result<FileOptions, engine::Error> {
        let stored = contents.system_get(SystemBucket::Meta, OPTIONS_KEY)?;
        Ok(stored.and_then(|stored| FileOptions::decode(stored).ok()).unwrap_or_default())
    }

    /// `compression` without what these options exclude.
    pub fn restrict(&self, compression: Compression) -> Compression {
        let allowed =
            if self.compression == COMPRESSION_OFF { compression.enabled(false) } else { compression };
        self.uncompressed_prefixes.iter().fold(allowed, |allowed, prefix| {
            if allowed.is_secret(prefix) {
                allowed
            } else {
                allowed.with_uncompressed_prefix(prefix.to_vec())
            }
        })
    }
}

/// The mode that a stored number stands for, if one was named.
pub fn file_mode(stored: u32) -> Option<u32> {
    (stored != 0).then_some(stored & ALL_READ_WRITE | OWNER_READ_WRITE)
}
