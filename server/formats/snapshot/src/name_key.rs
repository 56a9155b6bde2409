//! Under which key the store has what belongs to a name.

use std::borrow::Cow;

use sha2::{Digest as _, Sha256};

/// So much of a name is its key; of a longer one the rest is a hash.
const MOST_KEY_BYTES: usize = 1024;

/// The key of a user or a role in the store, whose keys are shorter than etcd's. Records have their names in them.
pub fn name_key(name: &[u8]) -> Cow<'_, [u8]> {
    match name.split_at_checked(MOST_KEY_BYTES) {
        Some((start, rest)) if !rest.is_empty() => [start, &Sha256::digest(name)[..]].concat().into(),
        _ => name.into(),
    }
}
