//! Compression of values, one at a time, with dictionaries that the store learns from its own data.
//!
//! A write appends plain records, so apply and synced watchers pay nothing. Once enough closed extents have
//! accumulated, the background writer compresses them before they are written (`job.rs`), and the store replaces them
//! with fewer, repacked extents (`schedule.rs`). Only the value field of a record changes (`value.rs`). So keys, links
//! and lengths are read without decompressing, and one value needs only its record and its dictionary.
//!
//! A value is stored as literals and copies from its dictionary (`sequences.rs`). A dictionary is a series of sample
//! values (`encoder.rs`). It only grows at its end, while new kinds of values appear, so earlier values stay readable.
//! A full dictionary is followed by a new one. A reader uses a dictionary in place, in the tree of its own view, so
//! it makes no copy, and an old view keeps its dictionaries.
//!
//! The sweep copies compressed values to the base as they are. After the extents, a rewrite passes over the partitions
//! (`job.rs`).
//!
//! The writer's part is the [`Compressor`]. The methods of `Store` that call it are in `store_calls.rs`.
//!
//! # Crash safety
//!
//! New extents, their dictionary and its reference count (`dictionaries.rs`) enter the tree between two publishes. So a
//! checkpoint contains all of them or none. A dictionary is deleted together with the last record that names it. The
//! position of the jobs (`progress.rs`) is in the same checkpoint, so a restart resumes there.

mod dictionaries;
mod dictionary_cache;
mod encoder;
mod group;
mod job;
mod progress;
mod retained;
mod schedule;
mod sequences;
mod store_calls;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(test)]
mod tests;
mod value;

use std::sync::Arc;

use base::mutants::fault;
pub(crate) use dictionaries::{Usage, check_entry};
pub(crate) use dictionary_cache::LastDictionary;
pub(crate) use job::{Job, JobDone};
pub(crate) use progress::Progress;
pub(crate) use retained::Retained;
pub(crate) use schedule::{Compressor, OldDictionaries};
pub use value::StoredRecord;

/// Shorter values stay plain: decompressing one would take longer than finding it, and save few bytes.
const MIN_VALUE_BYTES: usize = 320;
/// The maximum length of a dictionary.
const MAX_DICTIONARY_BYTES: usize = 1 << 20;

/// What a store compresses: see [`Store::set_compression`](crate::Store::set_compression).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compression {
    /// The values of keys with these prefixes stay plain, and never enter a dictionary.
    pub uncompressed_prefixes: Arc<[Vec<u8>]>,
    /// Compression waits for this many bytes of new history, which are also what a dictionary learns from.
    pub min_batch_bytes: usize,
    /// Only values that are compressed already are compressed again.
    pub(crate) keeps_plain_values: bool,
    /// See [`Compression::only_in_large_store`].
    pub(crate) waits_for_large_store: bool,
}

impl Compression {
    /// Compresses the values of all keys that have none of these prefixes.
    pub fn except(prefixes: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Compression {
        let uncompressed_prefixes = prefixes.into_iter().map(Into::into).collect();
        Compression {
            uncompressed_prefixes,
            min_batch_bytes: 1 << 20,
            keeps_plain_values: false,
            waits_for_large_store: false,
        }
    }

    /// Compresses only once the store takes half of the memory, or has compressed values. In a smaller store,
    /// compression saves no read from the device, and decompression makes reads twice as slow. It needs
    /// [maintenance](crate::Schedules).
    #[must_use]
    pub fn only_in_large_store(self) -> Compression {
        Compression { waits_for_large_store: true, ..self }
    }

    fn accepts(&self, key: &[u8], value_bytes: usize) -> bool {
        fault!(EngineFault::SecretSampled, return value_bytes >= MIN_VALUE_BYTES);
        value_bytes >= MIN_VALUE_BYTES
            && !self.uncompressed_prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}
