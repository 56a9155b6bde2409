//! `-w json`: one line, as Go's encoding/json writes etcd's structs. Field names come from the `.proto` files, zero
//! values are omitted, bytes are base64, and enums and 64-bit integers are numbers.

use std::fmt::Display;

use api::etcdserverpb as pb;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::{Event, KeyValue};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Output, Style, WatchReport, access, cluster};

#[derive(Debug, Default)]
pub(crate) struct Json {
    out: String,
    /// Write ids as hexadecimal strings instead of numbers.
    text_ids: bool,
}

impl Json {
    pub(crate) fn finish(self) -> String {
        self.out
    }

    pub(crate) fn object(&mut self, fill: impl FnOnce(&mut Object<'_>)) {
        self.out.push('{');
        fill(&mut Object { json: self, is_empty: true });
        self.out.push('}');
    }

    fn array<T>(&mut self, items: impl IntoIterator<Item = T>, mut write: impl FnMut(&mut Json, T)) {
        self.out.push('[');
        for (at, item) in items.into_iter().enumerate() {
            if at > 0 {
                self.out.push(',');
            }
            write(self, item);
        }
        self.out.push(']');
    }

    /// As in Go, escapes HTML characters as well as control characters.
    fn text(&mut self, text: &str) {
        self.out.push('"');
        for c in text.chars() {
            match c {
                '"' => self.out.push_str("\\\""),
                '\\' => self.out.push_str("\\\\"),
                '\n' => self.out.push_str("\\n"),
                '\r' => self.out.push_str("\\r"),
                '\t' => self.out.push_str("\\t"),
                '\x08' => self.out.push_str("\\b"),
                '\x0c' => self.out.push_str("\\f"),
                '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\x1f' => {
                    self.out.push_str(&format!("\\u{:04x}", u32::from(c)));
                }
                _ => self.out.push(c),
            }
        }
        self.out.push('"');
    }

    /// Base64 needs no escaping.
    fn bytes(&mut self, bytes: &[u8]) {
        self.out.push('"');
        STANDARD.encode_string(bytes, &mut self.out);
        self.out.push('"');
    }
}

/// Writes the fields of an object. The `unless` methods omit zero values.
pub(crate) struct Object<'j> {
    json: &'j mut Json,
    is_empty: bool,
}

