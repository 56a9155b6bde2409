//! Long keys: keys that exceed the tree's key limit.
//!
//! etcd accepts any key that fits in a request, but the tree accepts only 1,800 bytes. A key of up to 1,792 bytes is
//! stored unchanged in the bucket `keys`. For a longer key, the *tree key* is its first 1,792 bytes and an 8-byte
//! *label* (`labels.rs`), which orders the keys with that prefix:
//!
//! ```text
//!  bucket keys                          records, as of any other key
//!  P                        -> head     put P                     a key of just those 1,792 bytes
//!  P  80 00 00 00 00 .. 00  -> head     put P/a/b/c...
//!  P  80 00 00 01 00 .. 00  -> head     put P/a/b/d...
//! ```
//!
//! So the bucket is in the order of the full keys, and ranges and counts need no knowledge of labels. The full key is
//! in the key's newest record, which exists as long as the head. A lookup is a binary search over the labels of the
//! prefix, and reads one record per step. It skips the bytes that the key shares with both current bounds, so for keys
//! that differ only at the end most steps compare only the end.
//!
//! Inserts can change the labels of other keys, so nothing refers to a label. A separate bucket maps each lease to the
//! revisions of the newest records of its long keys.

use bytes::Bytes;

use super::head::Newest;
use super::labels::{self, LABEL_BYTES};
use crate::btree::Floor;
use crate::error::Error;
use crate::mvcc::read::contents::{Contents, display_key, inconsistent, malformed_head, misplaced_record};
use crate::mvcc::read::item::Item;
use crate::mvcc::read::key_state::Stored;
use crate::mvcc::{End, Head, KeyRange, Revision};
use crate::{limits, schema};

pub(crate) const MAX_SHORT_KEY_BYTES: usize = limits::MAX_KEY_BYTES - LABEL_BYTES;
/// Keys are compared in chunks of this size until a chunk differs.
const CHUNK_BYTES: usize = 1024;

#[inline]
pub(crate) fn is_long(key: &[u8]) -> bool {
    key.len() > MAX_SHORT_KEY_BYTES
}

pub(in crate::mvcc) fn labeled(key: &[u8], label: u64) -> Vec<u8> {
    [&key[..MAX_SHORT_KEY_BYTES], &label.to_be_bytes()].concat()
}

/// The position of a long key among the keys with the same prefix.
pub(in crate::mvcc) struct LabelPosition<'v> {
    /// The key's label and head, if it exists.
    pub(in crate::mvcc) found: Option<(u64, &'v [u8])>,
    /// The neighboring labels, or `NONE_BELOW` and `NONE_ABOVE`.
    pub(in crate::mvcc) below: u64,
    pub(in crate::mvcc) above: u64,
}

struct Search<'k, 'v> {
    key: &'k [u8],
    contents: Contents<'v>,
    position: LabelPosition<'v>,
    /// The length of the prefix that the key shares with each current bound.
    common_below: usize,
    common_above: usize,
    entry: Vec<u8>,
}

impl<'v> Search<'_, 'v> {
    fn is_below(&mut self, entry: Floor<'v>) -> Result<bool, Error> {
        entry.key(&mut self.entry);
        let Some((start, label)) = self.entry.split_at_checked(MAX_SHORT_KEY_BYTES) else { return Ok(false) };
        let (Some(label), true) = (labels::decode(label), start == &self.key[..MAX_SHORT_KEY_BYTES]) else {
            return Ok(false);
        };
        let head = self.contents.value(entry.value())?;
        let other = self.contents.long_key(&self.entry, head)?;
        let known = self.common_below.min(self.common_above).min(other.len());
        let common = known + common_bytes(&other[known..], &self.key[known..]);
        let below = other[common..] < self.key[common..];
        if below {
            self.position.below = label;
            self.common_below = common;
        } else {
            self.position.above = label;
            self.common_above = common;
            self.position.found =
                (other.len() == self.key.len() && common == other.len()).then_some((label, head));
        }
        Ok(below)
    }
}

