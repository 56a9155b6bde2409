//! `-w json`: one line, as Go's encoding/json writes etcd's structs. Field names come from the `.proto` files, zero
//! values are omitted, bytes are base64, and enums and 64-bit integers are numbers.
//!
//! prost-reflect converts the messages. Spelled out here are the structs of etcd's Go client, which are no messages.

use std::io::{self, Write};
use std::sync::LazyLock;
use std::time::SystemTime;

use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat, Utc};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::ser::Formatter;
use server_base::protojson;

use super::{ClusterChange, Output, Style, pb};

/// The test `generated` of `graven-api` writes the file.
static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(&include_bytes!("../../../generated/responses.binpb")[..])
        .expect("the file has descriptors")
});

const AS_IN_GO: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .use_enum_numbers(true)
    .stringify_64_bit_integers(false);

type Field<'a> = (&'a str, Json<'a>);

enum Json<'a> {
    Plain(Value),
    List(Vec<Json<'a>>),
    Object(Vec<Field<'a>>),
    /// The full name of a message's type, and its encoding.
    Message(&'static str, Bytes),
    /// These are converted one by one, because a reflected pair takes several times its size.
    Pairs(&'a [KeyValue]),
}

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Json::Plain(value) => value.serialize(out),
            Json::List(items) => out.collect_seq(items),
            Json::Object(fields) => out.collect_map(fields.iter().map(|(name, value)| (name, value))),
            Json::Pairs(pairs) => out.collect_seq(pairs.iter().map(|kv| message("mvccpb.KeyValue", kv))),
            Json::Message(name, bytes) => {
                let descriptor = DESCRIPTORS.get_message_by_name(name).expect("the type has a descriptor");
                let message = DynamicMessage::decode(descriptor, bytes.clone()).expect("it has this type");
                message.serialize_with_options(out, &AS_IN_GO)
            }
        }
    }
}

/// Includes the newline.
pub(super) fn render(style: Style, output: &Output) -> Vec<u8> {
    // With `--hex`, etcdctl itself prints the ids in a list of members as strings.
    let has_members = matches!(
        output,
        Output::MemberList(_)
            | Output::Cluster { change: ClusterChange::Added(_) | ClusterChange::Members(_), .. }
    );
    let ids = if style.has_text_ids() || style.hex && has_members { Ids::Text } else { Ids::Numbers };
    line(&convert(output, ids), ids).into_bytes()
}

/// An object of strings, in this order. Includes the newline.
pub(super) fn object_of_texts<'a>(fields: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    line(&Json::Object(fields.map(|(name, text)| (name, plain(text))).collect()), Ids::Numbers)
}

fn line(json: &Json<'_>, ids: Ids) -> String {
    let mut out = Vec::new();
    let formatter = IdFormatter { ids, follows_id_name: false };
    let written = json.serialize(&mut serde_json::Serializer::with_formatter(&mut out, formatter));
    written.expect("a vector takes any bytes");
    protojson::escape_for_html(String::from_utf8(out).expect("JSON is UTF-8")) + "\n"
}

