//! A running checksum of a history's log. Two members with equal digests have applied the same changes.

use crc32c::crc32c_append;
use engine::{ChangeKind, EtcdRecord, View};
use serde::{Deserialize, Serialize};

use super::Result;
use super::effects::Effect;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    /// The index at which the checksums were reset. The history needs a checkpoint at or after it.
    pub(crate) since: u64,
    /// CRC-32C of the records. A member can also compute it from its database, until they are compacted.
    pub(crate) records: u32,
    /// CRC-32C of the other effects: leases, users, alarms and compactions.
    pub(crate) others: u32,
}

impl Digest {
    pub(crate) fn reset_at(since: u64) -> Digest {
        Digest { since, ..Digest::default() }
    }

    /// Adds encoded effects, except for records up to `after_revision`.
    pub(crate) fn add(&mut self, mut effects: &[u8], after_revision: i64) {
        loop {
            let before = effects;
            match Effect::decode(&mut effects) {
                None => return,
                Some(Effect::Record(record))
                    if record.revision.main <= after_revision || record.stored.is_empty() => {}
                Some(Effect::Record(record)) => self.add_record(record),
                Some(_) => self.others = crc32c_append(self.others, &before[..before.len() - effects.len()]),
            }
        }
    }

    /// Adds the view's records after revision `after`, up to `until`. `None` if they are compacted.
    pub(crate) fn with_records(mut self, view: &View, after: i64, until: i64) -> Result<Option<Digest>> {
        if after >= until {
            return Ok(Some(self));
        }
        if view.compact_revision() > after {
            return Ok(None);
        }
        let (contents, mut buffer) = (view.contents().verifying(), Vec::new());
        let mut changes = contents.changes(after + 1);
        while let Some(change) = changes.try_next()? {
            if change.revision.main > until {
                break;
            }
            let tombstone = change.kind == ChangeKind::Delete;
            let stored = contents.read_change(&change, &mut buffer)?;
            self.add_record(EtcdRecord { revision: change.revision, tombstone, stored });
        }
        Ok(Some(self))
    }

    fn add_record(&mut self, EtcdRecord { revision, tombstone, stored }: EtcdRecord<'_>) {
        // A tombstone has its mod revision in the log, but only its key in a checkpoint.
        let contents = if tombstone { first_field(stored).unwrap_or(stored) } else { stored };
        let position = [revision.main.to_be_bytes(), revision.sub.to_be_bytes()];
        self.records = crc32c_append(crc32c_append(self.records, position.as_flattened()), contents);
    }
}

/// The key of an encoded `KeyValue`.
fn first_field(record: &[u8]) -> Option<&[u8]> {
    let mut rest = record.get(1..)?;
    let length = prost::decode_length_delimiter(&mut rest).ok()?;
    rest.get(..length)
}
