//! Every response in every format. The expected texts are the output of etcdctl 3.7.1.

use api::etcdserverpb::ResponseHeader;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use prost::Message;

use super::*;

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        cluster_id: 324_952_591_200_643_719,
        member_id: 3_319_814_642_761_637_952,
        revision,
        raft_term: 2,
    })
}

fn kv() -> KeyValue {
    KeyValue {
        key: Bytes::from_static(b"a\""),
        create_revision: 2,
        mod_revision: 3,
        version: 2,
        value: Bytes::from_static(b"\xff\n"),
        lease: 31,
    }
}

fn render(format: Format, output: &Output) -> String {
    style(format, false, output)
}

fn style(format: Format, hex: bool, output: &Output) -> String {
    let bytes = Style { hex, ..Style::of(format) }.render(output).expect("a supported format");
    bytes.iter().map(|&byte| if byte == 0xff { '?' } else { char::from(byte) }).collect()
}

const HEAD: &str = r#""cluster_id":324952591200643719,"member_id":3319814642761637952"#;
const FIELDS_HEAD: &str = "\"ClusterID\" : 324952591200643719\n\"MemberID\" : 3319814642761637952\n";

fn status_of(endpoint: &str, response: pb::StatusResponse) -> Output {
    Output::Status(vec![EndpointStatus {
        endpoint: endpoint.into(),
        response,
        graven_version: None,
        replica: None,
    }])
}

#[test]
fn get() {
    let output = Output::Get(pb::RangeResponse { header: header(3), kvs: vec![kv()], more: true, count: 4 });
    assert_eq!(render(Format::Simple, &output), "a\"\n?\n\n");
    assert_eq!(style(Format::Simple, true, &output), "\\x61\\x22\n\\xff\\x0a\n");
    let values = Style { shown: Shown::Values, ..Style::of(Format::Simple) };
    assert_eq!(values.render(&output), Ok(b"\xff\n\n".to_vec()));
    let bytes = Style { shown: Shown::Bytes, ..values };
    assert_eq!(bytes.render(&output), Ok(b"\xff\n".to_vec()));
    assert_eq!(Style { hex: true, ..bytes }.render(&output), Ok(b"\\xff\\x0a\n".to_vec()));
    let kv = r#"{"key":"YSI=","create_revision":2,"mod_revision":3,"version":2,"value":"/wo=","lease":31}"#;
    assert_eq!(
        render(Format::Json, &output),
        format!(
            "{{\"header\":{{{HEAD},\"revision\":3,\"raft_term\":2}},\"kvs\":[{kv}],\"more\":true,\"count\":4}}\n"
        )
    );
    let record = "\"Key\" : \"a\\\"\"\n\"CreateRevision\" : 2\n\"ModRevision\" : 3\n\"Version\" : 2\n\"Value\" : \"\\xff\\n\"\n";
    assert_eq!(
        render(Format::Fields, &output),
        format!(
            "{FIELDS_HEAD}\"Revision\" : 3\n\"RaftTerm\" : 2\n{record}\"Lease\" : 31\n\"More\" : true\n\"Count\" : 4\n"
        )
    );
    assert_eq!(
        style(Format::Fields, true, &output),
        format!(
            "\"ClusterID\" : 48276a8f75b6a87\n\"MemberID\" : 2e1259d415f2a040\n\"Revision\" : 3\n\"RaftTerm\" : 2\n\
             {record}\"Lease\" : 000000000000001f\n\"More\" : true\n\"Count\" : 4\n"
        )
    );
    let Output::Get(response) = &output else { unreachable!() };
    let protobuf = Style::of(Format::Protobuf);
    assert_eq!(protobuf.render(&output), Ok(response.encode_to_vec()));
}

