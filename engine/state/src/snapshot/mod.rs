//! Saves a member's state as a snapshot in etcd's format, and restores a state from a snapshot by etcd or Graven. The
//! format is a bbolt database with ten buckets:
//!
//! | bucket | contents |
//! |---|---|
//! | `key` | each record of history under its revision: `main _ sub`, followed by `t` for a tombstone |
//! | `meta` | the consistent index, the voters, the compact revision, the storage version, the library's records |
//! | `cluster` | the cluster's version |
//! | `members`, `members_removed` | by id in hexadecimal: the member as JSON; `removed` |
//! | `lease`, `alarm` | granted leases, raised alarms |
//! | `auth`, `authUsers`, `authRoles` | whether authentication is enabled, users and roles |
//!
//! Except for the members, `meta` and the first auth revision, the store has the same bytes as the snapshot. This module
//! also derives ids and encodes members as JSON, because a restore creates a new cluster from them.

mod auth;
mod deadlines;
mod ids;
mod leases;
mod membership;
mod new_directory;
mod new_member;
mod restore;
mod restore_writer;
mod save;
mod secrets;

use crate::bolt::{self, Entry, Reader, Source};

pub use auth::name_key;
pub use deadlines::save_deadlines;
pub use ids::{cluster_id, member_id};
pub use leases::LeaseTimes;
pub use membership::{Membership, decode_member, encode_member};
pub use new_member::{
    InitialLog, NewMember, default_identity, default_member, is_of_library, restore_sole_member,
};
pub use restore::{Compacted, compact, restore, restore_stored, restore_stream, sweep};
pub use restore_writer::{RestoreWriter, checkpoint_if_needed};
pub use save::{SnapshotMeta, SnapshotWriter};
pub use secrets::is_secret_record;

/// The start of the keys of the library's records. In the bucket `meta` they follow `finishedCompactRev`, and precede
/// `scheduledCompactRev`.
const LIBRARY_PREFIX: &[u8] = b"library/";
const MAX_LIBRARY_KEY_BYTES: usize = 64;

pub(crate) fn is_library_key(key: &[u8]) -> bool {
    key.starts_with(LIBRARY_PREFIX) && key.len() <= MAX_LIBRARY_KEY_BYTES
}

/// The key of the cluster version in the bucket `cluster`, in snapshots and in the store.
pub const VERSION_KEY: &[u8] = b"clusterVersion";

/// The key of raft's voters and learners in the same bucket, only in the store.
pub const CONF_STATE_KEY: &[u8] = b"confState";

/// The key of the downgrade status, as JSON, in the same bucket.
pub const DOWNGRADE_KEY: &[u8] = b"downgrade";

/// A snapshot can't be saved or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] engine::Error),
    /// The snapshot file can't be read or written.
    #[error(transparent)]
    File(#[from] bolt::Error),
    /// A write to the sink or the spool file failed.
    #[error(transparent)]
    Write(#[from] std::io::Error),
    /// Creating the new member's log failed.
    #[error(transparent)]
    Log(#[from] entries::Error),
    /// The target directory or revision is unusable.
    #[error("{0}")]
    Target(String),
    /// A valid bbolt file, but not an etcd snapshot.
    #[error("not a snapshot of etcd's: {0}")]
    Foreign(String),
}

/// An error shows this much of a key.
const MAX_SHOWN_KEY_BYTES: usize = 64;

/// Returns whether the bucket exists.
fn each_record<S: Source>(
    snapshot: &Reader<S>,
    name: &str,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<bool, Error> {
    let Some(bucket) = snapshot.bucket(name.as_bytes())? else { return Ok(false) };
    let mut cursor = snapshot.cursor(bucket)?;
    while let Some(entry) = cursor.next()? {
        match entry {
            Entry::Record { key, value } => each(key, value)?,
            Entry::Bucket { name: within, .. } => return Err(invalid_record(name, within)),
        }
    }
    Ok(true)
}

fn invalid_record(bucket: &str, key: &[u8]) -> Error {
    let shown = key[..key.len().min(MAX_SHOWN_KEY_BYTES)].escape_ascii();
    Error::Foreign(format!("its bucket \"{bucket}\" has \"{shown}\", which is invalid"))
}
