//! The bucket `dictionaries`, and the counting of references to its entries.
//!
//! ```text
//! id BE8, 0       the dictionary: sample values, or nothing
//! id BE8, 1       u64, little endian: the records and entries that name it, dropped ones included
//! ```

use std::collections::BTreeMap;

use base::mutants::fault;

use super::value::CompressedEvent;
use super::{Compressor, MAX_DICTIONARY_BYTES, StoredRecord};
use crate::btree::{SpanRef, Weight};
use crate::error::Error;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::layout::extent::Extent;
use crate::mvcc::read::contents::Contents;
use crate::mvcc::read::data_bytes::Recent;
use crate::mvcc::read::records::{parse_extent, record_in, revision_of};
use crate::mvcc::{Revision, Working};
use crate::schema;

const ID_BYTES: usize = size_of::<u64>();

// The two entries of a dictionary, by the last byte of their keys.
const CONTENT: u8 = 0;
const REFERENCES: u8 = 1;

fn key(id: u64, part: u8) -> [u8; ID_BYTES + 1] {
    let mut key = [0; ID_BYTES + 1];
    key[..ID_BYTES].copy_from_slice(&id.to_be_bytes());
    key[ID_BYTES] = part;
    key
}

/// Validates the format of an entry of the bucket.
pub(crate) fn check_entry(key: &[u8], value: &[u8]) -> Result<(), String> {
    match key.get(ID_BYTES..) {
        Some([CONTENT]) if value.len() <= MAX_DICTIONARY_BYTES => Ok(()),
        Some([REFERENCES]) if value.try_into().map(u64::from_le_bytes).is_ok_and(|count| count > 0) => Ok(()),
        _ => Err(format!("the dictionary entry \"{}\" is malformed", key.escape_ascii())),
    }
}

/// A change of the references to each dictionary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage(BTreeMap<u64, i64>);

impl Usage {
    /// Adds `change` references for a record, if it is compressed.
    pub(crate) fn count(&mut self, record: StoredRecord<'_>, change: i64) -> Result<(), Error> {
        if let Some(event) = CompressedEvent::of(record)? {
            *self.0.entry(event.dictionary).or_default() += change;
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, other: &Usage) {
        for (id, change) in &other.0 {
            *self.0.entry(*id).or_default() += change;
        }
    }

    /// Adds `change` references for each compressed record of an extent.
    pub(crate) fn count_extent(&mut self, extent: &Extent<'_>, change: i64) -> Result<(), Error> {
        for index in 0..extent.len() {
            self.count(record_in(extent, index)?.as_stored(), change)?;
        }
        Ok(())
    }
}

impl<'v> Contents<'v> {
    pub(super) fn dictionary(&self, id: u64) -> Result<Option<&'v [u8]>, Error> {
        self.lookup(schema::DICTIONARIES, &key(id, CONTENT))
    }

    pub(super) fn dictionary_span(&self, id: u64) -> Result<Option<SpanRef>, Error> {
        self.bucket(schema::DICTIONARIES).span(&key(id, CONTENT))
    }

    /// Reads the dictionary of a compressed record, so that decompressing it does not wait for the device.
    pub fn read_dictionary_of(&self, record: StoredRecord<'_>) -> Result<(), Error> {
        if self.has_compressed_values()
            && let Some(event) = CompressedEvent::of(record)?
        {
            self.dictionary(event.dictionary)?;
        }
        Ok(())
    }

    /// The highest id, or 0.
    pub(super) fn newest_dictionary(&self) -> Result<u64, Error> {
        let mut cursor = self.cursor(schema::DICTIONARIES);
        if !cursor.last()? {
            return Ok(0);
        }
        match cursor.key().first_chunk().map(|id| u64::from_be_bytes(*id)) {
            // The next dictionary needs a higher id.
            Some(id) if id < u64::MAX => Ok(id),
            _ => Err(inconsistent(format_args!("the key of the newest dictionary is malformed"))),
        }
    }

    /// Whether there is a dictionary with a lower id.
    pub(super) fn has_dictionary_before(&self, id: u64) -> Result<bool, Error> {
        let mut cursor = self.cursor(schema::DICTIONARIES);
        Ok(cursor.first()? && cursor.key() < &key(id, CONTENT)[..])
    }

    fn references(&self, id: u64) -> Result<i64, Error> {
        let Some(count) = self.lookup(schema::DICTIONARIES, &key(id, REFERENCES))? else { return Ok(0) };
        let count = count.try_into().map(i64::from_le_bytes);
        count.map_err(|_| inconsistent(format_args!("the reference count of dictionary {id} is malformed")))
    }

