//! Entries: the state of one key in a run.
//!
//! ```text
//! flags u8     bit 0 tombstone, bit 1 kept, bit 2 blind, bits 3 and 4 `Older`, bit 5 has `counted`. Never zero
//! length       varint: the bytes after it
//! sub          varint: the sub revision of the change
//! counted      varint, if flagged
//! kept bytes   varint, if the entry is kept: the length of its value, which may be off by a few bytes
//! event        as in the record (`layout/record.rs`), but without the value if the entry is kept
//! ```
//!
//! The record of a *kept* entry stays in the bucket `revisions`, and the bucket `kept_records` lists it.

use crate::error::Error;
use crate::mvcc::inconsistencies::malformed_record;
use crate::mvcc::layout::record::{self, KeyValue};
use crate::mvcc::layout::varint::{self, Fields};
use crate::mvcc::read::key_state::{KeyState, Stored};
use crate::mvcc::{Head, Revision, StoredRecord};

// The bits of the flags.
const TOMBSTONE: u8 = 1;
const KEPT: u8 = 2;
const BLIND: u8 = 4;
const OLDER_SHIFT: u8 = 3;
const OLDER: u8 = 3 << OLDER_SHIFT;
const COUNTED: u8 = 32;

/// What the layers below an entry have for its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::mvcc) enum Older {
    Absent = 1,
    Live = 2,
    /// The key's first put since then was blind.
    Unknown = 3,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::mvcc) struct Entry<'a> {
    pub(in crate::mvcc) key: &'a [u8],
    event: &'a [u8],
    flags: u8,
    sub: i64,
    /// The version that a blind head has given this put; 0 for any other.
    counted: i64,
    kept_bytes: u32,
    /// The create revision and the version, if they differ from those in `event`.
    numbers: Option<(i64, i64)>,
}

