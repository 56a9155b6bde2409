//! Heads, the values of the bucket `keys`: the newest state of a key, without its value.
//!
//! ```text
//! flags u8        bit 0 deleted, bit 1 has a lease, bits 2 to 4 number of skip pointers,
//!                 bit 5 blind, bit 6 the base has the key, bit 7 has a checksum
//! modified        varint main, varint sub: the newest record of the key
//! age, version    varints, absent when deleted; create = modified main - age
//! lease           8 bytes, little endian, if flagged
//! location        offset 2 bytes, little endian, varint length: where in its extent the record was appended
//! checksum        4 bytes, little endian, if flagged: of the newest record as it was appended
//! ordinal         varint: how many records the key has had since its head was created
//! skip pointers   for each level: varint (modified main - pointer main), varint pointer sub
//! ```
//!
//! A head has about 19 bytes for a key with a short history. The location is valid until the extent is repacked
//! (`extent.rs`). The skip pointers lead to the newest record of every level (`record.rs`), so the head has all the
//! links that a put needs for its new record.

use super::extent::Location;
use super::varint::{self, Fields};
use crate::btree::Weight;
use crate::mvcc::Revision;

/// A record whose ordinal is a multiple of `SKIP_WIDTH ^ level` belongs to that level.
pub(crate) const SKIP_WIDTH: u64 = 16;
/// Skip levels above level 0. No key reaches `16 ^ 7` records.
pub(crate) const SKIP_LEVELS: usize = 7;

const FLAGS_BYTES: usize = 1;
const LEASE_BYTES: usize = size_of::<i64>();
const OFFSET_BYTES: usize = size_of::<u16>();
/// Main and sub revision, age, version, length and ordinal, and two for each skip pointer.
const MAX_VARINTS: usize = 6 + 2 * SKIP_LEVELS;
/// The maximum size of a head.
const MAX_BYTES: usize =
    FLAGS_BYTES + LEASE_BYTES + OFFSET_BYTES + size_of::<u32>() + MAX_VARINTS * varint::MAX_BYTES;

// The bits of the flags.
const DELETED: u8 = 1;
const LEASED: u8 = 2;
const LEVELS_SHIFT: u8 = 2;
const LEVELS: u8 = 7 << LEVELS_SHIFT;
const BLIND: u8 = 32;
const IN_BASE: u8 = 64;
const HAS_CHECKSUM: u8 = 128;

/// A key's state at one revision: its `KeyValue` without key and value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// Main revision of the put that began this generation.
    pub create: i64,
    /// Main revision of the last change.
    pub modified: i64,
    /// Sub revision of the last change.
    pub sub: i64,
    /// Puts in this generation.
    pub version: i64,
    /// The lease the key is attached to, or 0.
    pub lease: i64,
}

impl Head {
    /// The head of a key that is deleted at `revision`.
    #[inline]
    pub(crate) fn of_tombstone(revision: Revision) -> Head {
        Head { modified: revision.main, sub: revision.sub, ..Head::default() }
    }

    /// The revision of the last change.
    #[inline]
    pub(crate) fn revision(&self) -> Revision {
        Revision { main: self.modified, sub: self.sub }
    }
}

/// The newest record of each skip level, lowest level first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Skips {
    count: u8,
    pointers: [Revision; SKIP_LEVELS],
}

impl Skips {
    pub(crate) fn as_slice(&self) -> &[Revision] {
        &self.pointers[..usize::from(self.count)]
    }

    pub(crate) fn push(&mut self, pointer: Revision) {
        self.pointers[usize::from(self.count)] = pointer;
        self.count += 1;
    }

    /// Makes `revision` the newest record of levels 1 to `level`.
    fn raise(&mut self, level: usize, revision: Revision) {
        self.pointers[..level].fill(revision);
        self.count = self.count.max(level as u8);
    }
}

/// The highest skip level of the record with this ordinal.
pub(crate) fn level_of(ordinal: u64) -> usize {
    debug_assert!(ordinal > 0, "ordinals begin at 1");
    // The width is a power of two, so the trailing zeros tell how often it divides the ordinal.
    let level = ordinal.trailing_zeros() / SKIP_WIDTH.trailing_zeros();
    (level as usize).min(SKIP_LEVELS)
}

