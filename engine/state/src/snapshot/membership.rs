//! The membership in a snapshot. A member of the same cluster keeps it; a restore discards it.

use std::collections::BTreeSet;

use api::graven::MemberRecord;
use engine::{Store, SystemBucket};
use prost::Message as _;

use crate::bolt::{Reader, Source};
use crate::snapshot::restore::{each_record, invalid_record};
use crate::snapshot::{DOWNGRADE_KEY, Error, VERSION_KEY, decode_member};

/// The buckets `members`, `members_removed` and `cluster`.
#[derive(Debug, Default)]
pub struct Membership {
    /// The snapshot's consistent index.
    pub index: u64,
    /// With old versions of etcd, this may include removed members and miss promotions.
    pub members: Vec<MemberRecord>,
    /// Ids that are never used again.
    pub removed: BTreeSet<u64>,
    /// The keys and the values of the cluster version and the downgrade status.
    versions: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Membership {
    /// Reads the buckets from a snapshot.
    pub fn read<S: Source>(snapshot: &Reader<S>) -> Result<Membership, Error> {
        let mut found = Membership::default();
        each_record(snapshot, "meta", |key, value| {
            if key == b"consistent_index" {
                let index = value.try_into().map_err(|_| invalid_record("meta", key))?;
                found.index = u64::from_be_bytes(index);
            }
            Ok(())
        })?;
        each_record(snapshot, "members", |key, json| {
            let member = decode_member(json).ok_or_else(|| invalid_record("members", key))?;
            found.members.push(member);
            Ok(())
        })?;
        each_record(snapshot, "members_removed", |key, _| {
            let id = u64::from_str_radix(&String::from_utf8_lossy(key), 16);
            found.removed.insert(id.map_err(|_| invalid_record("members_removed", key))?);
            Ok(())
        })?;
        each_record(snapshot, "cluster", |key, value| {
            if key == VERSION_KEY || key == DOWNGRADE_KEY {
                found.versions.push((key.to_vec(), value.to_vec()));
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// The cluster version, if it is set.
    pub fn version(&self) -> Option<String> {
        let (_, version) = self.versions.iter().find(|(key, _)| key == VERSION_KEY)?;
        Some(String::from_utf8_lossy(version).into_owned())
    }

    /// Replaces the cluster version.
    pub fn set_version(&mut self, version: &str) {
        self.versions.retain(|(key, _)| key != VERSION_KEY);
        self.versions.push((VERSION_KEY.to_vec(), version.into()));
    }

    /// Writes them to a store that has no membership.
    pub fn put_into(&self, store: &mut Store) -> Result<(), engine::Error> {
        for member in &self.members {
            store.system_put(SystemBucket::Members, &member.id.to_be_bytes(), &member.encode_to_vec())?;
        }
        for id in &self.removed {
            store.system_put(SystemBucket::MembersRemoved, &id.to_be_bytes(), b"removed")?;
        }
        for (key, value) in &self.versions {
            store.system_put(SystemBucket::Cluster, key, value)?;
        }
        Ok(())
    }
}