impl Object<'_> {
    fn name(&mut self, name: &str) -> &mut Json {
        if !std::mem::take(&mut self.is_empty) {
            self.json.out.push(',');
        }
        self.json.text(name);
        self.json.out.push(':');
        self.json
    }

    pub(crate) fn text(&mut self, name: &str, value: &str) {
        self.name(name).text(value);
    }

    pub(crate) fn text_unless_empty(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.text(name, value);
        }
    }

    fn plain(&mut self, name: &str, value: impl Display) {
        let value = value.to_string();
        self.name(name).out.push_str(&value);
    }

    pub(super) fn unless_zero<T: Display + Default + PartialEq>(&mut self, name: &str, value: T) {
        if value != T::default() {
            self.plain(name, value);
        }
    }

    /// Writes a cluster or member id.
    fn id_unless_zero(&mut self, name: &str, id: u64) {
        match self.json.text_ids {
            true if id != 0 => self.text(name, &format!("{id:x}")),
            _ => self.unless_zero(name, id),
        }
    }

    fn lease(&mut self, name: &str, id: i64) {
        if self.json.text_ids {
            self.text(name, &format!("{id:016x}"));
        } else {
            self.plain(name, id);
        }
    }

    pub(super) fn bytes_unless_empty(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            self.name(name).bytes(value);
        }
    }

    fn object(&mut self, name: &str, fill: impl FnOnce(&mut Object<'_>)) {
        self.name(name).object(fill);
    }

    fn array<T>(&mut self, name: &str, items: &[T], mut write: impl FnMut(&mut Json, &T)) {
        self.name(name).array(items, &mut write);
    }

    pub(super) fn array_unless_empty<T>(
        &mut self,
        name: &str,
        items: &[T],
        write: impl FnMut(&mut Json, &T),
    ) {
        if !items.is_empty() {
            self.array(name, items, write);
        }
    }

    pub(super) fn texts_unless_empty(&mut self, name: &str, items: &[String]) {
        self.array_unless_empty(name, items, |json, item| json.text(item));
    }

    pub(super) fn header(&mut self, header: &Option<pb::ResponseHeader>) {
        if let Some(header) = header {
            self.object("header", |o| o.header_fields(header));
        }
    }

    fn header_fields(&mut self, header: &pb::ResponseHeader) {
        self.id_unless_zero("cluster_id", header.cluster_id);
        self.id_unless_zero("member_id", header.member_id);
        self.unless_zero("revision", header.revision);
        self.unless_zero("raft_term", header.raft_term);
    }

    fn range(&mut self, response: &pb::RangeResponse) {
        self.header(&response.header);
        self.array_unless_empty("kvs", &response.kvs, Json::kv);
        self.unless_zero("more", response.more);
        self.unless_zero("count", response.count);
    }

    fn put(&mut self, response: &pb::PutResponse) {
        self.header(&response.header);
        response.prev_kv.iter().for_each(|kv| self.name("prev_kv").kv(kv));
    }

    fn del(&mut self, response: &pb::DeleteRangeResponse) {
        self.header(&response.header);
        self.unless_zero("deleted", response.deleted);
        self.array_unless_empty("prev_kvs", &response.prev_kvs, Json::kv);
    }

    fn txn(&mut self, response: &pb::TxnResponse) {
        self.header(&response.header);
        self.unless_zero("succeeded", response.succeeded);
        self.array_unless_empty("responses", &response.responses, |json, op| {
            json.object(|o| {
                o.object("Response", |o| match &op.response {
                    Some(Response::ResponseRange(r)) => o.object("response_range", |o| o.range(r)),
                    Some(Response::ResponsePut(r)) => o.object("response_put", |o| o.put(r)),
                    Some(Response::ResponseDeleteRange(r)) => o.object("response_delete_range", |o| o.del(r)),
                    Some(Response::ResponseTxn(r)) => o.object("response_txn", |o| o.txn(r)),
                    None => {}
                });
            });
        });
    }

    fn watch(&mut self, report: &WatchReport) {
        self.object("Header", |o| o.header_fields(&report.header.unwrap_or_default()));
        match &report.events {
            Some(events) => self.array("Events", events, Json::event),
            None => self.plain("Events", "null"),
        }
        self.plain("CompactRevision", report.compact_revision);
        self.plain("Canceled", report.canceled);
        self.plain("Created", false);
        self.text("CancelReason", &report.cancel_reason);
    }

    /// With `--hex`, etcdctl also prints these ids as strings.
    pub(super) fn members(
        &mut self,
        hex: bool,
        header: &Option<pb::ResponseHeader>,
        added: Option<&pb::Member>,
        members: &[pb::Member],
    ) {
        self.json.text_ids = hex;
        self.header(header);
        added.into_iter().for_each(|member| self.object("member", |o| o.member(member)));
        self.array_unless_empty("members", members, |json, member| json.object(|o| o.member(member)));
    }

    fn member(&mut self, member: &pb::Member) {
        self.id_unless_zero("ID", member.id);
        self.text_unless_empty("name", &member.name);
        self.texts_unless_empty("peerURLs", &member.peer_urls);
        self.texts_unless_empty("clientURLs", &member.client_urls);
        self.unless_zero("isLearner", member.is_learner);
    }

    fn status(&mut self, status: &pb::StatusResponse) {
        self.header(&status.header);
        self.text_unless_empty("version", &status.version);
        self.unless_zero("dbSize", status.db_size);
        self.id_unless_zero("leader", status.leader);
        self.unless_zero("raftIndex", status.raft_index);
        self.unless_zero("raftTerm", status.raft_term);
        self.unless_zero("raftAppliedIndex", status.raft_applied_index);
        self.texts_unless_empty("errors", &status.errors);
        self.unless_zero("dbSizeInUse", status.db_size_in_use);
        self.unless_zero("isLearner", status.is_learner);
        self.text_unless_empty("storageVersion", &status.storage_version);
        self.unless_zero("dbSizeQuota", status.db_size_quota);
        if let Some(downgrade) = &status.downgrade_info {
            self.object("downgradeInfo", |o| {
                o.unless_zero("enabled", downgrade.enabled);
                o.text_unless_empty("targetVersion", &downgrade.target_version);
            });
        }
    }

    fn hash_kv(&mut self, response: &pb::HashKvResponse) {
        self.header(&response.header);
        self.unless_zero("hash", response.hash);
        self.unless_zero("compact_revision", response.compact_revision);
        self.unless_zero("hash_revision", response.hash_revision);
    }
}

