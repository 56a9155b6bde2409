//! A copy of a store as a stream of its tree's entries, with compressed values as they are stored.
//!
//! ```text
//! header      magic 8 | version u32 | length of the whole stream u64 | the state (`state.rs`) 256 | checksum u32
//! each entry  bucket u8 | 1 if it is live u8 | key length u16 | value length u32 | key | value | checksum u32
//! ```
//!
//! Numbers are little endian, and each checksum is the CRC-32 of the header or entry before it. Entries ascend by
//! bucket and key, except that the bucket `dropped` is the first: the receiver compares it with each extent as that
//! arrives. The open extent is an ordinary entry. Pages are not copied, so the copy has no free space, and the work on
//! both sides follows the stored bytes.

mod import;
#[cfg(test)]
mod tests;

use std::io;

pub use import::{ImportError, StoredImport};

use crate::btree::{CopyingCursor, Weight};
use crate::error::Error;
use crate::limits::USER_META_BYTES;
use crate::mvcc::layout::extent::{self, Extent, HEAD_BYTES};
use crate::mvcc::read::records::{parse_extent, record_in, revision_of};
use crate::mvcc::{Contents, View};
use crate::schema::{self, Bucket};

const MAGIC: &[u8; 8] = b"\x8aGRVCOPY";
const HEADER_BYTES: usize = MAGIC.len() + 4 + 8 + USER_META_BYTES;
const ENTRY_HEADER_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;

/// A view prepared for copying. It prevents the reuse of the view's pages until it is dropped.
pub struct StoredForm {
    view: View,
    bytes: u64,
}

impl StoredForm {
    /// Stores exchange this form only at the same version. Raise it with every change of this stream, of the state, or
    /// of the entries of any bucket.
    pub const VERSION: u32 = 2;

    /// The length of a stream that begins with `start`, if it has this form.
    pub fn declared_bytes(start: &[u8]) -> Option<u64> {
        Some(u64::from_le_bytes(*start.strip_prefix(MAGIC)?.get(4..)?.first_chunk()?))
    }

    /// Computes the length. This reads the leaves of the tree, but no extent.
    pub fn of(view: View) -> Result<StoredForm, Error> {
        let mut bytes = (HEADER_BYTES + CHECKSUM_BYTES) as u64;
        let mut add =
            |key: usize, value: usize| bytes += (ENTRY_HEADER_BYTES + key + value + CHECKSUM_BYTES) as u64;
        let contents = view.contents();
        for (bucket, _) in schema::ALL {
            each_entry::<Error>(&contents, bucket, |cursor| {
                add(cursor.key().len(), cursor.value_len());
                Ok(())
            })?;
        }
        if let Some(open) = contents.open_extent() {
            add(open.first.to_key().len(), HEAD_BYTES + open.bytes());
        }
        Ok(StoredForm { view, bytes })
    }

    /// The length of the stream.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether compressed values make the stream so short that compressing it again would gain little.
    #[doc(hidden)]
    pub fn is_compressed(&self) -> bool {
        self.bytes < self.view.data_bytes() / 2
    }

    /// Passes verified copies of all entries to `sink`, and tells it which bytes may hold a secret: all that belong to a
    /// key with one of the prefixes, and the system buckets.
    pub fn write<E: From<Error> + From<io::Error>>(
        &self,
        secret_prefixes: &[Vec<u8>],
        mut sink: impl FnMut(&[u8], bool) -> io::Result<()>,
    ) -> Result<(), E> {
        let contents = self.view.contents();
        let state = self.view.state().encode();
        let mut emit = |parts: &[&[u8]], is_secret: bool| {
            let mut checksum = crc32fast::Hasher::new();
            for part in parts {
                checksum.update(part);
                sink(part, is_secret)?;
            }
            sink(&checksum.finalize().to_le_bytes(), is_secret)
        };
        emit(&[MAGIC, &Self::VERSION.to_le_bytes(), &self.bytes.to_le_bytes(), &state], false)?;
        let is_secret = |key: &[u8]| secret_prefixes.iter().any(|prefix| key.starts_with(prefix));
        let mut emit_entry = |bucket: Bucket, weight: Weight, key: &[u8], value: &[u8]| -> Result<(), E> {
            let has_secret = match bucket {
                schema::KEYS => is_secret(key),
                schema::REVISIONS if secret_prefixes.is_empty() => false,
                schema::REVISIONS => has_key(&parse_extent(revision_of(key)?, value)?, is_secret)?,
                schema::DROPPED | schema::DICTIONARIES => false,
                _ => true,
            };
            let mut header = [bucket.0, u8::from(weight == Weight::Live), 0, 0, 0, 0, 0, 0];
            header[2..4].copy_from_slice(&u16::try_from(key.len()).expect("keys are short").to_le_bytes());
            header[4..]
                .copy_from_slice(&u32::try_from(value.len()).expect("values are below 4 GiB").to_le_bytes());
            Ok(emit(&[&header, key, value], has_secret)?)
        };
        let mut buckets = schema::ALL.map(|(bucket, _)| bucket);
        buckets.sort_by_key(|bucket| position(*bucket));
        for bucket in buckets {
            each_entry(&contents, bucket, |cursor| {
                cursor.load()?;
                emit_entry(bucket, cursor.weight(), cursor.key(), cursor.value())
            })?;
            if let Some((open, weight)) =
                contents.open_extent_with_weight().filter(|_| bucket == schema::REVISIONS)
            {
                let last = open.last().expect("the writer has built the open extent");
                let span =
                    u32::try_from(last.main - open.first.main).expect("the span fits a directory entry");
                let (records, directory) = open.parts();
                let value = [&extent::head(open.len(), span), records, directory].concat();
                emit_entry(bucket, weight, &open.first.to_key(), &value)?;
            }
        }
        Ok(())
    }
}

/// Orders the buckets in the stream.
fn position(bucket: Bucket) -> (bool, Bucket) {
    (bucket != schema::DROPPED, bucket)
}

/// Leaves out an older version of the open extent, which the tree may hold under the same key.
fn each_entry<E: From<Error>>(
    contents: &Contents<'_>,
    bucket: Bucket,
    mut each: impl FnMut(&mut CopyingCursor<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let end = contents.open_extent().filter(|_| bucket == schema::REVISIONS).map(|open| open.first.to_key());
    let mut cursor = contents.copying_cursor(bucket);
    let mut found = cursor.seek(&[])?;
    while found && end.is_none_or(|end| *cursor.key() < end[..]) {
        each(&mut cursor)?;
        found = cursor.next()?;
    }
    Ok(())
}

fn has_key(extent: &Extent<'_>, matches: impl Fn(&[u8]) -> bool) -> Result<bool, Error> {
    for index in 0..extent.len() {
        if record_in(extent, index)?.key().is_none_or(&matches) {
            return Ok(true);
        }
    }
    Ok(false)
}
