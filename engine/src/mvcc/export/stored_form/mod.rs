//! A copy of a store as a stream of its tree's entries, with compressed values as they are stored.
//!
//! ```text
//! header      magic 8 | version u32 | length of the whole stream u64 | the state (`state.rs`) 256 | checksum u32
//! each entry  bucket u8 | weight u8 | key length u16 | value length u32 | key | value | checksum u32
//! ```
//!
//! Numbers are little endian, and each checksum is the CRC-32 of the header or entry before it. Entries ascend by
//! bucket and key, except that the bucket `dropped` is the first: the receiver compares it with each extent as that
//! arrives. The open extent is an ordinary entry. Pages are not copied, so the copy has no free space, and the work on
//! both sides follows the stored bytes. The runs of the base are ordinary values, so the copy is swept as far as its
//! original.

mod import;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;

pub use import::{ImportError, StoredImport};

use super::Steps;
use crate::btree::{CopyingCursor, Weight};
use crate::error::Error;
use crate::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES, USER_META_BYTES};
use crate::mvcc::base::layers::run_value_may_have;
use crate::mvcc::layout::extent::{self, EXTENT_HEADER_BYTES, Extent};
use crate::mvcc::read::records::{parse_extent, record_in, revision_of};
use crate::mvcc::{Contents, View};
use crate::schema::{self, Bucket};

const MAGIC: &[u8; 8] = b"\x8aGRVCOPY";
const CHECKSUM_BYTES: usize = 4;

// The fields of the stream's header, after the magic number.
const VERSION_FIELD: Range<usize> = 8..12;
const LENGTH_FIELD: Range<usize> = 12..20;
const STATE_FIELD: Range<usize> = 20..20 + USER_META_BYTES;
const HEADER_BYTES: usize = STATE_FIELD.end;

// The fields of an entry's header.
const BUCKET_AT: usize = 0;
const WEIGHT_AT: usize = 1;
const KEY_LEN_FIELD: Range<usize> = 2..4;
const VALUE_LEN_FIELD: Range<usize> = 4..8;
const ENTRY_HEADER_BYTES: usize = VALUE_LEN_FIELD.end;

/// The weights by their numbers in the stream.
const WEIGHTS: [Weight; 4] = [Weight::Dead, Weight::Live, Weight::Hiding, Weight::Replacing];

/// What precedes the key and the value of an entry.
struct EntryHeader {
    bucket: Bucket,
    weight: Weight,
    key_len: usize,
    value_len: usize,
}

impl EntryHeader {
    fn encode(&self) -> [u8; ENTRY_HEADER_BYTES] {
        let key_len = u16::try_from(self.key_len).expect("keys are short");
        let value_len = u32::try_from(self.value_len).expect("values are below 4 GiB");
        let mut bytes = [0; ENTRY_HEADER_BYTES];
        bytes[BUCKET_AT] = self.bucket.0;
        bytes[WEIGHT_AT] =
            WEIGHTS.iter().position(|weight| *weight == self.weight).expect("all are listed") as u8;
        bytes[KEY_LEN_FIELD].copy_from_slice(&key_len.to_le_bytes());
        bytes[VALUE_LEN_FIELD].copy_from_slice(&value_len.to_le_bytes());
        bytes
    }

    /// `None` if a field is out of range.
    fn decode(bytes: &[u8; ENTRY_HEADER_BYTES]) -> Option<EntryHeader> {
        let bucket = Bucket(bytes[BUCKET_AT]);
        let weight = *WEIGHTS.get(usize::from(bytes[WEIGHT_AT]))?;
        let key_len = usize::from(u16::from_le_bytes(bytes[KEY_LEN_FIELD].try_into().expect("two bytes")));
        let value_len = u32::from_le_bytes(bytes[VALUE_LEN_FIELD].try_into().expect("four bytes")) as usize;
        let is_valid = usize::from(bucket.0) < schema::ALL.len()
            && key_len <= MAX_KEY_BYTES
            && value_len <= MAX_VALUE_BYTES;
        is_valid.then_some(EntryHeader { bucket, weight, key_len, value_len })
    }
}

/// A view prepared for copying. It prevents the reuse of the view's pages until it is dropped.
pub struct StoredForm {
    view: View,
    bytes: u64,
}

impl StoredForm {
    /// Stores exchange this form only at the same version. Raise it with every change of this stream, of the state, or
    /// of the entries of any bucket.
    pub const VERSION: u32 = 3;

    /// The length of a stream that begins with `start`, if it has this form.
    pub fn declared_bytes(start: &[u8]) -> Option<u64> {
        if !start.starts_with(MAGIC) {
            return None;
        }
        let length = start.get(LENGTH_FIELD)?;
        Some(u64::from_le_bytes(length.try_into().expect("eight bytes")))
    }

    /// Computes the length. This reads the leaves of the tree, but no extent.
    pub fn of(view: View) -> Result<StoredForm, Error> {
        let mut bytes = (HEADER_BYTES + CHECKSUM_BYTES) as u64;
        let mut add =
            |key: usize, value: usize| bytes += (ENTRY_HEADER_BYTES + key + value + CHECKSUM_BYTES) as u64;
        let contents = view.contents();
        for (bucket, _) in schema::ALL {
            let mut entries = Entries::of(&contents, bucket);
            while let Some(cursor) = entries.try_next()? {
                add(cursor.key().len(), cursor.value_len());
            }
        }
        if let Some(open) = contents.open_extent() {
            add(open.first.to_key().len(), EXTENT_HEADER_BYTES + open.bytes());
        }
        Ok(StoredForm { view, bytes })
    }

