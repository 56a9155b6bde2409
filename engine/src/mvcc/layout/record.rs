//! Records: one change of one key, as stored in an extent.
//!
//! ```text
//! flags u8        bit 0 tombstone, bit 1 begins a generation, bit 2 has a previous record,
//!                 bits 3 to 5 number of skip pointers, bit 6 blind (`base/`)
//! previous        varint (own main - its main), varint its sub, if flagged
//! skip pointers   the same, level 1 first: the previous record of the same key on that level
//! event           the event's mvccpb.KeyValue: key, create, mod, version, value, lease for a put,
//!                 key and mod for a tombstone
//! ```
//!
//! For a put the event is exactly what etcd stores, unless its value is compressed. For a tombstone etcd stores the key
//! alone, which is the event's first field: its stored form is a prefix of the event.
//!
//! The n-th record of a key (n is its ordinal) is on level l if 16^l divides n. The chain of previous records is level
//! 0. A search for an old revision follows the highest level that does not overshoot, then the next lower one, with at
//! most 15 steps per level.

use super::head::{Head, SKIP_LEVELS, Skips};
use super::varint::{self, Fields};
use crate::mvcc::{Revision, StoredRecord};

// The bits of the flags.
const TOMBSTONE: u8 = 1;
const CREATES: u8 = 2;
const HAS_PREVIOUS: u8 = 4;
const LEVELS_SHIFT: u8 = 3;
const LEVELS: u8 = 7 << LEVELS_SHIFT;
const BLIND: u8 = 64;

// Field tags of mvccpb.KeyValue.
const KEY: u8 = 0x0a;
const CREATE: u8 = 0x10;
const MOD: u8 = 0x18;
const VERSION: u8 = 0x20;
pub(crate) const VALUE: u8 = 0x2a;
const LEASE: u8 = 0x30;
/// Stands in the place of `VALUE`: see `compression`.
pub(crate) const COMPRESSED_VALUE: u8 = 0x3a;

pub(crate) const FLAGS_BYTES: usize = 1;
/// The size of a field's tag.
pub(crate) const TAG_BYTES: usize = 1;
/// A link is the distance of its main revision, and its sub revision.
const VARINTS_PER_LINK: usize = 2;
/// The maximum size of the flags, the link to the previous record, and the skip pointers.
const LINKS_BYTES: usize = FLAGS_BYTES + (1 + SKIP_LEVELS) * VARINTS_PER_LINK * varint::MAX_BYTES;
/// The maximum size of a tag with its number or length.
const FIELD_BYTES: usize = TAG_BYTES + varint::MAX_BYTES;
/// The maximum size of a record without key and value. An event has up to six fields.
pub(crate) const OVERHEAD_BYTES: usize = LINKS_BYTES + 6 * FIELD_BYTES;

/// The maximum size of the create revision, the mod revision and the version.
pub(crate) const NUMBERS_BYTES: usize = 3 * FIELD_BYTES;

/// The links from a new record to the earlier records of its key.
pub(crate) struct Links<'a> {
    pub(crate) previous: Option<Revision>,
    pub(crate) skips: &'a Skips,
}

/// A record in parts, so that its key and value are copied only once.
pub(crate) struct NewRecord<'r> {
    before_key: Fields<{ LINKS_BYTES + FIELD_BYTES }>,
    key: &'r [u8],
    before_value: Fields<{ 4 * FIELD_BYTES }>,
    value: &'r [u8],
    after_value: Fields<FIELD_BYTES>,
    event_offset: usize,
}

impl<'r> NewRecord<'r> {
    /// The record of a put, or of a deletion if there is no value.
    #[inline(always)]
    pub(crate) fn new(links: &Links<'_>, head: &Head, key: &'r [u8], value: Option<&'r [u8]>) -> Self {
        let mut record = NewRecord {
            before_key: Fields::new(),
            key,
            before_value: Fields::new(),
            value: value.unwrap_or_default(),
            after_value: Fields::new(),
            event_offset: 0,
        };

        let kind = match value {
            None => TOMBSTONE,
            Some(_) if head.version == 1 => CREATES,
            Some(_) => 0,
        };
        let skips = links.skips.as_slice();
        let has_previous = if links.previous.is_some() { HAS_PREVIOUS } else { 0 };
        let levels = (skips.len() as u8) << LEVELS_SHIFT;
        record.before_key.byte(kind | has_previous | levels);
        for pointer in links.previous.iter().chain(skips) {
            record.before_key.varint((head.modified - pointer.main) as u64);
            record.before_key.varint(pointer.sub as u64);
        }

        record.event_offset = record.before_key.as_slice().len();
        put_number(&mut record.before_key, KEY, key.len() as i64);
        match value {
            Some(value) => {
                put_number(&mut record.before_value, CREATE, head.create);
                put_number(&mut record.before_value, MOD, head.modified);
                put_number(&mut record.before_value, VERSION, head.version);
                put_number(&mut record.before_value, VALUE, value.len() as i64);
                put_number(&mut record.after_value, LEASE, head.lease);
            }
            None => put_number(&mut record.before_value, MOD, head.modified),
        }
        record
    }

