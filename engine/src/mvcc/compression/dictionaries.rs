//! The bucket `dictionaries`, and the counting of references to its entries.
//!
//! ```text
//! id BE8, 0       the dictionary: sample values, or nothing
//! id BE8, 1       u64, little endian: the records in all extents that name it, dropped ones included
//! ```

use std::collections::BTreeMap;

use mutants::fault;

use super::value::CompressedEvent;
use super::{MAX_DICTIONARY_BYTES, StoredRecord};
use crate::btree::Weight;
use crate::error::Error;
use crate::mvcc::layout::extent::Extent;
use crate::mvcc::read::contents::{Contents, inconsistent};
use crate::mvcc::read::data_bytes::Recent;
use crate::mvcc::read::records::{parse_extent, record_in, revision_of};
use crate::mvcc::{Revision, Store};
use crate::schema;

const CONTENT: u8 = 0;
const REFERENCES: u8 = 1;

fn key(id: u64, part: u8) -> [u8; 9] {
    let mut key = [part; 9];
    key[..8].copy_from_slice(&id.to_be_bytes());
    key
}

/// Validates the format of an entry of the bucket.
pub(crate) fn check_entry(key: &[u8], value: &[u8]) -> Result<(), String> {
    match key.get(8..) {
        Some([CONTENT]) if value.len() <= MAX_DICTIONARY_BYTES => Ok(()),
        Some([REFERENCES]) if value.len() == 8 && value != [0; 8] => Ok(()),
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

    /// Adds `change` references for each compressed record of an extent.
    pub(crate) fn count_extent(&mut self, extent: &Extent<'_>, change: i64) -> Result<(), Error> {
        (0..extent.len()).try_for_each(|index| self.count(record_in(extent, index)?.as_stored(), change))
    }
}

impl<'v> Contents<'v> {
    pub(super) fn dictionary(&self, id: u64) -> Result<Option<&'v [u8]>, Error> {
        self.lookup(schema::DICTIONARIES, &key(id, CONTENT))
    }

    /// Reads the dictionary of a compressed record, so that decompressing it does not wait for the device.
    #[doc(hidden)]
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
        let id = cursor.key().first_chunk().map(|id| u64::from_be_bytes(*id)).filter(|id| *id < u64::MAX);
        id.ok_or_else(|| inconsistent(format_args!("the key of the newest dictionary is malformed")))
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

    /// Checks that every compressed value decompresses, and that the reference counts and the byte counts are exact.
    pub(crate) fn audit_compression(&self, findings: &mut Vec<String>) -> Result<(), Error> {
        let mut usage = Usage::default();
        let mut saved = 0;
        let mut buffer = Vec::new();
        let open = self.open_extent();
        let mut cursor = self.cursor(schema::REVISIONS);
        let mut found = cursor.first()?;
        while found && open.is_none_or(|open| revision_of(cursor.key()).is_ok_and(|first| first < open.first))
        {
            usage.count_extent(&parse_extent(revision_of(cursor.key())?, cursor.value()?)?, 1)?;
            found = cursor.next()?;
        }
        open.map_or(Ok(()), |open| usage.count_extent(&open, 1))?;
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
        if let Some(recent) = recent.filter(|recent| recent.bytes != recent_bytes) {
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

impl Store {
    /// Stores a new or longer dictionary. The caller then counts the references to it.
    pub(super) fn put_dictionary(&mut self, id: u64, content: &[u8]) -> Result<(), Error> {
        self.tree.put(schema::DICTIONARIES, &key(id, CONTENT), content, Weight::Live)
    }

    /// For a planted fault. Returns the id and the whole content.
    pub(crate) fn truncate_newest_dictionary(&mut self) -> Option<(u64, Vec<u8>)> {
        let id = self.contents().newest_dictionary().ok()?;
        let content = self.contents().dictionary(id).ok()??.to_vec();
        self.restore_dictionary(Some((id, content[..content.len() / 2].to_vec())));
        Some((id, content))
    }

    /// For a planted fault.
    pub(crate) fn restore_dictionary(&mut self, dictionary: Option<(u64, Vec<u8>)>) {
        if dictionary.is_some_and(|(id, content)| self.put_dictionary(id, &content).is_ok()) {
            self.publish();
        }
    }

    /// Changes the reference counts, and deletes the dictionaries that no record names any longer.
    pub(crate) fn update_references(&mut self, usage: &Usage) -> Result<(), Error> {
        for (&id, &change) in usage.0.iter().filter(|(_, change)| **change != 0) {
            let count = self.contents().references(id)?.checked_add(change).filter(|count| *count >= 0);
            let count = count
                .ok_or_else(|| inconsistent(format_args!("dictionary {id} has too low a reference count")))?;
            fault!(EngineFault::DictionaryFreedEarly, let count = if change < 0 { 0 } else { count });
            if count == 0 {
                self.tree.delete(schema::DICTIONARIES, &key(id, CONTENT))?;
                self.tree.delete(schema::DICTIONARIES, &key(id, REFERENCES))?;
            } else {
                self.tree.put(
                    schema::DICTIONARIES,
                    &key(id, REFERENCES),
                    &count.to_le_bytes(),
                    Weight::Live,
                )?;
            }
        }
        let is_compressed = self.tree.bucket(schema::DICTIONARIES).root.count > 0;
        if is_compressed != self.state.compressed {
            self.state.recent = if is_compressed { self.count_recent()? } else { Recent::NONE };
            self.state.compressed = is_compressed;
            self.save_progress();
        }
        Ok(())
    }
}