fn convert(output: &Output, ids: Ids) -> Json<'_> {
    match output {
        Output::Get(response) => range(response),
        Output::Put(response) => message("etcdserverpb.PutResponse", response),
        Output::Del(response) => del(response),
        Output::Txn(response) => txn(response),
        Output::Watch(response) => Json::Object(vec![
            ("Header", message("etcdserverpb.ResponseHeader", &response.header.unwrap_or_default())),
            ("Events", list_or_null(&response.events, |event| message("mvccpb.Event", event))),
            ("CompactRevision", plain(response.compact_revision)),
            ("Canceled", plain(response.canceled)),
            ("Created", plain(false)),
            ("CancelReason", plain(&*response.cancel_reason)),
        ]),
        Output::Grant(pb::LeaseGrantResponse { header, id, ttl, error }) => {
            embedding(header, vec![("ID", ids.lease(*id)), ("TTL", plain(*ttl)), ("Error", plain(&**error))])
        }
        Output::KeepAlive(pb::LeaseKeepAliveResponse { header, id, ttl }) => {
            embedding(header, vec![("ID", ids.lease(*id)), ("TTL", plain(*ttl))])
        }
        Output::TimeToLive { response, .. } => {
            let fields = vec![
                ("id", ids.lease(response.id)),
                ("ttl", plain(response.ttl)),
                ("granted-ttl", plain(response.granted_ttl)),
                ("keys", list_or_null(&response.keys, |key| plain(STANDARD.encode(key)))),
            ];
            embedding(&response.header, fields)
        }
        Output::Leases(response) => {
            let leases = response.leases.iter().map(|lease| Json::Object(vec![("id", ids.lease(lease.id))]));
            embedding(&response.header, vec![("leases", Json::List(leases.collect()))])
        }
        Output::Revoke { response, .. } => message("etcdserverpb.LeaseRevokeResponse", response),
        Output::MemberList(response) => message("etcdserverpb.MemberListResponse", response),
        Output::Alarms(response) => message("etcdserverpb.AlarmResponse", response),
        Output::Cluster { change, .. } => encoded(change.encode()),
        Output::Access(access) => encoded(access.encode()),
        Output::Health(all) => list_or_null(all, |health| {
            let mut fields = vec![
                ("endpoint", plain(&*health.endpoint)),
                ("health", plain(health.error.is_empty())),
                ("took", plain(&*health.took)),
            ];
            fields.extend(Some(("error", plain(&*health.error))).filter(is_set));
            Json::Object(fields)
        }),
        Output::Status(all) => list_or_null(all, |status| {
            let response = message("etcdserverpb.StatusResponse", &status.response);
            let mut fields = vec![("Endpoint", plain(&*status.endpoint)), ("Status", response)];
            fields.extend(status.graven_version.as_deref().map(|version| ("GravenVersion", plain(version))));
            fields.extend(status.replica.map(|replica| ("ReplicaLagMs", plain(replica.lag_ms))));
            Json::Object(fields)
        }),
        Output::HashKv(all) => list_or_null(all, |(endpoint, response)| {
            let response = message("etcdserverpb.HashKVResponse", response);
            Json::Object(vec![("Endpoint", plain(&**endpoint)), ("HashKV", response)])
        }),
    }
}

fn range(pb::RangeResponse { header, kvs, more, count }: &pb::RangeResponse) -> Json<'_> {
    with_header(header, vec![("kvs", Json::Pairs(kvs)), ("more", plain(*more)), ("count", plain(*count))])
}

fn del(pb::DeleteRangeResponse { header, deleted, prev_kvs }: &pb::DeleteRangeResponse) -> Json<'_> {
    with_header(header, vec![("deleted", plain(*deleted)), ("prev_kvs", Json::Pairs(prev_kvs))])
}

/// Go has a struct of its own, `Response`, for the `oneof` of each operation.
fn txn(pb::TxnResponse { header, succeeded, responses }: &pb::TxnResponse) -> Json<'_> {
    let responses = responses.iter().map(|op| {
        let response = op.response.iter().map(|response| match response {
            Response::ResponseRange(response) => ("response_range", range(response)),
            Response::ResponsePut(response) => {
                ("response_put", message("etcdserverpb.PutResponse", response))
            }
            Response::ResponseDeleteRange(response) => ("response_delete_range", del(response)),
            Response::ResponseTxn(response) => ("response_txn", txn(response)),
        });
        Json::Object(vec![("Response", Json::Object(response.collect()))])
    });
    with_header(
        header,
        vec![("succeeded", plain(*succeeded)), ("responses", Json::List(responses.collect()))],
    )
}

/// A response with the field `header`. Zero values are omitted.
fn with_header<'a>(header: &Option<pb::ResponseHeader>, fields: Vec<Field<'a>>) -> Json<'a> {
    let header = header.iter().map(|header| ("header", message("etcdserverpb.ResponseHeader", header)));
    Json::Object(header.chain(fields).filter(is_set).collect())
}

