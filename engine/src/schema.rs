//! The buckets of a database file. A bucket's number is its index in the meta page's root table and is never reused.

/// One ordered map of the file, by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Bucket(pub(crate) u8);

/// The size of the root table: the maximum number of buckets.
pub(crate) const BUCKETS: usize = 32;

/// User key -> head of its newest generation.
pub(crate) const KEYS: Bucket = Bucket(0);
/// First revision (main BE8, sub BE8) -> extent of records. Append-only except for compaction.
pub(crate) const REVISIONS: Bucket = Bucket(1);
/// Single values of the engine itself.
pub(crate) const META: Bucket = Bucket(2);
/// Lease id BE8 -> granted time to live.
pub(crate) const LEASE: Bucket = Bucket(3);
/// Lease id BE8 + user key -> nothing: the keys attached to a lease. Long keys are in [`LONG_LEASE_KEYS`].
pub(crate) const LEASE_KEYS: Bucket = Bucket(4);
/// Member id -> member.
pub(crate) const MEMBERS: Bucket = Bucket(5);
/// IDs of removed members, which may not rejoin.
pub(crate) const MEMBERS_REMOVED: Bucket = Bucket(6);
/// Cluster version and settings.
pub(crate) const CLUSTER: Bucket = Bucket(7);
/// Raised alarms.
pub(crate) const ALARM: Bucket = Bucket(8);
/// Whether authentication is on, and its revision.
pub(crate) const AUTH: Bucket = Bucket(9);
/// User name -> user.
pub(crate) const AUTH_USERS: Bucket = Bucket(10);
/// Role name -> role.
pub(crate) const AUTH_ROLES: Bucket = Bucket(11);
/// First revision of an extent -> which of its records an earlier release has dropped; absent when none.
pub(crate) const DROPPED: Bucket = Bucket(12);
/// Lease id BE8 + revision of a long key's newest record -> nothing: the long keys attached to a lease.
pub(crate) const LONG_LEASE_KEYS: Bucket = Bucket(13);
/// Dictionary id BE8 + part -> a dictionary of compressed values, or its reference count.
pub(crate) const DICTIONARIES: Bucket = Bucket(14);
/// The lowest key of a partition of the sorted base -> the partition. Tools show it under the name `segments`.
pub(crate) const PARTITIONS: Bucket = Bucket(15);
/// Run id and page, as a number of 16 bytes -> the index of a sorted run, or a part of its entries.
pub(crate) const RUNS: Bucket = Bucket(16);
/// Revision -> nothing: the records that stay in their extents for the sorted base.
pub(crate) const KEPT_RECORDS: Bucket = Bucket(17);

pub(crate) const ALL: [(Bucket, &str); 18] = [
    (KEYS, "keys"),
    (REVISIONS, "revisions"),
    (META, "meta"),
    (LEASE, "lease"),
    (LEASE_KEYS, "lease_keys"),
    (MEMBERS, "members"),
    (MEMBERS_REMOVED, "members_removed"),
    (CLUSTER, "cluster"),
    (ALARM, "alarm"),
    (AUTH, "auth"),
    (AUTH_USERS, "auth_users"),
    (AUTH_ROLES, "auth_roles"),
    (DROPPED, "dropped"),
    (LONG_LEASE_KEYS, "long_lease_keys"),
    (DICTIONARIES, "dictionaries"),
    (PARTITIONS, "segments"),
    (RUNS, "runs"),
    (KEPT_RECORDS, "kept_records"),
];

const _: () = assert!(ALL.len() <= BUCKETS);

impl Bucket {
    pub(crate) fn name(self) -> &'static str {
        ALL.iter().find(|(bucket, _)| *bucket == self).map_or("unknown", |(_, name)| name)
    }
}