#[test]
fn txn() {
    let own = |revision| Some(ResponseHeader { revision, ..Default::default() });
    let responses = [
        Response::ResponsePut(pb::PutResponse { header: own(4), prev_kv: Some(kv()) }),
        Response::ResponseRange(pb::RangeResponse { header: own(4), ..Default::default() }),
        Response::ResponseDeleteRange(pb::DeleteRangeResponse {
            header: own(4),
            deleted: 1,
            prev_kvs: Vec::new(),
        }),
    ];
    let responses = responses.map(|response| pb::ResponseOp { response: Some(response) }).to_vec();
    let output = Output::Txn(pb::TxnResponse { header: header(4), succeeded: true, responses });
    assert_eq!(render(Format::Simple, &output), "SUCCESS\n\nOK\na\"\n?\n\n\n\n1\n");
    let json = render(Format::Json, &output);
    let tail = "{\"Response\":{\"response_range\":{\"header\":{\"revision\":4}}}},\
                {\"Response\":{\"response_delete_range\":{\"header\":{\"revision\":4},\"deleted\":1}}}]}\n";
    assert!(json.contains("\"succeeded\":true,\"responses\":[{\"Response\":{\"response_put\":{"), "{json}");
    assert!(json.ends_with(tail), "{json}");
    let failed = Output::Txn(pb::TxnResponse { header: header(4), ..Default::default() });
    assert_eq!(render(Format::Simple, &failed), "FAILURE\n");
    assert_eq!(
        render(Format::Fields, &failed),
        format!("{FIELDS_HEAD}\"Revision\" : 4\n\"RaftTerm\" : 2\n\"Succeeded\" : false\n")
    );
}