impl<'v> Contents<'v> {
    #[inline]
    pub(crate) fn head(&self, key: &[u8]) -> Result<Option<&'v [u8]>, Error> {
        if is_long(key) {
            return Ok(self.find_label(key)?.found.map(|(_, head)| head));
        }
        self.lookup(schema::KEYS, key)
    }

    pub(in crate::mvcc) fn find_label(&self, key: &[u8]) -> Result<LabelPosition<'v>, Error> {
        let position = LabelPosition { found: None, below: labels::NONE_BELOW, above: labels::NONE_ABOVE };
        let from = labeled(key, position.below);
        let to = labeled(key, position.above);
        let common_below = MAX_SHORT_KEY_BYTES;
        let common_above = MAX_SHORT_KEY_BYTES;
        let mut search =
            Search { key, contents: *self, position, common_below, common_above, entry: Vec::new() };
        self.bucket(schema::KEYS).bisect(&from, &to, |entry| search.is_below(entry))?;
        Ok(search.position)
    }

    pub(in crate::mvcc) fn tree_key_of(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        if is_long(key) {
            return Ok(self.find_label(key)?.found.map(|(label, _)| labeled(key, label)));
        }
        Ok(Some(key.to_vec()))
    }

    pub(in crate::mvcc) fn tree_range_of(&self, range: &KeyRange) -> Result<KeyRange, Error> {
        // The first entry that is not below the key.
        let bound = |key: &Bytes| match is_long(key) {
            true => self.find_label(key).map(|position| labeled(key, position.above).into()),
            false => Ok(key.clone()),
        };
        let end = match &range.end {
            End::Single => {
                let nothing = KeyRange { start: Bytes::new(), end: End::Before(Bytes::new()) };
                return Ok(self.tree_key_of(&range.start)?.map_or(nothing, KeyRange::single));
            }
            End::Before(end) => End::Before(bound(end)?),
            End::Unbounded => End::Unbounded,
        };
        Ok(KeyRange { start: bound(&range.start)?, end })
    }

    pub(in crate::mvcc) fn full_key<'k>(&self, entry: &'k [u8], head: &[u8]) -> Result<&'k [u8], Error>
    where
        'v: 'k,
    {
        if is_long(entry) { self.long_key(entry, head) } else { Ok(entry) }
    }

    pub(in crate::mvcc) fn long_key(&self, entry: &[u8], head: &[u8]) -> Result<&'v [u8], Error> {
        let (newest, _) = Newest::decode(head).ok_or_else(|| malformed_head(entry))?;
        self.long_item(entry, newest.head, Stored::At(newest.location)).map(|item| item.key)
    }

    #[cold]
    pub(in crate::mvcc) fn long_item(
        &self,
        entry: &[u8],
        head: Head,
        stored: Stored<'v>,
    ) -> Result<Item<'v, 'v>, Error> {
        let found = match stored {
            Stored::At(location) => {
                let event = self.newest_event(&head, location)?;
                event.map(|event| (Stored::of(event.bytes, event.is_compressed), event.key))
            }
            Stored::Event(event) | Stored::Compressed(event) => {
                super::record::key_of(event).map(|key| (stored, key))
            }
        };
        let (stored, key) = found.ok_or_else(|| misplaced_record(&head))?;
        if !is_long(key) || key[..MAX_SHORT_KEY_BYTES] != entry[..MAX_SHORT_KEY_BYTES] {
            let revision = Revision::new(head.modified, head.sub);
            return Err(inconsistent(format_args!(
                "the record of revision {revision:?} is of key \"{}\", but its head has another prefix",
                display_key(key)
            )));
        }
        Ok(Item::new(key, head, *self, stored))
    }

    pub(in crate::mvcc) fn long_lease_keys(&self, lease: i64, keys: &mut Vec<Bytes>) -> Result<(), Error> {
        let prefix = lease.to_be_bytes();
        let mut cursor = self.cursor(schema::LONG_LEASE_KEYS);
        let mut found = cursor.seek(&prefix)?;
        while found {
            let Some(newest) = cursor.key().strip_prefix(&prefix[..]) else { break };
            let revision = crate::mvcc::read::records::revision_of(newest)?;
            let key = self.record(revision)?.key();
            let key = key.ok_or_else(|| inconsistent(format_args!("{revision:?} has no key")))?;
            keys.push(Bytes::copy_from_slice(key));
            found = cursor.next()?;
        }
        Ok(())
    }
}

fn common_bytes(one: &[u8], other: &[u8]) -> usize {
    let chunks = one.chunks(CHUNK_BYTES).zip(other.chunks(CHUNK_BYTES));
    let same = chunks.take_while(|(one, other)| one == other).count() * CHUNK_BYTES;
    let same = same.min(one.len()).min(other.len());
    same + one[same..].iter().zip(&other[same..]).take_while(|(one, other)| one == other).count()
}
