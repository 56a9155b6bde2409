//! Prints responses, with one file per format of text.

mod access;
mod fields;
mod json;
mod simple;

pub(crate) use access::Access;
use api::{etcdserverpb as pb, mvccpb};
pub(crate) use json::object_of_texts;
use prost::Message;

use crate::cli::table::draw;
use crate::cli::{Code, Exit, Mode, write_out};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Format, Exit> {
        Ok(match name {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => return Err(Exit::new(Code::BadFeature, "unsupported output format")),
        })
    }

    pub(crate) fn unsupported(self) -> Exit {
        let name = format!("{self:?}").to_lowercase();
        Exit::new(Code::BadFeature, format!("{name} not supported as output format"))
    }

    /// For a command that has only the simple format and JSON.
    pub(crate) fn check_simple_or_json(self) -> Result<(), Exit> {
        if matches!(self, Format::Simple | Format::Json) { Ok(()) } else { Err(self.unsupported()) }
    }
}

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

/// A watch response, or the end of a watch.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchReport {
    pub(crate) header: Option<pb::ResponseHeader>,
    /// `None` prints as `null` in JSON.
    pub(crate) events: Option<Vec<mvccpb::Event>>,
    pub(crate) compact_revision: i64,
    pub(crate) canceled: bool,
    pub(crate) cancel_reason: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Health {
    pub(crate) endpoint: String,
    pub(crate) healthy: bool,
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

/// Everything a command may print.
#[derive(Clone, Debug)]
pub(crate) enum Output {
    Get(pb::RangeResponse),
    Put(pb::PutResponse),
    Del(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Watch(WatchReport),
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

    /// Writes to stdout and flushes. Unhealthy endpoints may go to stderr.
    pub(crate) fn print(self, output: &Output) -> Result<(), Exit> {
        write_out(&self.render(output)?);
        Ok(())
    }

    pub(crate) fn render(self, output: &Output) -> Result<Vec<u8>, Exit> {
        match self.format {
            Format::Simple => Ok(simple::render(self, output)),
            Format::Fields => fields::render(self, output),
            Format::Json => Ok(json::render(self, output)),
            Format::Protobuf => render_protobuf(output),
            Format::Table => render_table(output),
        }
    }
}

fn alarm_name(kind: i32) -> String {
    pb::AlarmType::try_from(kind).map_or_else(|_| kind.to_string(), |kind| kind.as_str_name().to_owned())
}

/// The row for one endpoint or member, shared by the simple and table formats.
mod cells {
    use base::text::byte_size;

    use super::{EndpointStatus, Health, pb};

    pub(super) const MEMBER: [&str; 6] = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
    pub(super) const HEALTH: [&str; 4] = ["endpoint", "health", "took", "error"];
    pub(super) const HASH_KV: [&str; 3] = ["endpoint", "hash", "hash_revision"];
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

    pub(super) fn member(member: &pb::Member) -> Vec<String> {
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_urls.join(","),
            member.client_urls.join(","),
            member.is_learner.to_string(),
        ]
    }

    pub(super) fn health(health: &Health) -> Vec<String> {
        vec![health.endpoint.clone(), health.healthy.to_string(), health.took.clone(), health.error.clone()]
    }

    pub(super) fn hash_kv(endpoint: &str, response: &pb::HashKvResponse) -> Vec<String> {
        vec![endpoint.to_owned(), response.hash.to_string(), response.hash_revision.to_string()]
    }

    /// The head and the rows. Graven's version and a replica's lag get a column only if some member has one.
    pub(super) fn statuses(all: &[EndpointStatus]) -> (Vec<&'static str>, Vec<Vec<String>>) {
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

/// `-w table`: supported for members and endpoints, one row each.
fn render_table(output: &Output) -> Result<Vec<u8>, Exit> {
    let (head, rows): (Vec<&str>, Vec<Vec<String>>) = match output {
        Output::MemberList(response) => {
            (cells::MEMBER.to_vec(), response.members.iter().map(cells::member).collect())
        }
        Output::Health(all) => (cells::HEALTH.to_vec(), all.iter().map(cells::health).collect()),
        Output::Status(all) => cells::statuses(all),
        Output::HashKv(all) => {
            (cells::HASH_KV.to_vec(), all.iter().map(|(e, h)| cells::hash_kv(e, h)).collect())
        }
        _ => return Err(Format::Table.unsupported()),
    };
    Ok(draw(&head, &rows).into_bytes())
}

/// `-w protobuf`: only the encoded message. For lease responses, etcdctl encodes only the header, so this does too.
fn render_protobuf(output: &Output) -> Result<Vec<u8>, Exit> {
    let header = |header: &Option<pb::ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    Ok(match output {
        Output::Get(response) => response.encode_to_vec(),
        Output::Put(response) => response.encode_to_vec(),
        Output::Del(response) => response.encode_to_vec(),
        Output::Txn(response) => response.encode_to_vec(),
        Output::Watch(report) => pb::WatchResponse {
            header: report.header,
            events: report.events.clone().unwrap_or_default(),
            compact_revision: report.compact_revision,
            canceled: report.canceled,
            ..Default::default()
        }
        .encode_to_vec(),
        Output::Grant(response) => header(&response.header),
        Output::KeepAlive(response) => header(&response.header),
        Output::TimeToLive { response, .. } => header(&response.header),
        Output::Leases(response) => header(&response.header),
        Output::MemberList(response) => response.encode_to_vec(),
        Output::Alarms(response) => response.encode_to_vec(),
        Output::Cluster { change, .. } => match change {
            ClusterChange::Added(response) => response.encode_to_vec(),
            ClusterChange::Members(response) => response.encode_to_vec(),
            ClusterChange::LeaderMoved(response) => response.encode_to_vec(),
            ClusterChange::Downgrade(response) => response.encode_to_vec(),
        },
        Output::Access(output) => access::protobuf(output),
        Output::Revoke { .. } => {
            return Err(Exit::new(
                Code::BadFeature,
                "marshal unsupported for type *clientv3.LeaseRevokeResponse",
            ));
        }
        Output::Health(_) | Output::Status(_) | Output::HashKv(_) => {
            return Err(Format::Protobuf.unsupported());
        }
    })
}

#[cfg(test)]
mod tests;