    /// Notes that the create revision and the version ignore the base.
    #[inline]
    pub(crate) fn mark_as_blind(&mut self) {
        self.before_key.set_first_bits(BLIND);
    }

    #[inline(always)]
    pub(crate) fn parts(&self) -> [&[u8]; 5] {
        let NewRecord { before_key, key, before_value, value, after_value, .. } = self;
        [before_key.as_slice(), key, before_value.as_slice(), value, after_value.as_slice()]
    }

    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.parts().iter().map(|part| part.len()).sum()
    }

    /// The offset of the event in the record.
    pub(crate) fn event_offset(&self) -> usize {
        self.event_offset
    }

    pub(crate) fn key_len(&self) -> usize {
        self.key.len()
    }

    #[inline]
    pub(crate) fn is_tombstone(&self) -> bool {
        let flags = self.before_key.as_slice()[0];
        flags & TOMBSTONE != 0
    }
}

/// Appends the event of a put with this head, or of a deletion if its version is 0.
pub(crate) fn put_event(key: &[u8], head: &Head, value: &[u8], out: &mut Vec<u8>) {
    let links = Links { previous: None, skips: &Skips::default() };
    let record = NewRecord::new(&links, head, key, (head.version != 0).then_some(value));
    let [before_key, rest @ ..] = record.parts();
    out.extend_from_slice(&before_key[record.event_offset..]);
    rest.iter().for_each(|part| out.extend_from_slice(part));
}

/// Encodes the numbers of `head` for the event of a put. Returns the bytes of the event before and after its numbers.
#[inline]
pub(crate) fn renumber<'e>(
    event: &'e [u8],
    head: &Head,
    numbers: &mut Fields<NUMBERS_BYTES>,
) -> Option<(&'e [u8], &'e [u8])> {
    let mut after_key = event;
    take_bytes(&mut after_key, KEY)?;
    put_number(numbers, CREATE, head.create);
    put_number(numbers, MOD, head.modified);
    put_number(numbers, VERSION, head.version);
    Some((&event[..event.len() - after_key.len()], split_at_value(event)?.1))
}

/// A copy of the event of a put, with the numbers of `head`.
pub(crate) fn renumbered(event: &[u8], head: &Head) -> Option<Vec<u8>> {
    let mut numbers = Fields::new();
    let (before, after) = renumber(event, head, &mut numbers)?;
    Some([before, numbers.as_slice(), after].concat())
}

/// A number, or the length of the bytes that follow. Zero and empty fields are omitted, as in proto3.
#[inline(always)]
fn put_number<const N: usize>(fields: &mut Fields<N>, tag: u8, number: i64) {
    if number != 0 {
        fields.byte(tag);
        fields.varint(number as u64);
    }
}

/// An encoded event, and the key and the value in it.
#[derive(Clone, Copy)]
pub(crate) struct Event<'v> {
    pub(crate) bytes: &'v [u8],
    pub(crate) key: &'v [u8],
    /// Empty if the value is compressed.
    pub(crate) value: &'v [u8],
    pub(crate) is_compressed: bool,
}

impl<'v> Event<'v> {
    /// `None` unless the bytes are exactly one event with the main revision `modified`.
    #[inline(always)]
    pub(crate) fn parse(bytes: &'v [u8], modified: i64) -> Option<Event<'v>> {
        let kv = KeyValue::parse(bytes)?;
        if kv.modified != modified {
            return None;
        }
        Some(Event { bytes, key: kv.key, value: kv.value, is_compressed: kv.is_compressed })
    }
}

/// A stored record, split into flags, links and event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'v> {
    pub(crate) revision: Revision,
    flags: u8,
    links: &'v [u8],
    event: &'v [u8],
}

