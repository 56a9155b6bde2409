//! Revisions and their two encodings: Graven's in the tree, and etcd's in hashes.

use std::ops::Range;

/// A point in the store's history: the request (`main`) and the change inside it (`sub`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// One for each applied request that changed something.
    pub main: i64,
    /// The change's position within the request, from 0.
    pub sub: i64,
}

/// Bytes of a revision as a key of the bucket `revisions`.
pub(crate) const REVISION_KEY_BYTES: usize = 16;

// The fields of etcd's key. Only the key of a tombstone has the last one.
const ETCD_MAIN: Range<usize> = 0..8;
const ETCD_SEPARATOR_AT: usize = 8;
const ETCD_SUB: Range<usize> = 9..17;
const ETCD_TOMBSTONE_AT: usize = 17;

impl Revision {
    /// Greater than every real revision.
    pub(crate) const END: Revision = Revision { main: i64::MAX, sub: i64::MAX };

    /// The revision `(main, sub)`.
    pub const fn new(main: i64, sub: i64) -> Revision {
        Revision { main, sub }
    }

    /// The lowest revision above this one. A scan resumes there.
    #[inline]
    pub(crate) fn successor(self) -> Revision {
        Revision { main: self.main, sub: self.sub + 1 }
    }

    /// Big endian, so that the tree is in revision order. Revisions are never negative.
    pub(crate) fn to_key(self) -> [u8; REVISION_KEY_BYTES] {
        self.to_number().to_be_bytes()
    }

    /// Decodes a key of the bucket `revisions`; `None` if it is malformed.
    pub(crate) fn from_key(key: &[u8]) -> Option<Revision> {
        Revision::from_number(u128::from_be_bytes(key.try_into().ok()?))
    }

    /// [`Revision::to_key`] as a number.
    #[inline]
    pub(crate) fn to_number(self) -> u128 {
        debug_assert!(self.main >= 0 && self.sub >= 0, "negative revision {self:?}");
        u128::from(self.main as u64) << 64 | u128::from(self.sub as u64)
    }

    /// The inverse of [`Revision::to_number`]; `None` if a part would be negative.
    #[inline]
    pub(crate) fn from_number(number: u128) -> Option<Revision> {
        let main = (number >> 64) as i64;
        let sub = number as i64;
        (main >= 0 && sub >= 0).then_some(Revision { main, sub })
    }

    /// etcd's key for this revision (`main _ sub`, plus `t` for a tombstone), and its length.
    pub fn to_etcd_key(self, tombstone: bool) -> ([u8; 18], usize) {
        let mut key = [0; ETCD_TOMBSTONE_AT + 1];
        key[ETCD_MAIN].copy_from_slice(&self.main.to_be_bytes());
        key[ETCD_SEPARATOR_AT] = b'_';
        key[ETCD_SUB].copy_from_slice(&self.sub.to_be_bytes());
        key[ETCD_TOMBSTONE_AT] = b't';
        let length = if tombstone { key.len() } else { ETCD_TOMBSTONE_AT };
        (key, length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_like_revisions_and_round_trip() {
        let revisions = [(0, 0), (0, 1), (1, 0), (1, 255), (1, 256), (2, 0), (256, 3), (i64::MAX, i64::MAX)];
        for window in revisions.windows(2) {
            let lower = Revision::new(window[0].0, window[0].1);
            let upper = Revision::new(window[1].0, window[1].1);
            assert!(lower.to_key() < upper.to_key());
            assert_eq!(Revision::from_key(&upper.to_key()), Some(upper));
            assert_eq!(u128::from_be_bytes(upper.to_key()), upper.to_number());
            assert_eq!(Revision::from_number(upper.to_number()), Some(upper));
        }
        assert_eq!(Revision::from_key(&[0; 15]), None);
        assert_eq!(Revision::from_key(&[0xff; 16]), None);
        assert_eq!(Revision::from_number(u128::MAX), None);
    }

    #[test]
    fn etcd_keys_have_seventeen_or_eighteen_bytes() {
        let (key, length) = Revision::new(2, 1).to_etcd_key(false);
        assert_eq!(&key[..length], b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\x01");
        let (key, length) = Revision::new(2, 1).to_etcd_key(true);
        assert_eq!(&key[..length], b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\x01t");
    }
}