impl<'a> Entry<'a> {
    /// The entry of a record. `event` has this key and the numbers of `head`, whose version is 0 for a tombstone.
    pub(super) fn new(
        key: &'a [u8],
        event: &'a [u8],
        head: &Head,
        older: Older,
        is_blind: bool,
    ) -> Entry<'a> {
        let kind = if head.version == 0 { TOMBSTONE } else { 0 };
        let blind = if is_blind { BLIND | COUNTED } else { 0 };
        let flags = kind | blind | (older as u8) << OLDER_SHIFT;
        let counted = if is_blind { head.version } else { 0 };
        Entry { key, event, flags, sub: head.sub, counted, kept_bytes: 0, numbers: None }
    }

    /// The same entry, whose event lacks the value of about `bytes` bytes that its record has.
    pub(super) fn kept(self, bytes: u32) -> Entry<'a> {
        Entry { flags: self.flags | KEPT, kept_bytes: bytes, ..self }
    }

    /// The same entry for a put that has no head, so that a later blind put does not count it again.
    pub(super) fn without_head(self) -> Entry<'a> {
        Entry { flags: self.flags & !COUNTED, counted: 0, ..self }
    }

    /// The entry that replaces this live one in a fold. `event` has the value and the exact numbers.
    pub(super) fn replacement(self, event: &'a [u8]) -> Entry<'a> {
        let flags = self.flags & COUNTED | (Older::Live as u8) << OLDER_SHIFT;
        Entry { event, flags, kept_bytes: 0, numbers: None, ..self }
    }

    /// The length of the entry with which `bytes` begin. `None` for padding, or if they end before that is known.
    #[inline]
    pub(super) fn stored_len(bytes: &[u8]) -> Option<usize> {
        let (_, mut rest) = bytes.split_first().filter(|(flags, _)| **flags != 0)?;
        let len = u32::try_from(varint::take(&mut rest)?).ok()?;
        Some(bytes.len() - rest.len() + len as usize)
    }

    /// `None` if the bytes are malformed, or end within the key. If they end later, only the key is valid.
    #[inline(always)]
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Entry<'a>> {
        let (&flags, mut rest) = bytes.split_first().filter(|(flags, _)| **flags & OLDER != 0)?;
        varint::take(&mut rest)?;
        let sub = varint::take_i64(&mut rest)?;
        let counted = if flags & COUNTED != 0 { varint::take_i64(&mut rest)? } else { 0 };
        let kept_bytes = if flags & KEPT != 0 { u32::try_from(varint::take(&mut rest)?).ok()? } else { 0 };
        Some(Entry {
            key: record::key_of(rest)?,
            event: rest,
            flags,
            sub,
            counted,
            kept_bytes,
            numbers: None,
        })
    }

    /// All entries of `bytes`, which has no padding.
    pub(super) fn decode_all(mut bytes: &'a [u8]) -> impl Iterator<Item = Entry<'a>> {
        std::iter::from_fn(move || Entry::decode(bytes.split_off(..Entry::stored_len(bytes)?)?))
    }

    /// The entry in parts, so that its length is known before it is copied.
    #[inline]
    pub(super) fn encode(&self) -> Result<EncodedEntry<'a>, Error> {
        let mut numbers = Fields::new();
        let (key_field, rest) = match self.numbers {
            None => (self.event, &[][..]),
            Some(_) => {
                record::renumber(self.event, &self.head()?, &mut numbers).ok_or_else(|| self.malformed())?
            }
        };
        let optional = [(COUNTED, self.counted as u64), (KEPT, self.kept_bytes.into())];
        let varints = || {
            let flagged =
                optional.iter().filter(|(flag, _)| self.flags & flag != 0).map(|(_, number)| *number);
            std::iter::once(self.sub as u64).chain(flagged)
        };
        let event_len = key_field.len() + numbers.as_slice().len() + rest.len();

        let mut header = Fields::new();
        header.byte(self.flags);
        header.varint((varints().map(varint::length).sum::<usize>() + event_len) as u64);
        varints().for_each(|number| header.varint(number));
        Ok(EncodedEntry { header, key_field, numbers, rest })
    }

    #[inline]
    pub(in crate::mvcc) fn is_tombstone(&self) -> bool {
        self.flags & TOMBSTONE != 0
    }

    /// Whether the create revision and the version ignore the layers below.
    #[inline]
    pub(super) fn is_blind(&self) -> bool {
        self.flags & BLIND != 0
    }

    #[inline]
    pub(super) fn older(&self) -> Older {
        match (self.flags & OLDER) >> OLDER_SHIFT {
            1 => Older::Absent,
            2 => Older::Live,
            _ => Older::Unknown,
        }
    }

    /// What the entry adds to the count of the layers below. If they are [`Older::Unknown`], it may add less.
    #[inline]
    pub(super) fn weight(&self) -> i32 {
        i32::from(!self.is_tombstone()) - i32::from(self.older() == Older::Live)
    }

    /// About the length of the value that stays in its extent, if there is one.
    #[inline]
    pub(super) fn kept_bytes(&self) -> Option<u32> {
        (self.flags & KEPT != 0).then_some(self.kept_bytes)
    }

    /// The length of the key and of the plain value, or 0 for a tombstone.
    pub(in crate::mvcc) fn live_bytes(&self) -> Result<u64, Error> {
        Ok(self.measure()?.1)
    }

    /// The event, and the [`Entry::live_bytes`].
    #[inline]
    pub(super) fn measure(&self) -> Result<(KeyValue<'a>, u64), Error> {
        let event = self.parse()?;
        let plain_len = if event.is_compressed { self.as_record().compressed_value_len()? } else { None };
        let bytes = self.key.len() + plain_len.unwrap_or(event.value.len()) + self.kept_bytes as usize;
        Ok((event, if self.is_tombstone() { 0 } else { bytes as u64 }))
    }

    /// About the stored length.
    #[inline]
    pub(in crate::mvcc) fn bytes(&self) -> usize {
        self.event.len() + 4
    }

    /// The event, whose numbers may be outdated. Only its sub revision is set.
    #[inline]
    pub(super) fn as_record(&self) -> StoredRecord<'a> {
        StoredRecord { revision: Revision::new(0, self.sub), event: self.event }
    }

    #[inline]
    pub(in crate::mvcc) fn head(&self) -> Result<Head, Error> {
        Ok(self.head_of(&self.parse()?))
    }

    #[inline]
    fn head_of(&self, event: &KeyValue<'_>) -> Head {
        let (create, version) = self.numbers.unwrap_or((event.create, event.version));
        Head { create, modified: event.modified, sub: self.sub, version, lease: event.lease }
    }

    #[inline(always)]
    fn parse(&self) -> Result<KeyValue<'a>, Error> {
        KeyValue::parse(self.event).filter(|event| event.modified >= 0).ok_or_else(|| self.malformed())
    }

    #[cold]
    fn malformed(&self) -> Error {
        malformed_record(Revision::new(0, self.sub))
    }

    /// `None` for a tombstone. No layer below may have the key.
    #[inline(always)]
    pub(in crate::mvcc) fn state(&self) -> Result<Option<KeyState<'a>>, Error> {
        if self.is_tombstone() {
            return Ok(None);
        }
        let event = self.parse()?;
        let stored = match self.numbers {
            _ if self.flags & KEPT != 0 => Stored::Kept,
            Some(_) => Stored::Renumbered(self.event),
            None => Stored::of(self.event, event.value, event.is_compressed),
        };
        Ok(Some(KeyState { head: self.head_of(&event), stored, is_first: false }))
    }

    /// The entry that replaces this one and the next older one of its key.
    #[inline]
    pub(super) fn over(mut self, older: &Entry<'_>) -> Result<Entry<'a>, Error> {
        if self.is_blind() {
            let Head { create, version, .. } = older.continued_by(self.head()?)?;
            self.numbers = Some((create, version));
            self.flags = self.flags & !BLIND | older.flags & BLIND;
        }
        self.flags = self.flags & !OLDER | older.flags & OLDER;
        Ok(self)
    }

    /// The head of a blind put that has followed this entry, with the create revision and the puts of this entry.
    #[inline]
    pub(in crate::mvcc) fn continued_by(&self, blind: Head) -> Result<Head, Error> {
        if self.is_tombstone() {
            return Ok(blind);
        }
        let own = self.head()?;
        // A head that has stayed in the young layer goes on counting the puts that this entry has.
        let counted_twice = if blind.create <= own.modified { self.counted } else { 0 };
        let version = own.version.wrapping_add(blind.version).wrapping_sub(counted_twice);
        Ok(Head { create: own.create, version, ..blind })
    }

    /// The entry for a run that has no layer below it. `None` for a tombstone.
    #[inline]
    pub(super) fn at_bottom(self) -> Option<Entry<'a>> {
        let flags = self.flags & !(BLIND | OLDER) | (Older::Absent as u8) << OLDER_SHIFT;
        (!self.is_tombstone()).then_some(Entry { flags, ..self })
    }
}

/// The bytes of an entry.
pub(super) struct EncodedEntry<'a> {
    header: Fields<{ 1 + 4 * varint::MAX_BYTES }>,
    key_field: &'a [u8],
    numbers: Fields<{ record::NUMBERS_BYTES }>,
    rest: &'a [u8],
}

impl EncodedEntry<'_> {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.header.as_slice().len() + self.key_field.len() + self.numbers.as_slice().len() + self.rest.len()
    }

    #[inline]
    pub(super) fn append_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.header.as_slice());
        out.extend_from_slice(self.key_field);
        if !self.numbers.as_slice().is_empty() {
            out.extend_from_slice(self.numbers.as_slice());
            out.extend_from_slice(self.rest);
        }
    }
}