#[test]
fn watch() {
    let put = Event {
        r#type: 0,
        kv: Some(kv()),
        prev_kv: Some(KeyValue { value: Bytes::from_static(b"old"), ..kv() }),
    };
    let deleted = KeyValue { key: Bytes::from_static(b"b"), mod_revision: 5, ..Default::default() };
    let delete = Event { r#type: 1, kv: Some(deleted), prev_kv: None };
    let report = pb::WatchResponse { header: header(5), events: vec![put, delete], ..Default::default() };
    let output = Output::Watch(report);
    assert_eq!(render(Format::Simple, &output), "PUT\na\"\nold\na\"\n?\n\nDELETE\nb\n\n");
    let json = render(Format::Json, &output);
    assert!(
        json.starts_with(&format!(
            "{{\"Header\":{{{HEAD},\"revision\":5,\"raft_term\":2}},\"Events\":[{{\"kv\":"
        )),
        "{json}"
    );
    assert!(json.contains("{\"type\":1,\"kv\":{\"key\":\"Yg==\",\"mod_revision\":5}}]"), "{json}");
    let end = pb::WatchResponse { canceled: true, ..Default::default() };
    assert_eq!(
        render(Format::Json, &Output::Watch(end)),
        "{\"Header\":{},\"Events\":null,\"CompactRevision\":0,\"Canceled\":true,\"Created\":false,\"CancelReason\":\"\"}\n"
    );
}

#[test]
fn leases() {
    let grant =
        Output::Grant(pb::LeaseGrantResponse { header: header(3), id: 31, ttl: 100, error: String::new() });
    assert_eq!(render(Format::Simple, &grant), "lease 000000000000001f granted with TTL(100s)\n");
    assert_eq!(
        render(Format::Json, &grant),
        format!("{{{HEAD},\"revision\":3,\"raft_term\":2,\"ID\":31,\"TTL\":100,\"Error\":\"\"}}\n")
    );
    let protobuf = Style::of(Format::Protobuf);
    assert_eq!(protobuf.render(&grant), Ok(header(3).expect("one").encode_to_vec()));
    let keys = vec![Bytes::from_static(b"a"), Bytes::from_static(b"b c")];
    let response = pb::LeaseTimeToLiveResponse { header: header(3), id: 31, ttl: 9, granted_ttl: 10, keys };
    let ttl = |keys| Output::TimeToLive { response: response.clone(), keys };
    assert_eq!(
        render(Format::Simple, &ttl(true)),
        "lease 000000000000001f granted with TTL(10s), remaining(9s), attached keys([a b c])\n"
    );
    assert_eq!(
        render(Format::Simple, &ttl(false)),
        "lease 000000000000001f granted with TTL(10s), remaining(9s)\n"
    );
    assert!(
        render(Format::Json, &ttl(true))
            .ends_with("\"id\":31,\"ttl\":9,\"granted-ttl\":10,\"keys\":[\"YQ==\",\"YiBj\"]}\n")
    );
    let gone = pb::LeaseTimeToLiveResponse { id: 31, ttl: -1, ..Default::default() };
    let gone = Output::TimeToLive { response: gone, keys: true };
    assert_eq!(render(Format::Simple, &gone), "lease 000000000000001f already expired\n");
    assert!(render(Format::Json, &gone).ends_with("\"ttl\":-1,\"granted-ttl\":0,\"keys\":null}\n"));
    let all = pb::LeaseLeasesResponse { header: header(3), leases: vec![pb::LeaseStatus { id: 31 }] };
    assert_eq!(render(Format::Simple, &Output::Leases(all)), "found 1 leases\n000000000000001f\n");
    let none = Output::Leases(pb::LeaseLeasesResponse { header: header(3), leases: Vec::new() });
    assert!(render(Format::Json, &none).ends_with("\"leases\":[]}\n"));
    let revoked = Output::Revoke { id: 31, response: pb::LeaseRevokeResponse { header: header(3) } };
    assert_eq!(protobuf.render(&revoked).map_err(|exit| exit.code), Err(Code::BadFeature));
}

#[test]
fn members() {
    let member = pb::Member {
        id: 3_319_814_642_761_637_952,
        name: "default".into(),
        peer_urls: vec!["http://127.0.0.1:23800".into()],
        client_urls: vec!["http://127.0.0.1:23790".into()],
        is_learner: false,
    };
    let fresh = pb::Member { id: 10, is_learner: true, ..Default::default() };
    let output =
        Output::MemberList(pb::MemberListResponse { header: header(0), members: vec![member, fresh] });
    assert_eq!(
        render(Format::Simple, &output),
        "2e1259d415f2a040, started, default, http://127.0.0.1:23800, http://127.0.0.1:23790, false\n\
         a, unstarted, , , , true\n"
    );
    let json = render(Format::Json, &output);
    assert!(json.ends_with("{\"ID\":10,\"isLearner\":true}]}\n"), "{json}");
    let json = style(Format::Json, true, &output);
    assert!(json.starts_with("{\"header\":{\"cluster_id\":\"48276a8f75b6a87\",\"member_id\":\"2e1259d415f2a040\",\"raft_term\":2}"), "{json}");
    let fields = render(Format::Fields, &output);
    assert!(fields.ends_with("\"ID\" : 10\n\"Name\" : \"\"\n\"IsLearner\" : true\n\n"), "{fields}");
    let table = Style::of(Format::Table).render(&output).expect("a table");
    let table = String::from_utf8(table).expect("text");
    assert_eq!(
        table.lines().nth(1),
        Some(
            "\u{2502}        ID        \u{2502}  STATUS   \u{2502}  NAME   \u{2502}       PEER ADDRS       \u{2502}      CLIENT ADDRS      \u{2502} IS LEARNER \u{2502}"
        )
    );
    let cells = table.lines().nth(4).expect("five lines");
    assert!(
        cells.starts_with("\u{2502}                a \u{2502} unstarted \u{2502}         \u{2502}"),
        "{table}"
    );
}

#[test]
fn alarms() {
    let alarm = |member_id, alarm| pb::AlarmMember { member_id, alarm };
    let alarms = vec![alarm(10_276_657_743_932_975_437, 1), alarm(0, 2), alarm(17, 7)];
    let output = Output::Alarms(pb::AlarmResponse { header: header(3), alarms });
    assert_eq!(
        render(Format::Simple, &output),
        "memberID:10276657743932975437 alarm:NOSPACE\nalarm:CORRUPT\nmemberID:17 alarm:7\n"
    );
    let json = render(Format::Json, &output);
    let (_, alarms) = json.split_once(",\"alarms\":").unwrap();
    assert_eq!(
        alarms,
        "[{\"memberID\":10276657743932975437,\"alarm\":1},{\"alarm\":2},{\"memberID\":17,\"alarm\":7}]}\n"
    );
    let fields = style(Format::Fields, true, &output);
    assert!(
        fields.ends_with("\"MemberID\" : 8e9e05c52164694d\n\"AlarmType\" : NOSPACE\n\n\"MemberID\" : 0\n\"AlarmType\" : CORRUPT\n\n\"MemberID\" : 11\n\"AlarmType\" : 7\n\n")
    );
    assert_eq!(render(Format::Json, &Output::Alarms(pb::AlarmResponse::default())), "{}\n");
}

#[test]
fn endpoints() {
    let status = pb::StatusResponse {
        header: header(3),
        version: "3.7.1".into(),
        db_size: 20480,
        leader: 3_319_814_642_761_637_952,
        raft_index: 8,
        raft_term: 2,
        raft_applied_index: 8,
        db_size_in_use: 16384,
        storage_version: "3.7.0".into(),
        db_size_quota: 2_147_483_648,
        downgrade_info: Some(pb::DowngradeInfo::default()),
        ..Default::default()
    };
    let output = status_of("127.0.0.1:23790", status.clone());
    assert_eq!(
        render(Format::Simple, &output),
        "127.0.0.1:23790, 2e1259d415f2a040, 3.7.1, 3.7.0, 20 kB, 16 kB, 20%, 2.1 GB, true, false, 2, 8, 8, , , false\n"
    );
    assert!(render(Format::Json, &output).ends_with("\"dbSizeQuota\":2147483648,\"downgradeInfo\":{}}}]\n"));
    let errors = vec!["one".to_owned(), "two".to_owned()];
    let with_errors = status_of("e", pb::StatusResponse { errors, db_size: 0, ..status });
    assert!(render(Format::Fields, &with_errors).contains("\"Errors\" : [one two]\n"));
    assert!(render(Format::Simple, &with_errors).ends_with(", one, two, , false\n"));
    let unhealthy = Health { endpoint: "e".into(), took: "1ms".into(), error: "why".into() };
    assert_eq!(
        render(Format::Json, &Output::Health(vec![unhealthy])),
        "[{\"endpoint\":\"e\",\"health\":false,\"took\":\"1ms\",\"error\":\"why\"}]\n"
    );
    assert_eq!(render(Format::Json, &Output::Status(Vec::new())), "null\n");
    for format in [Format::Protobuf, Format::Table] {
        let exit = Style::of(format).render(&Output::Put(pb::PutResponse::default()));
        assert_eq!(exit.is_err(), format == Format::Table);
        let exit = Style::of(format).render(&output);
        assert_eq!(exit.is_err(), format == Format::Protobuf);
    }
}

#[test]
fn text_in_json_is_escaped_as_go_does() {
    let json = json::object_of_texts([("k", "<&>\"\\\n\t\x01\u{2028}\u{e9}")].into_iter());
    assert_eq!(json, "{\"k\":\"\\u003c\\u0026\\u003e\\\"\\\\\\n\\t\\u0001\\u2028\u{e9}\"}\n");
}

/// Each of these names its message's type in a string, which the compiler does not check.
#[test]
fn responses_about_access_and_the_cluster_in_json() {
    let (header, names) =
        (Some(ResponseHeader { revision: 3, ..Default::default() }), || vec!["a".to_owned()]);
    let cluster = |change| Output::Cluster { message: String::new(), change };
    let perm = vec![api::authpb::Permission { perm_type: 2, key: "a".into(), range_end: "b".into() }];
    let role = pb::AuthRoleGetResponse { header, perm };
    let user = pb::AuthUserGetResponse { header, roles: names() };
    let member = pb::Member { id: 7, peer_urls: names(), ..Default::default() };
    let added = pb::MemberAddResponse { header, member: Some(member), members: Vec::new() };
    let status = pb::AuthStatusResponse { header, enabled: true, auth_revision: 4 };
    for (output, rest) in [
        (Output::Access(Access::Changed { message: Vec::new(), header }), ""),
        (Output::Access(Access::Status(status)), r#","enabled":true,"authRevision":4"#),
        (Output::Access(Access::User { name: String::new(), response: user }), r#","roles":["a"]"#),
        (
            Output::Access(Access::Users(pb::AuthUserListResponse { header, users: names() })),
            r#","users":["a"]"#,
        ),
        (
            Output::Access(Access::Roles(pb::AuthRoleListResponse { header, roles: names() })),
            r#","roles":["a"]"#,
        ),
        (
            Output::Access(Access::Role { name: String::new(), response: role }),
            r#","perm":[{"permType":2,"key":"YQ==","range_end":"Yg=="}]"#,
        ),
        (cluster(ClusterChange::Added(added)), r#","member":{"ID":7,"peerURLs":["a"]}"#),
        (cluster(ClusterChange::Members(pb::MemberListResponse { header, members: Vec::new() })), ""),
        (cluster(ClusterChange::LeaderMoved(pb::MoveLeaderResponse { header })), ""),
        (
            cluster(ClusterChange::Downgrade(pb::DowngradeResponse { header, version: "3".into() })),
            r#","version":"3""#,
        ),
        (Output::Revoke { id: 1, response: pb::LeaseRevokeResponse { header } }, ""),
    ] {
        assert_eq!(render(Format::Json, &output), format!("{{\"header\":{{\"revision\":3}}{rest}}}\n"));
    }
    let hash = Output::HashKv(vec![("e".into(), pb::HashKvResponse { hash: 5, ..Default::default() })]);
    assert_eq!(render(Format::Json, &hash), "[{\"Endpoint\":\"e\",\"HashKV\":{\"hash\":5}}]\n");
}

/// jq and JavaScript round numbers above 2^53. Only ids are that large.
#[test]
fn hex_json_has_no_number_above_2_to_the_53() {
    let (id, lease) = (3_319_814_642_761_637_952, 7_587_891_234_567_890_123);
    let kv = KeyValue { lease, ..kv() };
    let put = pb::PutResponse { header: header(3), prev_kv: Some(kv.clone()) };
    let op = pb::ResponseOp { response: Some(Response::ResponsePut(put.clone())) };
    let member = pb::Member { id, ..Default::default() };
    for output in [
        Output::Get(pb::RangeResponse { header: header(3), kvs: vec![kv], ..Default::default() }),
        Output::Put(put),
        Output::Txn(pb::TxnResponse { header: header(3), succeeded: true, responses: vec![op] }),
        Output::Watch(pb::WatchResponse { header: header(3), ..Default::default() }),
        Output::Grant(pb::LeaseGrantResponse { header: header(3), id: lease, ttl: 1, error: String::new() }),
        Output::KeepAlive(pb::LeaseKeepAliveResponse { header: header(3), id: lease, ttl: 1 }),
        Output::TimeToLive {
            response: pb::LeaseTimeToLiveResponse { header: header(3), id: lease, ..Default::default() },
            keys: false,
        },
        Output::Leases(pb::LeaseLeasesResponse {
            header: header(3),
            leases: vec![pb::LeaseStatus { id: lease }],
        }),
        Output::MemberList(pb::MemberListResponse { header: header(3), members: vec![member] }),
        Output::Alarms(pb::AlarmResponse {
            header: header(3),
            alarms: vec![pb::AlarmMember { member_id: id, alarm: 1 }],
        }),
        status_of("e", pb::StatusResponse { header: header(3), leader: id, ..Default::default() }),
        Output::HashKv(vec![("e".into(), pb::HashKvResponse { header: header(3), ..Default::default() })]),
    ] {
        let style = Style { hex: true, mode: Mode::Native, ..Style::of(Format::Json) };
        let text = String::from_utf8(style.render(&output).unwrap()).unwrap();
        let mut pending = vec![serde_json::from_str::<serde_json::Value>(&text).unwrap()];
        while let Some(value) = pending.pop() {
            match value {
                serde_json::Value::Number(number) => {
                    assert!(number.as_f64().unwrap().abs() < 2_f64.powi(53), "{number} in {text}");
                }
                serde_json::Value::Array(items) => pending.extend(items),
                serde_json::Value::Object(fields) => {
                    pending.extend(fields.into_iter().map(|(_, value)| value))
                }
                _ => {}
            }
        }
        assert!(text.contains("\"member_id\":\"2e1259d415f2a040\""), "{text}");
    }
}
