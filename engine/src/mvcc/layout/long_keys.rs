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

use std::borrow::Cow;

use bytes::Bytes;

use super::head::Newest;
use super::labels::{self, LABEL_BYTES};
use crate::btree::Floor;
use crate::error::Error;
use crate::mvcc::inconsistencies::{display_key, inconsistent, malformed_head, misplaced_record};
use crate::mvcc::read::contents::Contents;
use crate::mvcc::read::item::Item;
use crate::mvcc::read::key_state::Stored;
use crate::mvcc::{End, Head, KeyRange};
use crate::{limits, schema};

pub(crate) const MAX_SHORT_KEY_BYTES: usize = limits::MAX_KEY_BYTES - LABEL_BYTES;
/// Keys are compared in chunks of this size until a chunk differs.
const CHUNK_BYTES: usize = 1024;

#[inline]
pub(crate) fn is_long(key: &[u8]) -> bool {
    key.len() > MAX_SHORT_KEY_BYTES
}

/// The tree key of a long key with this label.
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

/// A binary search for a long key among the labels of its prefix.
struct Search<'k, 'v> {
    key: &'k [u8],
    contents: Contents<'v>,
    position: LabelPosition<'v>,
    /// The length of the prefix that the key shares with each current bound.
    common_below: usize,
    common_above: usize,
    /// A buffer for the tree key of the current step.
    tree_key: Vec<u8>,
}

impl<'v> Search<'_, 'v> {
    /// One step: whether the full key of `entry` is below the wanted key. The entry becomes one of the bounds.
    fn is_below(&mut self, entry: Floor<'v>) -> Result<bool, Error> {
        entry.key(&mut self.tree_key);
        let Some((prefix, label)) = self.tree_key.split_at_checked(MAX_SHORT_KEY_BYTES) else {
            return Ok(false);
        };
        let Some(label) = labels::decode(label) else { return Ok(false) };
        if prefix != &self.key[..MAX_SHORT_KEY_BYTES] {
            return Ok(false);
        }

        let head = self.contents.value(entry.value())?;
        let other = self.contents.long_key(&self.tree_key, head)?;
        // `other` lies between the bounds, so it has the bytes that the key shares with both of them.
        let known = self.common_below.min(self.common_above).min(other.len());
        let common = known + common_bytes(&other[known..], &self.key[known..]);

        let is_below = other[common..] < self.key[common..];
        if is_below {
            self.position.below = label;
            self.common_below = common;
        } else {
            let is_equal = other.len() == self.key.len() && common == other.len();
            self.position.above = label;
            self.common_above = common;
            self.position.found = is_equal.then_some((label, head));
        }
        Ok(is_below)
    }
}

impl<'v> Contents<'v> {
    /// The encoded head of a key of any length.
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
        let mut search = Search {
            key,
            contents: *self,
            position,
            common_below: MAX_SHORT_KEY_BYTES,
            common_above: MAX_SHORT_KEY_BYTES,
            tree_key: Vec::new(),
        };
        self.bucket(schema::KEYS).bisect(&from, &to, |entry| search.is_below(entry))?;
        Ok(search.position)
    }

    /// The key in the bucket `keys`; `None` for a long key without a label.
    pub(in crate::mvcc) fn tree_key_of(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        if is_long(key) {
            return Ok(self.find_label(key)?.found.map(|(label, _)| labeled(key, label)));
        }
        Ok(Some(key.to_vec()))
    }

    /// The range of the bucket `keys` that has the heads of the keys in `range`.
    pub(in crate::mvcc) fn tree_range_of(&self, range: &KeyRange) -> Result<KeyRange, Error> {
        let bound_of = |key: &Bytes| match self.tree_bound_of(key)? {
            Cow::Borrowed(_) => Ok::<_, Error>(key.clone()),
            Cow::Owned(bound) => Ok(bound.into()),
        };
        let end = match &range.end {
            End::Single => {
                return Ok(match self.tree_key_of(&range.start)? {
                    Some(tree_key) => KeyRange::single(tree_key),
                    // An empty range.
                    None => KeyRange { start: Bytes::new(), end: End::Before(Bytes::new()) },
                });
            }
            End::Before(end) => End::Before(bound_of(end)?),
            End::Unbounded => End::Unbounded,
        };
        let start = bound_of(&range.start)?;
        Ok(KeyRange { start, end })
    }

    /// The tree key that separates the entries below `key` from the others.
    pub(in crate::mvcc) fn tree_bound_of<'k>(&self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, Error> {
        if !is_long(key) {
            return Ok(key.into());
        }
        let position = self.find_label(key)?;
        Ok(labeled(key, position.above).into())
    }

    /// The user's key of an entry of the bucket `keys`.
    pub(in crate::mvcc) fn full_key<'k>(&self, tree_key: &'k [u8], head: &[u8]) -> Result<&'k [u8], Error>
    where
        'v: 'k,
    {
        if is_long(tree_key) { self.long_key(tree_key, head) } else { Ok(tree_key) }
    }

    /// Reads a long key from its newest record.
    pub(in crate::mvcc) fn long_key(&self, tree_key: &[u8], head: &[u8]) -> Result<&'v [u8], Error> {
        let (newest, _) = Newest::decode(head).ok_or_else(|| malformed_head(tree_key))?;
        let item = self.long_item(tree_key, newest.head, Stored::At(newest.location))?;
        Ok(item.key)
    }

    #[cold]
    pub(in crate::mvcc) fn long_item(
        &self,
        tree_key: &[u8],
        head: Head,
        stored: Stored<'v>,
    ) -> Result<Item<'v, 'v>, Error> {
        let found = match stored {
            Stored::At(location) => {
                let event = self.newest_event(&head, location)?;
                event.map(|event| (Stored::of(event.bytes, event.value, event.is_compressed), event.key))
            }
            Stored::Event(event, _) | Stored::Compressed(event) | Stored::Renumbered(event) => {
                super::record::key_of(event).map(|key| (stored, key))
            }
            Stored::Kept => self.record(head.revision())?.key().map(|key| (stored, key)),
        };
        let (stored, key) = found.ok_or_else(|| misplaced_record(&head))?;
        if !is_long(key) || key[..MAX_SHORT_KEY_BYTES] != tree_key[..MAX_SHORT_KEY_BYTES] {
            let revision = head.revision();
            return Err(inconsistent(format_args!(
                "the record of revision {revision:?} is of key \"{}\", but its head has another prefix",
                display_key(key)
            )));
        }
        Ok(Item::new(key, head, *self, stored))
    }
}

/// The length of the common prefix.
pub(in crate::mvcc) fn common_bytes(one: &[u8], other: &[u8]) -> usize {
    let chunks = one.chunks(CHUNK_BYTES).zip(other.chunks(CHUNK_BYTES));
    let equal_chunks = chunks.take_while(|(one, other)| one == other).count();
    // The last of them may be shorter.
    let in_chunks = (equal_chunks * CHUNK_BYTES).min(one.len()).min(other.len());
    let rest = one[in_chunks..].iter().zip(&other[in_chunks..]);
    in_chunks + rest.take_while(|(one, other)| one == other).count()
}