/// A struct that embeds the header. Only the header's zero values are omitted.
fn embedding<'a>(header: &Option<pb::ResponseHeader>, fields: Vec<Field<'a>>) -> Json<'a> {
    let pb::ResponseHeader { cluster_id, member_id, revision, raft_term } = header.unwrap_or_default();
    let header = [
        ("cluster_id", plain(cluster_id)),
        ("member_id", plain(member_id)),
        ("revision", plain(revision)),
        ("raft_term", plain(raft_term)),
    ];
    Json::Object(header.into_iter().filter(is_set).chain(fields).collect())
}

fn is_set((_, value): &Field<'_>) -> bool {
    match value {
        Json::Plain(value) => *value != 0 && *value != false && *value != "",
        Json::List(items) => !items.is_empty(),
        Json::Pairs(pairs) => !pairs.is_empty(),
        Json::Object(_) | Json::Message(..) => true,
    }
}

fn message<'a>(name: &'static str, message: &impl Message) -> Json<'a> {
    encoded((name, message.encode_to_vec()))
}

fn encoded<'a>((name, bytes): (&'static str, Vec<u8>)) -> Json<'a> {
    Json::Message(name, bytes.into())
}

fn plain<'a>(value: impl Into<Value>) -> Json<'a> {
    Json::Plain(value.into())
}

fn list_or_null<'a, T>(items: &'a [T], convert: impl Fn(&'a T) -> Json<'a>) -> Json<'a> {
    if items.is_empty() { plain(Value::Null) } else { Json::List(items.iter().map(convert).collect()) }
}

/// The form of the ids of clusters, members and leases.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ids {
    Numbers,
    /// In hexadecimal.
    Text,
}

impl Ids {
    fn lease<'a>(self, id: i64) -> Json<'a> {
        if self == Ids::Text { plain(format!("{id:016x}")) } else { plain(id) }
    }
}

/// Finds the ids inside messages by the names of their fields. Only a lease's is signed.
struct IdFormatter {
    ids: Ids,
    follows_id_name: bool,
}

impl Formatter for IdFormatter {
    fn write_string_fragment<W: Write + ?Sized>(&mut self, out: &mut W, text: &str) -> io::Result<()> {
        self.follows_id_name = self.ids == Ids::Text
            && matches!(text, "cluster_id" | "member_id" | "ID" | "memberID" | "leader" | "lease");
        out.write_all(text.as_bytes())
    }

    fn write_u64<W: Write + ?Sized>(&mut self, out: &mut W, number: u64) -> io::Result<()> {
        if self.follows_id_name { write!(out, "\"{number:x}\"") } else { write!(out, "{number}") }
    }

    fn write_i64<W: Write + ?Sized>(&mut self, out: &mut W, number: i64) -> io::Result<()> {
        if self.follows_id_name { write!(out, "\"{number:016x}\"") } else { write!(out, "{number}") }
    }
}

/// A log line for stderr in etcd's format. Includes the newline. Omits `logger` if it is empty.
pub(crate) fn log_line(level: &str, logger: &str, message: &str, fields: &[(&str, &str)]) -> String {
    let time = timestamp(SystemTime::now());
    let logger = (!logger.is_empty()).then_some(("logger", logger));
    let head = [("level", level), ("ts", &time)].into_iter().chain(logger).chain([("msg", message)]);
    object_of_texts(head.chain(fields.iter().copied()))
}

/// UTC with microseconds.
fn timestamp(time: SystemTime) -> String {
    DateTime::<Utc>::from(time).to_rfc3339_opts(SecondsFormat::Micros, true)
}

#[cfg(test)]
mod tests {

    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn timestamps() {
        for (seconds, expected) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (951_782_400, "2000-02-29T00:00:00.000000Z"),
            (1_763_690_357, "2025-11-21T01:59:17.000000Z"),
            (4_107_542_399, "2100-02-28T23:59:59.000000Z"),
        ] {
            assert_eq!(timestamp(UNIX_EPOCH + Duration::from_secs(seconds)), expected);
        }
    }
}
