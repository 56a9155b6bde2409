//! A member's state as a snapshot in etcd's format, and a state from such a snapshot, whichever of the two programs has
//! made it. The format is a database of bbolt's with ten buckets:
//!
//! | bucket | has |
//! |---|---|
//! | `key` | each record of history under its revision: `main _ sub`, and `t` behind that of a deletion |
//! | `meta` | how far the log was applied, who votes, up to where history was compacted, the format's version |
//! | `cluster` | the cluster's version |
//! | `members`, `members_removed` | by id in hexadecimal: the member as JSON; `removed` |
//! | `lease`, `alarm` | granted leases, raised alarms |
//! | `auth`, `authUsers`, `authRoles` | whether users must say who they are, users and roles |
//!
//! All but the members and `meta` is in the store as it is here, byte for byte. Ids and the members' JSON are here too,
//! because they are what a snapshot's next cluster is made of.

mod arriving;
mod claims;
mod error;
mod identity;
mod leases;
mod member;
mod membership;
mod name_key;
mod new_member;
mod save;
mod spill;
mod take;

pub use arriving::take_arriving;
pub use claims::Claims;
pub use error::Error;
pub use identity::{cluster_id, member_id};
pub use leases::LeaseTimes;
pub use member::{context_of, member_in};
pub use membership::Membership;
pub use name_key::name_key;
pub use new_member::{Beginning, NewMember};
pub use save::Saving;
pub use spill::keep_if_many;
pub use take::{Compacted, compact, take};

/// The cluster's version in the bucket `cluster`, here and in the store.
pub const VERSION_KEY: &[u8] = b"clusterVersion";

/// Whether a downgrade is under way, as JSON in the same bucket.
pub const DOWNGRADE_KEY: &[u8] = b"downgrade";