    /// Whether all dictionaries still exist to which `usage` adds references.
    pub(crate) fn has_dictionaries_of(&self, usage: &Usage) -> Result<bool, Error> {
        for (&id, _) in usage.0.iter().filter(|(_, change)| **change > 0) {
            if self.references(id)? == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Checks that every compressed value decompresses, and that the reference counts and the byte counts are exact.
    pub(crate) fn audit_compression(&self, of_base: Usage, findings: &mut Vec<String>) -> Result<(), Error> {
        let usage = self.count_references(of_base)?;

        let mut saved = 0;
        let mut buffer = Vec::new();
        let mut records = self.records(Revision::default());
        let recent = self.recent();
        let mut recent_bytes = 0;
        while let Some(record) = records.try_next()? {
            match self.read_record(record.as_stored(), &mut buffer) {
                Ok(plain) => saved += plain.len().saturating_sub(record.event().len()) as u64,
                Err(Error::Inconsistent { reason, .. }) => {
                    findings.push(reason);
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
            if let Some(recent) = recent {
                recent_bytes += recent.bytes_of(&record)?;
            }
        }

        if let Some(recent) = recent
            && recent.bytes != recent_bytes
        {
            findings
                .push(format!("the state stores {recent:?}, but these records have {recent_bytes} bytes"));
        }
        self.audit_references(&usage, findings)?;
        if saved != self.saved_bytes() {
            findings.push(format!(
                "compression saves {saved} bytes, but the state stores {}",
                self.saved_bytes()
            ));
        }
        Ok(())
    }

    /// Adds the references to dictionaries in all extents.
    fn count_references(&self, mut usage: Usage) -> Result<Usage, Error> {
        let open = self.open_extent();
        // The tree may hold an older version of the open extent under the same key.
        let is_before_open =
            |key: &[u8]| open.is_none_or(|open| revision_of(key).is_ok_and(|first| first < open.first));
        let mut cursor = self.cursor(schema::REVISIONS);
        let mut found = cursor.first()?;
        while found && is_before_open(cursor.key()) {
            let extent = parse_extent(revision_of(cursor.key())?, cursor.value()?)?;
            usage.count_extent(&extent, 1)?;
            found = cursor.next()?;
        }
        if let Some(open) = open {
            usage.count_extent(&open, 1)?;
        }
        Ok(usage)
    }

    /// Checks the dictionaries against `usage`, which counts the references in all extents.
    pub(crate) fn audit_references(&self, usage: &Usage, findings: &mut Vec<String>) -> Result<(), Error> {
        for (&id, &records) in &usage.0 {
            let stored = self.references(id)?;
            if stored != records || self.dictionary(id)?.is_none() {
                findings.push(format!("{records} records name dictionary {id}, which counts {stored}"));
            }
        }
        let entries = self.bucket(schema::DICTIONARIES).root.count;
        if entries != 2 * usage.0.len() as u64 {
            findings.push(format!("{} dictionaries are in use, but have {entries} entries", usage.0.len()));
        }
        Ok(())
    }
}

impl Compressor {
    /// Changes the reference counts, and deletes the dictionaries that no record names any longer.
    pub(crate) fn update_references(&self, working: &mut Working, usage: &Usage) -> Result<(), Error> {
        for (&id, &change) in usage.0.iter().filter(|(_, change)| **change != 0) {
            let count = match working.contents().references(id)?.checked_add(change) {
                Some(count) if count >= 0 => count,
                _ => return Err(inconsistent(format_args!("dictionary {id} has too low a reference count"))),
            };
            fault!(EngineFault::DictionaryFreedEarly, let count = if change < 0 { 0 } else { count });
            if count == 0 {
                working.tree.delete(schema::DICTIONARIES, &key(id, CONTENT))?;
                working.tree.delete(schema::DICTIONARIES, &key(id, REFERENCES))?;
            } else {
                working.tree.put(
                    schema::DICTIONARIES,
                    &key(id, REFERENCES),
                    &count.to_le_bytes(),
                    Weight::Live,
                )?;
            }
        }

        // The store has compressed values exactly while it has a dictionary.
        let is_compressed = working.tree.bucket(schema::DICTIONARIES).root.count > 0;
        if is_compressed != working.state.compressed {
            working.state.recent = if is_compressed { working.count_recent()? } else { Recent::NONE };
            working.state.compressed = is_compressed;
            self.save_progress(working);
        }
        Ok(())
    }
}

impl Working {
    /// Stores a new or longer dictionary. The caller then counts the references to it.
    pub(super) fn put_dictionary(&mut self, id: u64, content: &[u8]) -> Result<(), Error> {
        self.tree.put(schema::DICTIONARIES, &key(id, CONTENT), content, Weight::Live)
    }
}