    /// The length of the stream.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether compressed values make the stream so short that compressing it again would gain little.
    pub fn is_compressed(&self) -> bool {
        self.bytes < self.view.data_bytes() / 2
    }

    /// Passes verified copies of all entries to `sink`, and tells it which bytes may hold a secret: all that belong to a
    /// key with one of the prefixes, and the system buckets.
    pub fn write<E: From<Error> + From<io::Error>>(
        &self,
        secret_prefixes: &[Vec<u8>],
        sink: impl FnMut(&[u8], bool) -> io::Result<()>,
    ) -> Result<(), E> {
        Steps::run_all(self.write_in_steps(secret_prefixes, sink))
    }

    /// Like [`StoredForm::write`], in [`Steps`].
    pub async fn write_in_steps<E: From<Error> + From<io::Error>>(
        &self,
        secret_prefixes: &[Vec<u8>],
        mut sink: impl FnMut(&[u8], bool) -> io::Result<()>,
    ) -> Result<(), E> {
        let contents = self.view.contents();
        // The receiver has files of its own to erase.
        let mut state = *self.view.state();
        state.erased = crate::mvcc::Erased::default();
        let state = state.encode();
        let mut emit = |parts: &[&[u8]], is_secret: bool| {
            let mut checksum = crc32fast::Hasher::new();
            for part in parts {
                checksum.update(part);
                sink(part, is_secret)?;
            }
            sink(&checksum.finalize().to_le_bytes(), is_secret)
        };
        let is_secret = false;
        emit(&[MAGIC, &Self::VERSION.to_le_bytes(), &self.bytes.to_le_bytes(), &state], is_secret)?;

        let mut emit_entry = |bucket: Bucket, weight: Weight, key: &[u8], value: &[u8]| -> Result<(), E> {
            let is_secret = may_have_secret(secret_prefixes, bucket, key, value)?;
            let header = EntryHeader { bucket, weight, key_len: key.len(), value_len: value.len() };
            emit(&[&header.encode(), key, value], is_secret)?;
            Ok(())
        };
        let mut buckets = schema::ALL.map(|(bucket, _)| bucket);
        buckets.sort_by_key(|bucket| position(*bucket));
        let mut steps = Steps::default();
        for bucket in buckets {
            let mut entries = Entries::of(&contents, bucket);
            while let Some(cursor) = entries.try_next()? {
                cursor.load()?;
                emit_entry(bucket, cursor.weight(), cursor.key(), cursor.value())?;
                steps.add(ENTRY_HEADER_BYTES + cursor.key().len() + cursor.value_len()).await;
            }
            if bucket == schema::REVISIONS
                && let Some((open, weight)) = contents.open_extent_with_weight()
            {
                emit_entry(bucket, weight, &open.first.to_key(), &as_closed(&open))?;
            }
        }
        Ok(())
    }
}

/// The bytes that the open extent would have if it were closed now.
fn as_closed(open: &Extent<'_>) -> Vec<u8> {
    let last = open.last().expect("the writer has built the open extent");
    let span = u32::try_from(last.main - open.first.main).expect("the span fits a directory entry");
    [&extent::header(open.len(), span), open.encoded_records(), open.encoded_directory()].concat()
}

/// Whether an entry may have bytes of a key with one of the prefixes, or of a system bucket.
fn may_have_secret(prefixes: &[Vec<u8>], bucket: Bucket, key: &[u8], value: &[u8]) -> Result<bool, Error> {
    let is_secret = |key: &[u8]| prefixes.iter().any(|prefix| key.starts_with(prefix));
    match bucket {
        schema::KEYS => Ok(is_secret(key)),
        schema::REVISIONS | schema::RUNS if prefixes.is_empty() => Ok(false),
        schema::RUNS => run_value_may_have(key, value, is_secret),
        schema::REVISIONS => has_key(&parse_extent(revision_of(key)?, value)?, is_secret),
        schema::DROPPED | schema::DICTIONARIES | schema::KEPT_RECORDS => Ok(false),
        _ => Ok(true),
    }
}

/// Orders the buckets in the stream.
fn position(bucket: Bucket) -> (bool, Bucket) {
    (bucket != schema::DROPPED, bucket)
}

/// The entries of a bucket. Leaves out an older version of the open extent, which the tree may hold under the same key.
struct Entries<'v> {
    cursor: CopyingCursor<'v>,
    end: Option<Vec<u8>>,
    has_started: bool,
}

impl<'v> Entries<'v> {
    fn of(contents: &Contents<'v>, bucket: Bucket) -> Entries<'v> {
        let end = match contents.open_extent() {
            Some(open) if bucket == schema::REVISIONS => Some(open.first.to_key().to_vec()),
            _ => None,
        };
        Entries { cursor: contents.copying_cursor(bucket), end, has_started: false }
    }

    /// The cursor at the first or the next entry.
    fn try_next(&mut self) -> Result<Option<&mut CopyingCursor<'v>>, Error> {
        let found = if self.has_started { self.cursor.next()? } else { self.cursor.seek(&[])? };
        self.has_started = true;
        let is_entry = found && self.end.as_deref().is_none_or(|end| self.cursor.key() < end);
        Ok(is_entry.then_some(&mut self.cursor))
    }
}

fn has_key(extent: &Extent<'_>, matches: impl Fn(&[u8]) -> bool) -> Result<bool, Error> {
    for index in 0..extent.len() {
        if record_in(extent, index)?.key().is_none_or(&matches) {
            return Ok(true);
        }
    }
    Ok(false)
}
