//! A snapshot's metadata.

use api::graven::MemberRecord;
use engine::{Applied, SystemBucket, View};
use entries::witness::is_witness;
use prost::Message as _;

use crate::snapshot::{Error, LeaseTimes, VERSION_KEY};

/// etcd has a separate storage version since 3.6.
const FIRST_MINOR_WITH_STORAGE_VERSION: u32 = 6;

/// The applied index, version and membership that a snapshot records.
#[derive(Debug, Clone)]
pub struct SnapshotMeta {
    /// The last log entry applied to it.
    pub applied: Applied,
    /// The cluster version; empty if it is not yet set.
    pub version: String,
    /// The cluster's members. A witness is not among them.
    pub members: Vec<MemberRecord>,
    /// Which TTL its leases have.
    pub leases: LeaseTimes,
}

impl SnapshotMeta {
    /// Reads the metadata from a view.
    pub fn of(view: &View) -> Result<SnapshotMeta, Error> {
        let version = view.system_get(SystemBucket::Cluster, VERSION_KEY)?.unwrap_or_default();
        let version = String::from_utf8_lossy(version).into_owned();
        let mut members = Vec::new();
        view.system_entries::<Error>(SystemBucket::Members, |_, record| {
            if let Ok(member) = MemberRecord::decode(record)
                && !is_witness(member.id)
            {
                members.push(member);
            }
            Ok(())
        })?;
        Ok(SnapshotMeta { applied: view.applied(), version, members, leases: LeaseTimes::Remaining })
    }

    /// `None` if etcd has no storage version at the cluster's version.
    pub(crate) fn storage_version(&self) -> Option<&str> {
        let minor = self.version.split('.').nth(1)?;
        let minor: u32 = minor.parse().ok()?;
        (minor >= FIRST_MINOR_WITH_STORAGE_VERSION).then_some(&self.version)
    }

    /// etcd's JSON form of the voters and learners.
    pub(crate) fn conf_state(&self) -> Vec<u8> {
        let mut voters = Vec::new();
        let mut learners = Vec::new();
        for member in &self.members {
            if member.is_learner {
                learners.push(member.id);
            } else {
                voters.push(member.id);
            }
        }
        voters.sort_unstable();
        learners.sort_unstable();
        let json = nojson::object(|object| {
            object.member("voters", &voters)?;
            if !learners.is_empty() {
                object.member("learners", &learners)?;
            }
            object.member("auto_leave", false)
        });
        json.to_string().into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_and_learners_have_etcds_form() {
        let members = [3, 1, 2].map(|id| MemberRecord { id, is_learner: id == 2, ..MemberRecord::default() });
        let mut meta = SnapshotMeta {
            applied: Applied::default(),
            version: String::new(),
            members: members.into(),
            leases: LeaseTimes::Remaining,
        };
        assert_eq!(meta.conf_state(), br#"{"voters":[1,3],"learners":[2],"auto_leave":false}"#);
        meta.members.pop();
        assert_eq!(meta.conf_state(), br#"{"voters":[1,3],"auto_leave":false}"#);
    }
}