impl<'v> Record<'v> {
    /// `None` if the links are malformed.
    #[inline]
    pub(crate) fn parse(revision: Revision, bytes: &'v [u8]) -> Option<Record<'v>> {
        crate::work::on_entry();
        let (&flags, rest) = bytes.split_first()?;
        let event = skip_links(flags, rest)?;
        let links = &rest[..rest.len() - event.len()];
        Some(Record { revision, flags, links, event })
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.flags & TOMBSTONE != 0
    }

    /// Whether the create revision and the version ignore the base.
    pub(crate) fn is_blind(&self) -> bool {
        self.flags & BLIND != 0
    }

    /// True for a put that began a generation. A blind one may only seem to.
    pub(crate) fn creates(&self) -> bool {
        self.flags & CREATES != 0
    }

    /// The event of a record with the main revision `modified`; `None` unless the bytes are exactly one such record.
    #[inline(always)]
    pub(crate) fn event_of(bytes: &'v [u8], modified: i64) -> Option<Event<'v>> {
        let (&flags, rest) = bytes.split_first()?;
        let event = skip_links(flags, rest)?;
        Event::parse(event, modified)
    }

    /// The length of the event in a record of `len` bytes that has no links.
    pub(crate) fn first_event_len(len: u32) -> usize {
        (len as usize).saturating_sub(FLAGS_BYTES)
    }

    /// The `KeyValue` of the watch event: the stored one for a put, key and mod revision for a tombstone.
    pub(crate) fn event(&self) -> &'v [u8] {
        self.event
    }

    pub(crate) fn as_stored(&self) -> StoredRecord<'v> {
        StoredRecord { revision: self.revision, event: self.event }
    }

    pub(crate) fn with_event(self, event: &'v [u8]) -> Record<'v> {
        Record { event, ..self }
    }

    /// The length of the bytes before the event.
    pub(crate) fn links_len(&self) -> usize {
        FLAGS_BYTES + self.links.len()
    }

    /// Appends the bytes before the event.
    pub(crate) fn put_links(&self, out: &mut Vec<u8>) {
        out.push(self.flags);
        out.extend_from_slice(self.links);
    }

    /// The `KeyValue` as etcd stores it, except that the value may be compressed.
    pub(crate) fn stored(&self) -> Option<&'v [u8]> {
        if !self.is_tombstone() {
            return Some(self.event);
        }
        let mut rest = self.event;
        take_bytes(&mut rest, KEY)?;
        Some(&self.event[..self.event.len() - rest.len()])
    }

    pub(crate) fn key(&self) -> Option<&'v [u8]> {
        key_of(self.event)
    }

    /// The previous record of the same key, if it ever had one.
    pub(crate) fn previous(&self) -> Option<Result<Revision, BadLink>> {
        if self.flags & HAS_PREVIOUS == 0 {
            return None;
        }
        Some(self.link(0))
    }

    /// The previous record on `level`, if this record has such a pointer.
    pub(crate) fn pointer(&self, level: usize) -> Option<Result<Revision, BadLink>> {
        if level == 0 {
            return self.previous();
        }
        let levels = usize::from((self.flags & LEVELS) >> LEVELS_SHIFT);
        if level > levels {
            return None;
        }
        // A record with skip pointers always has a previous record, whose link comes first.
        Some(self.link(level))
    }

    fn link(&self, position: usize) -> Result<Revision, BadLink> {
        let mut rest = self.links;
        let mut take = || varint::take_i64(&mut rest).ok_or(BadLink);
        for _ in 0..position * VARINTS_PER_LINK {
            take()?;
        }
        let distance = take()?;
        let sub = take()?;
        let main = self.revision.main.checked_sub(distance).ok_or(BadLink)?;
        let target = Revision::new(main, sub);
        // A link must point strictly backward, so that following links always ends.
        if target.main >= 0 && target < self.revision { Ok(target) } else { Err(BadLink) }
    }
}

/// The event of a record, from its flags and the bytes after them. `None` if the links are malformed.
#[inline(always)]
fn skip_links(flags: u8, mut rest: &[u8]) -> Option<&[u8]> {
    let skip_pointers = usize::from((flags & LEVELS) >> LEVELS_SHIFT);
    let links = if flags & HAS_PREVIOUS != 0 { skip_pointers + 1 } else { skip_pointers };
    for _ in 0..links * VARINTS_PER_LINK {
        varint::take(&mut rest)?;
    }
    Some(rest)
}

/// A link that does not point to an earlier revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadLink;

/// The fields of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyValue<'v> {
    pub(crate) key: &'v [u8],
    pub(crate) create: i64,
    pub(crate) modified: i64,
    pub(crate) version: i64,
    /// Empty if the value is compressed.
    pub(crate) value: &'v [u8],
    pub(crate) is_compressed: bool,
    pub(crate) lease: i64,
}

impl<'v> KeyValue<'v> {
    /// The head after this event, which does not store its sub revision.
    #[inline]
    pub(crate) fn head(&self, sub: i64) -> Head {
        Head { create: self.create, modified: self.modified, sub, version: self.version, lease: self.lease }
    }