impl Json {
    fn kv(&mut self, kv: &KeyValue) {
        self.object(|o| {
            o.bytes_unless_empty("key", &kv.key);
            o.unless_zero("create_revision", kv.create_revision);
            o.unless_zero("mod_revision", kv.mod_revision);
            o.unless_zero("version", kv.version);
            o.bytes_unless_empty("value", &kv.value);
            if kv.lease != 0 {
                o.lease("lease", kv.lease);
            }
        });
    }

    fn event(&mut self, event: &Event) {
        self.object(|o| {
            o.unless_zero("type", event.r#type);
            event.kv.iter().for_each(|kv| o.name("kv").kv(kv));
            event.prev_kv.iter().for_each(|kv| o.name("prev_kv").kv(kv));
        });
    }

    /// Writes an array of objects, or `null` if there are no items.
    fn list<T>(&mut self, items: &[T], mut fill: impl FnMut(&mut Object<'_>, &T)) {
        if items.is_empty() {
            self.out.push_str("null");
        } else {
            self.array(items, |json, item| json.object(|o| fill(o, item)));
        }
    }
}

/// Includes the newline.
pub(super) fn render(style: Style, output: &Output) -> Vec<u8> {
    let mut json = Json { text_ids: style.has_text_ids(), ..Json::default() };
    match output {
        Output::Health(all) => json.list(all, |o, health| {
            o.text("endpoint", &health.endpoint);
            o.plain("health", health.healthy);
            o.text("took", &health.took);
            o.text_unless_empty("error", &health.error);
        }),
        Output::Status(all) => json.list(all, |o, status| {
            o.text("Endpoint", &status.endpoint);
            o.object("Status", |o| o.status(&status.response));
            if let Some(version) = &status.graven_version {
                o.text("GravenVersion", version);
            }
            if let Some(replica) = status.replica {
                o.plain("ReplicaLagMs", serde_json::Value::from(replica.lag_ms));
            }
        }),
        Output::HashKv(all) => json.list(all, |o, (endpoint, response)| {
            o.text("Endpoint", endpoint);
            o.object("HashKV", |o| o.hash_kv(response));
        }),
        _ => json.object(|o| fields(o, style.hex, output)),
    }
    json.out.push('\n');
    json.out.into_bytes()
}

fn fields(o: &mut Object<'_>, hex: bool, output: &Output) {
    let head = |o: &mut Object<'_>, header: &Option<pb::ResponseHeader>| {
        o.header_fields(&header.unwrap_or_default())
    };
    match output {
        Output::Get(response) => o.range(response),
        Output::Put(response) => o.put(response),
        Output::Del(response) => o.del(response),
        Output::Txn(response) => o.txn(response),
        Output::Watch(report) => o.watch(report),
        Output::MemberList(list) => o.members(hex, &list.header, None, &list.members),
        Output::Cluster { change, .. } => cluster::json(o, hex, change),
        Output::Revoke { response, .. } => o.header(&response.header),
        Output::Access(output) => access::json(o, output),
        Output::Alarms(response) => {
            o.header(&response.header);
            o.array_unless_empty("alarms", &response.alarms, |json, alarm| {
                json.object(|o| {
                    o.id_unless_zero("memberID", alarm.member_id);
                    o.unless_zero("alarm", alarm.alarm);
                });
            });
        }
        Output::Grant(response) => {
            head(o, &response.header);
            o.lease("ID", response.id);
            o.plain("TTL", response.ttl);
            o.text("Error", &response.error);
        }
        Output::KeepAlive(response) => {
            head(o, &response.header);
            o.lease("ID", response.id);
            o.plain("TTL", response.ttl);
        }
        Output::TimeToLive { response, .. } => {
            head(o, &response.header);
            o.lease("id", response.id);
            o.plain("ttl", response.ttl);
            o.plain("granted-ttl", response.granted_ttl);
            if response.keys.is_empty() {
                o.plain("keys", "null");
            } else {
                o.array("keys", &response.keys, |json, key| json.bytes(key));
            }
        }
        Output::Leases(response) => {
            head(o, &response.header);
            o.array("leases", &response.leases, |json, lease| json.object(|o| o.lease("id", lease.id)));
        }
        Output::Health(_) | Output::Status(_) | Output::HashKv(_) => unreachable!("lists are not objects"),
    }
}
