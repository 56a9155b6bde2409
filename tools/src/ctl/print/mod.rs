//! Prints responses, with one file per format of text.

mod access;
mod fields;
mod json;
mod simple;

pub(crate) use access::Access;
use api::etcdserverpb as pb;
pub(crate) use json::log_line;
use prost::Message;

use crate::cli::draw;
use crate::cli::{Code, Exit, Format, Mode};

/// The parts of a key-value pair that the simple format prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shown {
    KeysAndValues,
    Values,
    /// The exact bytes of the value, without a newline.
    Bytes,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    pub(crate) format: Format,
    pub(crate) hex: bool,
    pub(crate) shown: Shown,
    pub(crate) mode: Mode,
}

#[derive(Clone, Debug)]
pub(crate) struct Health {
    pub(crate) endpoint: String,
    pub(crate) took: String,
    /// Empty if the endpoint is healthy.
    pub(crate) error: String,
}

#[derive(Clone, Debug)]
pub(crate) struct EndpointStatus {
    pub(crate) endpoint: String,
    pub(crate) response: pb::StatusResponse,
    /// `None` if the member is not Graven, does not tell its version, or was not asked.
    pub(crate) graven_version: Option<String>,
    /// `None` if the member is no replica, or was not asked.
    pub(crate) replica: Option<server_base::admin_api::gravenpb::ReplicaFacts>,
}

/// The output of commands that change the cluster.
#[derive(Clone, Debug)]
pub(crate) enum ClusterChange {
    Added(pb::MemberAddResponse),
    /// The responses to remove, update and promote have the same fields as a member list.
    Members(pb::MemberListResponse),
    LeaderMoved(pb::MoveLeaderResponse),
    Downgrade(pb::DowngradeResponse),
}

impl ClusterChange {
    /// The full name of the response's type, and its encoding.
    fn encode(&self) -> (&'static str, Vec<u8>) {
        match self {
            Self::Added(response) => ("etcdserverpb.MemberAddResponse", response.encode_to_vec()),
            Self::Members(response) => ("etcdserverpb.MemberListResponse", response.encode_to_vec()),
            Self::LeaderMoved(response) => ("etcdserverpb.MoveLeaderResponse", response.encode_to_vec()),
            Self::Downgrade(response) => ("etcdserverpb.DowngradeResponse", response.encode_to_vec()),
        }
    }
}

/// Everything a command may print.
#[derive(Clone, Debug)]
pub(crate) enum Output {
    Get(pb::RangeResponse),
    Put(pb::PutResponse),
    Del(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Watch(pb::WatchResponse),
    Grant(pb::LeaseGrantResponse),
    Revoke { id: i64, response: pb::LeaseRevokeResponse },
    KeepAlive(pb::LeaseKeepAliveResponse),
    TimeToLive { response: pb::LeaseTimeToLiveResponse, keys: bool },
    Leases(pb::LeaseLeasesResponse),
    MemberList(pb::MemberListResponse),
    Health(Vec<Health>),
    Status(Vec<EndpointStatus>),
    HashKv(Vec<(String, pb::HashKvResponse)>),
    Alarms(pb::AlarmResponse),
    Access(Access),
    Cluster { message: String, change: ClusterChange },
}

impl Style {
    /// etcdctl's default style for a format.
    pub(crate) fn of(format: Format) -> Style {
        Style { format, hex: false, shown: Shown::KeysAndValues, mode: Mode::Etcd }
    }

    /// Print ids as strings, because JSON readers round numbers above 2^53. etcdctl does so only for `member list`.
    fn has_text_ids(self) -> bool {
        self.hex && self.mode == Mode::Native
    }

    pub(crate) fn render(self, output: &Output) -> Result<Vec<u8>, Exit> {
        match self.format {
            Format::Simple => Ok(simple::render(self, output)),
            Format::Fields => fields::render(self, output),
            Format::Json => Ok(json::render(self, output)),
            Format::Protobuf => render_protobuf(output),
            Format::Table => {
                let (head, rows) = cells::of(output).ok_or_else(|| Format::Table.unsupported())?;
                Ok(draw(&head, &rows).into_bytes())
            }
        }
    }
}

fn alarm_name(kind: i32) -> String {
    pb::AlarmType::try_from(kind).map_or_else(|_| kind.to_string(), |kind| kind.as_str_name().to_owned())
}

/// The rows for endpoints and members, shared by the simple and table formats.
mod cells {
    use base::text::byte_size;

    use super::{EndpointStatus, Health, Output, pb};