/// What a head has for the sorted base (`base/`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BaseLink {
    /// The create revision and the version ignore the base.
    pub(crate) is_blind: bool,
    /// The base has the key. A blind head may not know that.
    pub(crate) is_in_base: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredHead {
    pub(crate) head: Head,
    /// The newest record is a tombstone; create, version and lease are 0.
    pub(crate) deleted: bool,
    /// The location at which the newest record was appended.
    pub(crate) location: Location,
    /// How many records the key has had since its head was created.
    pub(crate) ordinal: u64,
    pub(crate) skips: Skips,
    pub(crate) link: BaseLink,
}

impl StoredHead {
    /// The head after one more record, and the skip pointers for that record. The caller sets the location after
    /// appending the record.
    pub(crate) fn successor(previous: Option<&StoredHead>, head: Head, deleted: bool) -> (StoredHead, Skips) {
        let ordinal = previous.map_or(0, |previous| previous.ordinal) + 1;
        let mut skips = previous.map_or(Skips::default(), |previous| previous.skips);
        let level = level_of(ordinal);

        // The new record takes over the head's pointers of its own levels, and the head then points to that record.
        let mut carried = skips;
        carried.count = carried.count.min(level as u8);
        skips.raise(level, head.revision());
        (
            StoredHead {
                head,
                deleted,
                location: Location::default(),
                ordinal,
                skips,
                link: BaseLink::default(),
            },
            carried,
        )
    }

    pub(crate) fn revision(&self) -> Revision {
        self.head.revision()
    }

    /// A deleted key keeps its head for reads at older revisions. Its weight excludes it from counts.
    #[inline]
    pub(crate) fn weight(&self) -> Weight {
        match (self.deleted, self.link.is_in_base) {
            (false, false) => Weight::Live,
            (true, false) => Weight::Dead,
            (false, true) => Weight::Replacing,
            (true, true) => Weight::Hiding,
        }
    }

    pub(crate) fn encode(&self, into: &mut Vec<u8>) {
        let head = &self.head;
        let leased = head.lease != 0;
        let mut flags = self.skips.count << LEVELS_SHIFT;
        if self.deleted {
            flags |= DELETED;
        }
        if leased {
            flags |= LEASED;
        }
        let BaseLink { is_blind, is_in_base } = self.link;
        let checksum = self.location.checksum;
        for (flag, is_set) in [(BLIND, is_blind), (IN_BASE, is_in_base), (HAS_CHECKSUM, checksum.is_some())] {
            flags |= if is_set { flag } else { 0 };
        }

        let mut out = Fields::<MAX_BYTES>::new();
        out.byte(flags);
        out.varint(head.modified as u64);
        out.varint(head.sub as u64);
        if !self.deleted {
            out.varint((head.modified - head.create) as u64);
            out.varint(head.version as u64);
        }
        if leased {
            out.array(head.lease.to_le_bytes());
        }
        out.array(self.location.offset.to_le_bytes());
        out.varint(self.location.len.into());
        if let Some(checksum) = checksum {
            out.array(checksum.to_le_bytes());
        }
        out.varint(self.ordinal);
        for pointer in self.skips.as_slice() {
            out.varint((head.modified - pointer.main) as u64);
            out.varint(pointer.sub as u64);
        }
        into.extend_from_slice(out.as_slice());
    }

    /// `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<StoredHead> {
        let (newest, mut rest) = Newest::decode(bytes)?;
        let Newest { head, deleted, location, link } = newest;
        let ordinal = varint::take(&mut rest)?;

        let flags = bytes[0];
        let levels = (flags & LEVELS) >> LEVELS_SHIFT;
        let mut skips = Skips::default();
        for _ in 0..levels {
            let distance = varint::take_i64(&mut rest)?;
            let main = head.modified.checked_sub(distance)?;
            let sub = varint::take_i64(&mut rest)?;
            skips.push(Revision::new(main, sub));
        }

        if !rest.is_empty() || ordinal == 0 {
            return None;
        }
        Some(StoredHead { head, deleted, location, ordinal, skips, link })
    }
}

/// The part of a stored head that a read at the current revision needs.
#[derive(Clone, Copy)]
pub(crate) struct Newest {
    pub(crate) head: Head,
    pub(crate) deleted: bool,
    pub(crate) location: Location,
    pub(crate) link: BaseLink,
}

