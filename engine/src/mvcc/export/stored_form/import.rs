//! Builds a store from its stored form, and verifies it in time that follows the stored bytes.
//!
//! | of | what is verified |
//! |---|---|
//! | the stream | its length, and the checksum, size and order of each entry |
//! | each head, extent, record and dictionary | its format, and that no revision is later than the store's |
//! | the whole store | the counts of references to dictionaries, of keys with a lease, and of dropped records |
//! | the sorted base | all that its audit checks, which reads it in key order |
//! | a sample of keys | that the head leads to the record of that key, whose value decompresses |
//!
//! Checking every head against its record would read the history in random order.

use std::io::{self, Read};

use super::{
    CHECKSUM_BYTES, ENTRY_HEADER_BYTES, EntryHeader, HEADER_BYTES, MAGIC, STATE_FIELD, StoredForm,
    VERSION_FIELD, position,
};
use crate::btree::Weight;
use crate::error::Error;
use crate::limits::MAX_INLINE_BYTES;
use crate::mvcc::base::layers::partition_for_copy;
use crate::mvcc::check::{self, History};
use crate::mvcc::compression::Usage;
use crate::mvcc::layout::extent::{AS_APPENDED, EXTENT_HEADER_BYTES, Extent, REPACKED};
use crate::mvcc::layout::long_keys::is_long;
use crate::mvcc::layout::record::KeyValue;
use crate::mvcc::layout::state::State;
use crate::mvcc::read::contents::decode_head;
use crate::mvcc::read::records::{decode_dropped, parse_extent, revision_of};
use crate::mvcc::{Revision, Store};
use crate::schema::{self, Bucket};

/// The sample has up to this many keys, and at least half as many if the store has them.
const MAX_SAMPLED_KEYS: usize = 1024;