    const MEMBER: [&str; 6] = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
    const HEALTH: [&str; 4] = ["endpoint", "health", "took", "error"];
    const HASH_KV: [&str; 3] = ["endpoint", "hash", "hash_revision"];
    const STATUS: [&str; 16] = [
        "endpoint",
        "ID",
        "version",
        "storage version",
        "db size",
        "in use",
        "percentage not in use",
        "quota",
        "is leader",
        "is learner",
        "raft term",
        "raft index",
        "raft applied index",
        "errors",
        "downgrade target version",
        "downgrade enabled",
    ];

    /// The head and the rows. `None` for any other output.
    pub(super) fn of(output: &Output) -> Option<(Vec<&'static str>, Vec<Vec<String>>)> {
        Some(match output {
            Output::MemberList(response) => (MEMBER.into(), response.members.iter().map(member).collect()),
            Output::Health(all) => (HEALTH.into(), all.iter().map(health).collect()),
            Output::Status(all) => statuses(all),
            Output::HashKv(all) => (HASH_KV.into(), all.iter().map(hash_kv).collect()),
            _ => return None,
        })
    }

    fn member(member: &pb::Member) -> Vec<String> {
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_urls.join(","),
            member.client_urls.join(","),
            member.is_learner.to_string(),
        ]
    }

    fn health(Health { endpoint, took, error }: &Health) -> Vec<String> {
        vec![endpoint.clone(), error.is_empty().to_string(), took.clone(), error.clone()]
    }

    fn hash_kv((endpoint, response): &(String, pb::HashKvResponse)) -> Vec<String> {
        vec![endpoint.to_owned(), response.hash.to_string(), response.hash_revision.to_string()]
    }

    /// Graven's version and a replica's lag get a column only if some member has one.
    fn statuses(all: &[EndpointStatus]) -> (Vec<&'static str>, Vec<Vec<String>>) {
        let has_graven = all.iter().any(|one| one.graven_version.is_some());
        let has_replica = all.iter().any(|one| one.replica.is_some());
        let row = |one: &EndpointStatus| {
            let mut row = status(&one.endpoint, &one.response);
            let version = one.graven_version.as_ref().map(|version| format!("Graven {version}"));
            row.extend(has_graven.then(|| version.unwrap_or_default()));
            let lag = one.replica.map(features::diagnosis::lag_text);
            row.extend(has_replica.then(|| lag.unwrap_or_default()));
            row
        };
        let head = STATUS.into_iter().chain(has_graven.then_some("server"));
        (head.chain(has_replica.then_some("replica lag")).collect(), all.iter().map(row).collect())
    }

    fn status(endpoint: &str, response: &pb::StatusResponse) -> Vec<String> {
        let member = response.header.unwrap_or_default().member_id;
        let downgrade = response.downgrade_info.clone().unwrap_or_default();
        let size = |bytes: i64| byte_size(bytes.cast_unsigned());
        // A size of zero makes etcdctl crash.
        let used = (response.db_size_in_use * 100).checked_div(response.db_size).unwrap_or(100);
        vec![
            endpoint.to_owned(),
            format!("{member:x}"),
            response.version.clone(),
            response.storage_version.clone(),
            size(response.db_size),
            size(response.db_size_in_use),
            format!("{}%", 100 - used),
            size(response.db_size_quota),
            (response.leader == member).to_string(),
            response.is_learner.to_string(),
            response.raft_term.to_string(),
            response.raft_index.to_string(),
            response.raft_applied_index.to_string(),
            response.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    }
}

/// `-w protobuf`: only the encoded message. For lease responses, etcdctl encodes only the header, so this does too.
fn render_protobuf(output: &Output) -> Result<Vec<u8>, Exit> {
    let header = |header: &Option<pb::ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    Ok(match output {
        Output::Get(response) => response.encode_to_vec(),
        Output::Put(response) => response.encode_to_vec(),
        Output::Del(response) => response.encode_to_vec(),
        Output::Txn(response) => response.encode_to_vec(),
        // etcdctl leaves out the reason.
        Output::Watch(response) => {
            pb::WatchResponse { cancel_reason: String::new(), ..response.clone() }.encode_to_vec()
        }
        Output::Grant(response) => header(&response.header),
        Output::KeepAlive(response) => header(&response.header),
        Output::TimeToLive { response, .. } => header(&response.header),
        Output::Leases(response) => header(&response.header),
        Output::MemberList(response) => response.encode_to_vec(),
        Output::Alarms(response) => response.encode_to_vec(),
        Output::Cluster { change, .. } => change.encode().1,
        Output::Access(access) => access.encode().1,
        Output::Revoke { .. } => {
            let message = "marshal unsupported for type *clientv3.LeaseRevokeResponse";
            return Err(Exit::new(Code::BadFeature, message));
        }
        Output::Health(_) | Output::Status(_) | Output::HashKv(_) => {
            return Err(Format::Protobuf.unsupported());
        }
    })
}

#[cfg(test)]
mod tests;