impl Newest {
    /// Also returns the remaining bytes. `None` if the bytes are malformed.
    #[inline(always)]
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Newest, &[u8])> {
        crate::work::on_entry();
        let (&flags, mut rest) = bytes.split_first()?;
        let deleted = flags & DELETED != 0;
        let modified = varint::take_i64(&mut rest)?;
        let sub = varint::take_i64(&mut rest)?;

        let mut create = 0;
        let mut version = 0;
        if !deleted {
            let age = varint::take_i64(&mut rest)?;
            create = modified.checked_sub(age)?;
            version = varint::take_i64(&mut rest)?;
        }

        let mut lease = 0;
        if flags & LEASED != 0 {
            let (bytes, after) = rest.split_first_chunk::<LEASE_BYTES>()?;
            lease = i64::from_le_bytes(*bytes);
            rest = after;
        }

        let (offset, mut rest) = rest.split_first_chunk::<OFFSET_BYTES>()?;
        let len = u32::try_from(varint::take(&mut rest)?).ok()?;
        let mut location = Location { offset: u16::from_le_bytes(*offset), len, checksum: None };
        if flags & HAS_CHECKSUM != 0 {
            let (checksum, after) = rest.split_first_chunk()?;
            location.checksum = Some(u32::from_le_bytes(*checksum));
            rest = after;
        }

        let link = BaseLink { is_blind: flags & BLIND != 0, is_in_base: flags & IN_BASE != 0 };
        let head = Head { create, modified, sub, version, lease };
        Some((Newest { head, deleted, location, link }, rest))
    }

    /// Whether the head has had only one record. `rest` is from [`Newest::decode`], and then has only the ordinal 1.
    #[inline]
    pub(crate) fn is_only_record(rest: &[u8]) -> bool {
        matches!(rest, [1])
    }

    /// Whether the key existed at revision `at`. `None` if only its history tells, which is when the key was deleted
    /// after `at` or has had an earlier generation. `rest` is from [`Newest::decode`].
    #[inline]
    pub(crate) fn existed_at(&self, mut rest: &[u8], at: i64) -> Option<bool> {
        if at <= 0 || self.head.modified <= at {
            return Some(!self.deleted);
        }
        if self.deleted {
            return None;
        }
        if self.head.create <= at {
            return Some(true);
        }
        // The current generation began after `at`. If it has all records of the key, there was no earlier one.
        let ordinal = varint::take_i64(&mut rest);
        let is_first_generation = ordinal == Some(self.head.version) && !self.link.is_blind;
        if is_first_generation { Some(false) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_carries_the_previous_record_of_each_of_its_levels() {
        let mut stored: Option<StoredHead> = None;
        for ordinal in 1..=5000u64 {
            let head =
                Head { create: 1, modified: ordinal as i64, sub: 3, version: ordinal as i64, lease: 0 };
            let (mut next, carried) = StoredHead::successor(stored.as_ref(), head, false);
            next.location = Location { offset: ordinal as u16 * 13, len: ordinal as u32 * 7, checksum: None };
            let expected: Vec<_> = (1..)
                .map(|level| SKIP_WIDTH.pow(level))
                .take_while(|width| ordinal.is_multiple_of(*width) && ordinal > *width)
                .map(|width| Revision::new((ordinal - width) as i64, 3))
                .collect();
            assert_eq!(carried.as_slice(), expected, "ordinal {ordinal}");
            let mut bytes = Vec::new();
            next.encode(&mut bytes);
            assert_eq!(StoredHead::decode(&bytes), Some(next));
            stored = Some(next);
        }
    }

    #[test]
    fn rejects_truncated_and_trailing_bytes() {
        let head = Head { create: 5, modified: 900, sub: 2, version: 7, lease: -3 };
        let (stored, _) = StoredHead::successor(None, head, false);
        let mut bytes = Vec::new();
        stored.encode(&mut bytes);
        assert_eq!(StoredHead::decode(&bytes), Some(stored));
        for cut in 0..bytes.len() {
            assert_eq!(StoredHead::decode(&bytes[..cut]), None, "cut at {cut}");
        }
        bytes.push(0);
        assert_eq!(StoredHead::decode(&bytes), None);
    }
}