    /// `None` unless the bytes are an event that [`NewRecord`] could have written.
    #[inline(always)]
    pub(crate) fn parse(mut bytes: &'v [u8]) -> Option<KeyValue<'v>> {
        let rest = &mut bytes;
        let key = take_bytes(rest, KEY)?;
        let create = take_number(rest, CREATE)?;
        let modified = take_number(rest, MOD)?;
        let version = take_number(rest, VERSION)?;
        let value = take_bytes(rest, VALUE)?;
        let is_compressed = value.is_empty() && !take_bytes(rest, COMPRESSED_VALUE)?.is_empty();
        let lease = take_number(rest, LEASE)?;
        rest.is_empty().then_some(KeyValue { key, create, modified, version, value, is_compressed, lease })
    }
}

/// Splits an event before the place of its value field. This reads only the start of the event.
#[inline]
pub(crate) fn split_at_value(event: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = event;
    take_bytes(&mut rest, KEY)?;
    for tag in [CREATE, MOD, VERSION] {
        take_number(&mut rest, tag)?;
    }
    Some(event.split_at(event.len() - rest.len()))
}

/// The key in an event.
pub(crate) fn key_of(mut event: &[u8]) -> Option<&[u8]> {
    take_bytes(&mut event, KEY)
}

/// Consumes the field with this tag, if it is the next one. An omitted field is empty, and `None` means malformed.
///
/// A single call that is not inlined would keep `rest` on the stack for the whole event.
#[inline(always)]
fn take_bytes<'v>(rest: &mut &'v [u8], tag: u8) -> Option<&'v [u8]> {
    if !take_tag(rest, tag) {
        return Some(&[]);
    }
    let length = usize::try_from(varint::take(rest)?).ok()?;
    let (bytes, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(bytes)
}

/// Like [`take_bytes`]. An omitted number is 0.
#[inline(always)]
fn take_number(rest: &mut &[u8], tag: u8) -> Option<i64> {
    if !take_tag(rest, tag) {
        return Some(0);
    }
    Some(varint::take(rest)? as i64)
}

/// Consumes the next byte if it is `tag`, and returns whether it was.
#[inline(always)]
fn take_tag(rest: &mut &[u8], tag: u8) -> bool {
    match rest.split_first() {
        Some((&first, after)) if first == tag => {
            *rest = after;
            true
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(modified: i64, version: i64, lease: i64) -> Head {
        Head { create: 2, modified, sub: 1, version, lease }
    }

    /// The record, and the offset of its event.
    fn encode(links: &Links<'_>, head: &Head, key: &[u8], value: Option<&[u8]>) -> (Vec<u8>, usize) {
        let record = NewRecord::new(links, head, key, value);
        (record.parts().concat(), record.event_offset())
    }

    #[test]
    fn encodes_a_put_like_etcd() {
        let links = Links { previous: None, skips: &Skips::default() };
        let (out, event) = encode(&links, &head(300, 1, -1), b"k", Some(b"v"));
        assert_eq!(
            &out[event..],
            b"\x0a\x01k\x10\x02\x18\xac\x02\x20\x01\x2a\x01v\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"
        );
        let record = Record::parse(Revision::new(300, 1), &out).unwrap();
        assert!(record.creates() && !record.is_tombstone() && record.previous().is_none());
        let kv = KeyValue::parse(record.stored().unwrap()).unwrap();
        assert_eq!((kv.key, kv.value, kv.lease), (&b"k"[..], &b"v"[..], -1));

        // Zero fields are absent: no value, no lease.
        let (out, event) = encode(&links, &head(3, 2, 0), b"k", Some(b""));
        assert_eq!(&out[event..], b"\x0a\x01k\x10\x02\x18\x03\x20\x02");
    }

    #[test]
    fn a_tombstone_stores_the_key_and_its_event_adds_the_revision() {
        let links = Links { previous: Some(Revision::new(4, 7)), skips: &Skips::default() };
        let (out, _) = encode(&links, &head(9, 0, 0), b"key", None);
        let record = Record::parse(Revision::new(9, 1), &out).unwrap();
        assert!(record.is_tombstone() && !record.creates());
        assert_eq!(record.stored().unwrap(), b"\x0a\x03key");
        assert_eq!(record.event(), b"\x0a\x03key\x18\x09");
        assert_eq!(record.key(), Some(&b"key"[..]));
        assert_eq!(record.previous(), Some(Ok(Revision::new(4, 7))));
    }

    #[test]
    fn rejects_links_that_do_not_point_backwards() {
        let mut skips = Skips::default();
        skips.push(Revision::new(3, 0));
        let links = Links { previous: Some(Revision::new(4, 7)), skips: &skips };
        let (out, _) = encode(&links, &head(9, 0, 0), b"k", None);
        let record = Record::parse(Revision::new(9, 1), &out).unwrap();
        assert_eq!(record.pointer(1), Some(Ok(Revision::new(3, 0))));
        assert_eq!(record.pointer(2), None);
        // At an earlier revision, the same link would point before revision 0 or to the record itself.
        assert_eq!(Record::parse(Revision::new(4, 1), &out).unwrap().previous(), Some(Err(BadLink)));
        for cut in 0..4 {
            assert!(Record::parse(Revision::new(9, 1), &out[..cut]).is_none(), "cut at {cut}");
        }
    }
}
