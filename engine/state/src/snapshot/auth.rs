//! The bucket `auth`, and the store's keys for users and roles.
//!
//! etcd stores the first auth revision when it starts, and Graven only stores later ones. An etcd member that receives
//! a snapshot without the key continues from 0, and the other members then reject its writes as outdated.

use std::borrow::Cow;
use std::collections::BTreeMap;

use engine::{SystemBucket, View};
use sha2::{Digest as _, Sha256};

use super::Error;

const REVISION_KEY: &[u8] = b"authRevision";
const FIRST_REVISION: [u8; 8] = 1_u64.to_be_bytes();

/// The bucket as etcd has it.
pub(crate) fn auth_records(view: &View) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Error> {
    let mut records = BTreeMap::new();
    records.insert(REVISION_KEY.to_vec(), FIRST_REVISION.to_vec());
    view.system_entries::<Error>(SystemBucket::Auth, |key, value| {
        records.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    Ok(records)
}

/// Whether a store omits this record, so that it has the same bytes whether or not it came from a snapshot.
pub(crate) fn is_implied(key: &[u8], value: &[u8]) -> bool {
    key == REVISION_KEY && value == FIRST_REVISION
}

/// A name up to this length is its own key. A longer one is truncated and gets a hash appended.
const MAX_KEY_BYTES: usize = 1024;

/// The key of a user or role in the store, whose key limit is lower than etcd's. The record contains the full name.
pub fn name_key(name: &[u8]) -> Cow<'_, [u8]> {
    if name.len() <= MAX_KEY_BYTES {
        return Cow::Borrowed(name);
    }
    Cow::Owned([&name[..MAX_KEY_BYTES], &Sha256::digest(name)[..]].concat())
}
