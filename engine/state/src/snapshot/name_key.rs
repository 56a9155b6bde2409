//! The store's keys for users and roles.

use std::borrow::Cow;

use sha2::{Digest as _, Sha256};

/// A name up to this length is its own key. A longer one is truncated and gets a hash appended.
const MAX_KEY_BYTES: usize = 1024;

/// The key of a user or role in the store, whose key limit is lower than etcd's. The record contains the full name.
pub fn name_key(name: &[u8]) -> Cow<'_, [u8]> {
    if name.len() <= MAX_KEY_BYTES {
        return Cow::Borrowed(name);
    }
    Cow::Owned([&name[..MAX_KEY_BYTES], &Sha256::digest(name)[..]].concat())
}
