//! Saves a member's state as a snapshot in etcd's format, and restores a state from a snapshot by etcd or Graven. The
//! format is a bbolt database with ten buckets:
//!
//! | bucket | contents |
//! |---|---|
//! | `key` | each record of history under its revision: `main _ sub`, followed by `t` for a tombstone |
//! | `meta` | the consistent index, the voters, the compact revision, the storage version |
//! | `cluster` | the cluster's version |
//! | `members`, `members_removed` | by id in hexadecimal: the member as JSON; `removed` |
//! | `lease`, `alarm` | granted leases, raised alarms |
//! | `auth`, `authUsers`, `authRoles` | whether authentication is enabled, users and roles |
//!
//! Except for the members, `meta` and the first auth revision, the store has the same bytes as the snapshot. This module
//! also derives ids and encodes members as JSON, because a restore creates a new cluster from them.

mod auth;
mod compacted;
mod deadlines;
mod error;
mod identity;
mod leases;
mod member;
mod membership;
mod meta;
mod name_key;
mod new_directory;
mod new_member;
mod restore;
mod restore_writer;
mod save;
mod secrets;
mod sole_member;
mod stored;
mod stream;

pub use error::Error;
pub use identity::{cluster_id, member_id};
pub use leases::LeaseTimes;
pub use member::{decode_member, encode_member};
pub use membership::Membership;
pub use meta::SnapshotMeta;
pub use name_key::name_key;
pub use new_member::{InitialLog, NewMember};
pub use restore::{Compacted, compact, restore};
pub use restore_writer::{RestoreWriter, checkpoint_if_needed};
pub use save::SnapshotWriter;
pub use secrets::is_secret_record;
pub use sole_member::restore_sole_member;
pub use stored::restore_stored;
pub use stream::restore_stream;

/// The key of the cluster version in the bucket `cluster`, in snapshots and in the store.
pub const VERSION_KEY: &[u8] = b"clusterVersion";

/// The key of raft's voters and learners in the same bucket, only in the store.
pub const CONF_STATE_KEY: &[u8] = b"confState";

/// The key of the downgrade status, as JSON, in the same bucket.
pub const DOWNGRADE_KEY: &[u8] = b"downgrade";