/// A store cannot be built from a stream. It must then be discarded.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The stream broke off.
    #[error("cannot read the copy of the database: {0}")]
    Read(#[from] io::Error),
    /// The stream is not a valid copy of a store.
    #[error("the copy of the database is invalid: {0}")]
    Invalid(String),
    /// The new store failed, or the entries contradict each other.
    #[error(transparent)]
    Store(#[from] Error),
}

fn invalid<T>(reason: impl Into<String>) -> Result<T, ImportError> {
    Err(ImportError::Invalid(reason.into()))
}

/// An import in progress. The store may be published and written to disk between two entries, but not used otherwise.
pub struct StoredImport<R> {
    stream: R,
    bytes_left: u64,
    state: State,
    /// The sender had no base yet.
    needs_upgrade: bool,
    buffer: Vec<u8>,
    /// The bucket and the key of the last entry.
    last: Option<(Bucket, Vec<u8>)>,
    last_record: Option<Revision>,
    references: Usage,
    leased_keys: usize,
    /// The entries of the bucket `dropped` whose extent has not arrived yet.
    unmatched_dropped: u64,
    dropped_bytes: u64,
    keys: u64,
    /// Has one of every `sample_step` keys.
    sample: Vec<Vec<u8>>,
    sample_step: u64,
}

impl<R: Read> StoredImport<R> {
    /// Reads the header.
    pub fn begin(mut stream: R) -> Result<StoredImport<R>, ImportError> {
        let mut header = [0; HEADER_BYTES + CHECKSUM_BYTES];
        stream.read_exact(&mut header)?;
        let header = without_checksum(&header)?;
        if !header.starts_with(MAGIC) || header[VERSION_FIELD] != StoredForm::VERSION.to_le_bytes() {
            return invalid(format!("it does not have version {}", StoredForm::VERSION));
        }
        let bytes = StoredForm::declared_bytes(header).expect("the header has the magic number");
        let meta = header[STATE_FIELD].try_into().expect("the field has the size of the state");
        Ok(StoredImport {
            stream,
            bytes_left: bytes.saturating_sub((HEADER_BYTES + CHECKSUM_BYTES) as u64),
            state: State::decode(meta)?,
            needs_upgrade: State::needs_upgrade(meta),
            buffer: Vec::new(),
            last: None,
            last_record: None,
            references: Usage::default(),
            leased_keys: 0,
            unmatched_dropped: 0,
            dropped_bytes: 0,
            keys: 0,
            sample: Vec::new(),
            sample_step: 1,
        })
    }

    /// Puts the next entry into `store`, which was empty at first. Returns false after the last one.
    pub fn import_next(&mut self, store: &mut Store) -> Result<bool, ImportError> {
        if self.bytes_left == 0 {
            return Ok(false);
        }

        let mut header = [0; ENTRY_HEADER_BYTES];
        self.stream.read_exact(&mut header)?;
        // The checksum follows the entry, so the lengths are bounded before anything is allocated for them.
        let Some(EntryHeader { bucket, weight, key_len, value_len }) = EntryHeader::decode(&header) else {
            return invalid("the header of an entry is malformed");
        };
        let bytes = ENTRY_HEADER_BYTES + key_len + value_len + CHECKSUM_BYTES;
        let Some(left) = self.bytes_left.checked_sub(bytes as u64) else {
            return invalid("an entry exceeds its length");
        };
        self.bytes_left = left;

        let mut reused = std::mem::take(&mut self.buffer);
        reused.resize(bytes.max(reused.len()), 0);
        let buffer = &mut reused[..bytes];
        buffer[..ENTRY_HEADER_BYTES].copy_from_slice(&header);
        self.stream.read_exact(&mut buffer[ENTRY_HEADER_BYTES..])?;
        let entry = without_checksum(buffer)?;
        let (key, value) = entry[ENTRY_HEADER_BYTES..].split_at(key_len);

        self.verify(store, bucket, weight, key, value)?;
        append_entry(store, bucket, weight, key, value)?;
        self.buffer = reused;
        Ok(true)
    }

    fn verify(
        &mut self,
        store: &Store,
        bucket: Bucket,
        weight: Weight,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), ImportError> {
        if let Some((last_bucket, last_key)) = &self.last
            && (position(*last_bucket), &last_key[..]) >= (position(bucket), key)
        {
            return invalid(format!("the entries of the bucket {} are not in order", bucket.name()));
        }
        let (last_bucket, last_key) = self.last.get_or_insert((bucket, Vec::new()));
        *last_bucket = bucket;
        key.clone_into(last_key);

        check::check_entry(bucket, key, value, &mut History::default()).or_else(invalid)?;
        match bucket {
            schema::KEYS => self.verify_head(weight, key, value),
            schema::REVISIONS if [AS_APPENDED, REPACKED].contains(&weight) => {
                self.verify_extent(store, key, value)
            }
            _ if weight != Weight::Live => {
                invalid(format!("the bucket {} has an entry that is not live", bucket.name()))
            }
            schema::DROPPED => {
                self.unmatched_dropped += 1;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn verify_extent(&mut self, store: &Store, key: &[u8], value: &[u8]) -> Result<(), ImportError> {
        let extent = parse_extent(revision_of(key)?, value)?;
        let follows_previous = self.last_record.is_none_or(|last| last < extent.first);
        self.last_record = extent.last();
        let ends_in_history = self.last_record.is_some_and(|last| last.main <= self.state.revision);
        if !follows_previous || !ends_in_history {
            return invalid(format!("the extent of {:?} is out of place", extent.first));
        }
        self.verify_dropped(store, &extent)?;
        self.references.count_extent(&extent, 1)?;
        Ok(())
    }

    fn verify_dropped(&mut self, store: &Store, extent: &Extent<'_>) -> Result<(), ImportError> {
        let Some(entry) = store.working.tree.get(schema::DROPPED, &extent.first.to_key())? else {
            return Ok(());
        };
        let dropped = decode_dropped(extent.first, entry)?;
        if !dropped.matches(extent) {
            return invalid(format!("the extent of {:?} does not match {dropped:?}", extent.first));
        }
        self.unmatched_dropped = self.unmatched_dropped.saturating_sub(1);
        self.dropped_bytes += u64::from(dropped.bytes);
        Ok(())
    }

    fn verify_head(&mut self, weight: Weight, key: &[u8], value: &[u8]) -> Result<(), ImportError> {
        let stored = decode_head(key, value)?;
        if weight != stored.weight() || stored.head.modified > self.state.revision {
            return invalid(format!("a head has the weight {weight:?}: {stored:?}"));
        }
        if stored.head.lease != 0 {
            self.leased_keys += 1;
        }
        if !stored.deleted && !is_long(key) {
            self.offer_to_sample(key);
        }
        Ok(())
    }

    /// Keeps the sample spread evenly over all keys so far: when it is full, every other key leaves it.
    fn offer_to_sample(&mut self, key: &[u8]) {
        if self.keys.is_multiple_of(self.sample_step) {
            self.sample.push(key.to_vec());
        }
        self.keys += 1;
        if self.sample.len() == MAX_SAMPLED_KEYS {
            self.sample = std::mem::take(&mut self.sample).into_iter().step_by(2).collect();
            self.sample_step *= 2;
        }
    }

    /// Call it after the last entry. Gives `store` the state of its original, and publishes it.
    pub fn finish(mut self, store: &mut Store) -> Result<(), ImportError> {
        assert_eq!(self.bytes_left, 0, "all entries are imported");
        if self.stream.read(&mut [0])? > 0 {
            return invalid("it is longer than it declares");
        }
        store.working.state = self.state;
        if self.needs_upgrade {
            store.upgrade()?;
        }
        store.publish();

        let view = store.reader().view();
        let contents = view.contents();
        let mut findings = Vec::new();
        let mut buffer = Vec::new();
        if self.unmatched_dropped > 0 || self.dropped_bytes != self.state.dropped_bytes {
            findings.push("its state and its extents disagree on the dropped records".to_owned());
        }
        let base = contents.audit_base(&mut findings)?;
        self.references.add(&base.dictionaries);
        contents.audit_leases(self.leased_keys + base.leased_keys, &mut findings)?;
        contents.audit_references(&self.references, &mut findings)?;
        let has_references = self.references != Usage::default();
        if self.state.compressed != has_references {
            findings.push("its state and its records disagree on whether values are compressed".to_owned());
        }

        for key in &self.sample {
            let Some(item) = view.get(key, 0)? else { return invalid("a key cannot be found") };
            let record = KeyValue::parse(item.read_record(&mut buffer)?);
            if record.is_none_or(|record| record.key != key || record.modified != item.head.modified) {
                findings.push(format!("the head of revision {} leads to another record", item.head.modified));
            }
        }
        match findings.into_iter().next() {
            Some(finding) => invalid(finding),
            None => Ok(()),
        }
    }
}

/// Puts a verified entry into `store`. Its key must be the highest of its bucket.
fn append_entry(
    store: &mut Store,
    bucket: Bucket,
    weight: Weight,
    key: &[u8],
    value: &[u8],
) -> Result<(), Error> {
    if bucket == schema::PARTITIONS {
        return store.working.tree.put(bucket, key, &partition_for_copy(key, value)?, weight);
    }
    let would_be_inline = key.len() + value.len() <= MAX_INLINE_BYTES;
    if bucket == schema::REVISIONS && weight == AS_APPENDED && would_be_inline {
        // The locations in heads refer to a run, however short the extent is.
        let (header, rest) = value.split_at(EXTENT_HEADER_BYTES);
        store.working.tree.open_at(revision_of(key)?.to_key(), 1, EXTENT_HEADER_BYTES, weight)?;
        store.working.tree.extend_open([rest], &[])?;
        return store.working.tree.close_open(bucket, header);
    }
    store.working.tree.put(bucket, key, value, weight)
}

fn without_checksum(bytes: &[u8]) -> Result<&[u8], ImportError> {
    match bytes.split_last_chunk() {
        Some((data, checksum)) if crc32fast::hash(data).to_le_bytes() == *checksum => Ok(data),
        _ => invalid("a checksum does not match"),
    }
}
