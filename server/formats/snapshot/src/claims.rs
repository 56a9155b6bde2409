//! What a snapshot says of itself, besides the data.

use api::graven::MemberRecord;
use engine::{Applied, SystemBucket, View};
use prost::Message as _;
use serde::Serialize;

use crate::{Error, LeaseTimes, VERSION_KEY};

/// Where a snapshot comes from.
#[derive(Debug, Clone)]
pub struct Claims {
    /// The last entry of the log whose effects it has.
    pub applied: Applied,
    /// The cluster's version; empty while it has none.
    pub version: String,
    /// Who belongs to the cluster.
    pub members: Vec<MemberRecord>,
    /// How long its leases last.
    pub leases: LeaseTimes,
}

/// Who votes, as etcd has it.
#[derive(Serialize)]
struct ConfState {
    voters: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    auto_leave: bool,
}

impl Claims {
    /// What is true of a view.
    pub fn of(view: &View) -> Result<Claims, Error> {
        let version = view.system_get(SystemBucket::Cluster, VERSION_KEY)?.unwrap_or_default();
        let version = String::from_utf8_lossy(version).into_owned();
        let mut members = Vec::new();
        view.system_entries::<Error>(SystemBucket::Members, |_, record| {
            members.extend(MemberRecord::decode(record).ok());
            Ok(())
        })?;
        Ok(Claims { applied: view.applied(), version, members, leases: LeaseTimes::Remaining })
    }

    /// etcd's storage has a version of its own since 3.6.
    pub(crate) fn storage_version(&self) -> Option<&str> {
        let minor: u32 = self.version.split('.').nth(1)?.parse().ok()?;
        (minor >= 6).then_some(&self.version)
    }

    /// As JSON.
    pub(crate) fn conf_state(&self) -> Vec<u8> {
        let ids = |learners: bool| {
            let members = self.members.iter().filter(|member| member.is_learner == learners);
            let mut ids: Vec<u64> = members.map(|member| member.id).collect();
            ids.sort_unstable();
            ids
        };
        let conf_state = ConfState { voters: ids(false), learners: ids(true), auto_leave: false };
        serde_json::to_vec(&conf_state).expect("numbers have a JSON form")
    }
}
