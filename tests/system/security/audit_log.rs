//! `--audit-log-path`, and the requests in the debug log.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::{fs, thread};

use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::*;
use api::schema::{self, Kind};
use bytes::Bytes;
use harness::test_support::{
    MetricsPage, Process, Signal, address_in, http, member_command, memory_dir, wait_until, wrapped,
};
use net::tls::testing::{TestCa, client_config};
use prost::encoding::bytes::encode;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};

use super::client::{Client, PUT, RANGE, framed, tls_connect};

const SECRET: &str = "planted-secret";
const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

fn spawn(dir: &Path, flags: &str) -> Process {
    // Under `nohup`, a member would inherit that SIGHUP is ignored.
    let mut command = wrapped(&["env", "--default-signal=HUP"], &member_command(Path::new("data")));
    command
        .current_dir(dir)
        .args(["--audit-log-path=audit", "--bcrypt-cost=4"])
        .args(flags.split_whitespace());
    Process::start(command)
}

async fn start(dir: &Path, flags: &str) -> (Process, SocketAddr, Client) {
    let mut member = spawn(dir, flags);
    let address = member.address();
    (member, address, Client::connect(address).await)
}

fn stop(member: &Process) {
    member.signal(Signal::TERM).unwrap();
    member.exit_code();
}

fn parse(text: &str) -> Vec<Value> {
    assert!(!text.contains(SECRET), "{text}");
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Stops the member, and returns the lines between its start and its stop.
fn lines(member: &Process, dir: &Path) -> Vec<Value> {
    stop(member);
    let mut lines = parse(&fs::read_to_string(dir.join("audit")).unwrap());
    assert_eq!(lines.remove(0)["event"], "start");
    assert_eq!(lines.pop().unwrap()["event"], "stop");
    lines
}

/// Compares only the expected fields.
fn assert_lines(lines: &[Value], expected: &[Value]) {
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, fields) in lines.iter().zip(expected) {
        assert!(
            fields.as_object().unwrap().iter().all(|(name, value)| line[name] == *value),
            "{line}\n{fields}"
        );
    }
}

fn post(address: SocketAddr, path: &str, token: &str, body: Value) -> Value {
    let headers = Vec::from_iter((!token.is_empty()).then_some(("Authorization", token)));
    let response = http::call(address, "POST", &format!("/v3/{path}"), &headers, body.to_string());
    serde_json::from_str(&response.unwrap().body).unwrap()
}

fn dropped(address: SocketAddr) -> u64 {
    MetricsPage::get(address).unwrap().value("graven_audit_dropped_lines_total").unwrap() as u64
}

fn with_prefix(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), ..Default::default() }
}

fn put(key: &'static [u8]) -> Op {
    Op::RequestPut(PutRequest { key: key.into(), value: SECRET.into(), ..Default::default() })
}

fn txn(success: Op, failure: Op) -> TxnRequest {
    let [success, failure] = [success, failure].map(|op| vec![RequestOp { request: Some(op) }]);
    TxnRequest { compare: Vec::new(), success, failure }
}

fn watch(key: &'static str) -> Bytes {
    let create = WatchCreateRequest { key: key.into(), ..Default::default() };
    framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}

/// Has "marker" in its keys and names, and the secret in every other text.
fn filled(message: &schema::Message) -> Vec<u8> {
    let mut out = Vec::new();
    for field in message.fields {
        let value: Vec<u8> = match (&field.kind, field.name) {
            (_, "request_txn" | "request_delete_range" | "cancel_request" | "progress_request") => continue,
            (Kind::Message(inner), _) => filled(inner),
            (Kind::Bytes | Kind::String, "key" | "name" | "user" | "role" | "prefix") => "marker".into(),
            (_, "range_end") => "z".into(),
            (_, "url" | "peerURLs") => format!("none://user:{SECRET}@marker?token={SECRET}").into(),
            (Kind::Bytes | Kind::String, _) => SECRET.into(),
            _ => continue,
        };
        encode(field.number, &value, &mut out);
    }
    out
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_each_call_of_each_method_has_one_line_without_secrets() {
    let dir = memory_dir();
    let (member, _, client) = start(dir.path(), "--log-level=debug").await;
    let own = server_base::admin_api::calls().iter().map(|call| call.path);
    let paths: Vec<_> = api::METHODS.iter().map(|rpc| rpc.path).chain(own).collect();
    let request = |path: &str| {
        let call = schema::CALLS.iter().chain(server_base::admin_api::calls()).find(|call| call.path == path);
        call.map_or(Vec::new(), |call| filled(call.request))
    };
    for path in &paths {
        // A lock waits for older keys, and an observer needs one.
        let delete = DeleteRangeRequest { key: "m".into(), range_end: "n".into(), prev_kv: false };
        let op = if path.ends_with("/Observe") { put(b"marker/1") } else { Op::RequestDeleteRange(delete) };
        if path.starts_with("/v3") {
            client.send(TXN, &[], framed(&txn(op, put(b"preparation")))).await.unwrap();
        }
        let _ = client.send(path, &[("token", SECRET)], with_prefix(&request(path))).await;
        client.send(path, &[], with_prefix(b"\xff")).await.unwrap_err();
        client.send(path, &[], Bytes::from_static(b"\0\x7f\0\0\0")).await.unwrap_err();
        client.send(path, &[("token-bin", SECRET)], with_prefix(b"")).await.unwrap_err();
    }
    let mut lines = lines(&member, dir.path());
    lines.retain(|line| !line.to_string().contains("preparation"));
    assert_eq!(lines.len(), 4 * paths.len());
    for path in paths {
        let own: Vec<_> = lines.iter().filter(|line| line["method"] == path).cloned().collect();
        let rejected = ["Internal", "ResourceExhausted", "Internal"].map(|code| json!({ "result": code }));
        assert_lines(&own[1..], &rejected);
        let has_name = String::from_utf8_lossy(&request(path)).contains("marker");
        let is_named = own[0].to_string().contains("marker");
        assert!(
            is_named == has_name || path.contains("/DryRun") || path.ends_with("/Deletions"),
            "{}",
            own[0]
        );
    }
    let log = member.log();
    let stats: Vec<_> = log.lines().filter(|line| line.contains("request stats")).collect();
    assert!(!stats.concat().contains(SECRET));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_the_debug_level_logs_requests() {
    let dir = memory_dir();
    let (mut member, _, client) =
        start(dir.path(), "--audit-log-path= --log-level=debug --warning-unary-request-duration=1h").await;
    client.put("a", "bc").await.unwrap();
    let expected = json!({
        "level": "debug", "response type": PUT, "request count": 1, "request size": 7,
        "request content": "key:\"a\" value_size:2",
    });
    assert_lines(&parse(&member.line("request stats")), &[expected]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_lines_name_users_on_every_route() {
    let dir = memory_dir();
    let (member, address, client) = start(dir.path(), "--console").await;
    let user = |name: &str| json!({"name": name, "password": SECRET});
    post(address, "auth/user/add", "", user("root"));
    post(address, "auth/user/add", "", user("app"));
    post(address, "auth/user/grant", "", json!({"user": "root", "role": "root"}));
    post(address, "auth/enable", "", json!({}));
    let [root, app, _] = ["root", "app", "a\n\u{1b}"].map(|name| {
        post(address, "auth/authenticate", "", user(name))["token"].as_str().unwrap_or("").to_owned()
    });
    let nested = txn(Op::RequestTxn(txn(put(b"a\n"), put(b"\xff"))), Op::RequestRange(range("b", "c")));
    for token in [&root, &app] {
        let _ = client.send(TXN, &[("token", token.as_str())], framed(&nested)).await;
        client.send(WATCH, &[("token", token.as_str())], watch("w")).await.unwrap();
    }
    client.put(&"k".repeat(70_000), "").await.unwrap_err();
    post(address, "lock/lock", "", json!({"name": "a2tr".repeat(23_000)}));
    let urls = [format!("none://a?token=b@{SECRET}"), format!("none://u:{SECRET}?@a"), format!("c#{SECRET}")];
    post(address, "cluster/member/add", &root, json!({ "peerURLs": urls }));
    let headers = [("Authorization", root.as_str())];
    http::call(address, "POST", "/console/api/range", &headers, r#"{"key":"YQ=="}"#).unwrap();
    post(address, "kv/put", &app, json!({"lease": SECRET}));
    post(address, "auth/user/changepw", &root, user("root"));
    post(address, "kv/range", &root, json!({"key": "YQ=="}));

    let keys = json!([
        {"op": "range", "key": "b", "range_end": "c", "branch": "failure"},
        {"op": "put", "key": "a\n", "branch": "success", "nested": true},
        {"op": "put", "key_base64": "/w==", "branch": "success", "nested": true},
    ]);
    let expected = [
        json!({"name": "root", "role": "root", "user": null, "via": "gateway"}),
        json!({"method": "/etcdserverpb.Auth/AuthEnable"}),
        json!({"name": "root", "result": "OK"}),
        json!({"name": "app", "result": "OK"}),
        json!({"name": "a\n\u{1b}", "result": "InvalidArgument"}),
        json!({"user": "root", "via": "grpc", "keys": keys, "succeeded": true, "revision": 2}),
        json!({"user": "root", "keys": [{"op": "watch", "key": "w"}], "result": "OK", "revision": 2}),
        json!({"user": "app", "keys": keys, "error": "etcdserver: permission denied", "revision": null}),
        json!({"user": "app", "method": WATCH, "result": "PermissionDenied"}),
        json!({"user": null, "keys": null, "truncated": true}),
        json!({"result": "Unknown", "keys": null, "truncated": true}),
        json!({"urls": "c"}),
        json!({"user": "root", "via": "console", "keys": [{"op": "range", "key": "a"}]}),
        json!({"user": "app", "method": PUT, "result": "InvalidArgument"}),
        json!({"user": "root", "name": "root", "result": "OK"}),
        json!({"user": null, "result": "Unauthenticated"}),
    ];
    let lines = lines(&member, dir.path());
    assert_lines(&lines[2..], &expected);
    for line in lines {
        assert!(!line.to_string().contains(&root) && !line.to_string().contains(&app));
        assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"));
        assert_eq!(line["ts"].as_str().unwrap().len(), "2025-01-31T10:11:12.123456Z".len());
    }
    assert_eq!(fs::metadata(dir.path().join("audit")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_certificates_large_reads_and_abandoned_writes_are_logged() {
    let (dir, ca) = (memory_dir(), TestCa::new());
    ca.identity("server").write(dir.path(), "server");
    fs::write(dir.path().join("ca.crt"), ca.pem()).unwrap();
    let flags = "--listen-client-urls=https://127.0.0.1:0 --client-cert-auth --cert-file=server.crt \
                 --key-file=server.key --trusted-ca-file=ca.crt";
    let mut member = spawn(dir.path(), flags);
    let config = client_config(&[&ca], Some(&ca.identity("app")), rustls::DEFAULT_VERSIONS);
    let client = Client::over(tls_connect(member.address(), config.into()).await.unwrap()).await.unwrap();
    for key in ["l/1", "b", "c", "d", "e"] {
        client.put(key, &"v".repeat(1 << 20)).await.unwrap();
    }
    client.send(RANGE, &[], framed(&range("a", "z"))).await.unwrap();
    client.send("/etcdserverpb.KV/RangeStream", &[], framed(&range("a", ""))).await.unwrap();
    // The lock writes its key, and waits behind `l/1` until its client leaves.
    let (_responses, mut lock) = client.open("/v3lockpb.Lock/Lock", &[]).await.unwrap();
    lock.send_data(with_prefix(b"\x0a\x01l"), true).unwrap();
    let create = WatchCreateRequest {
        key: "l/".into(),
        range_end: "l0".into(),
        start_revision: 7,
        ..Default::default()
    };
    let (mut events, mut requests) = client.open(WATCH, &[]).await.unwrap();
    requests
        .send_data(framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }), false)
        .unwrap();
    events.next().await.unwrap();
    events.next().await.unwrap();
    lock.send_reset(h2::Reason::CANCEL);
    let read = json!({"cert": "app", "revision": 6});
    let left = json!({"result": "Canceled", "keys": [{"op": "put", "prefix": "l/"}]});
    assert_lines(
        &lines(&member, dir.path())[4..],
        &[read.clone(), read.clone(), read, json!({"method": WATCH}), left],
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_flags_choose_calls_and_prefixes() {
    for (calls, expected) in [("all", "/p/1 /q/ /a /b /p/2 /p/3 x /p/4 - -"), ("writes", "/p/1 /q/ x -")] {
        let dir = memory_dir();
        let flags =
            format!("--audit-log-calls={calls} --audit-log-prefixes=/p/,/r/ --audit-log-prefixes=/q/");
        let (member, address, client) = start(dir.path(), &flags).await;
        for key in ["/p/1", "/p", "/q/", "/q0"] {
            client.put(key, "").await.unwrap();
        }
        for (key, end) in [("/a", "/z"), ("/b", "\0"), ("/c", "/p/"), ("/p/2", ""), ("/r0", "\0")] {
            client.send(RANGE, &[], framed(&range(key, end))).await.unwrap();
        }
        let read = || Op::RequestRange(range("/p/3", ""));
        let nested = Op::RequestTxn(txn(put(b"/r/1"), put(b"y")));
        for request in [txn(read(), read()), txn(put(b"x"), nested), txn(put(b"y"), put(b"z"))] {
            client.send(TXN, &[], framed(&request)).await.unwrap();
        }
        client.send(WATCH, &[], [watch("other"), watch("/p/4")].concat().into()).await.unwrap();
        post(address, "auth/role/add", "", json!({"name": "r"}));
        post(address, "auth/role/list", "", json!({}));
        let lines = lines(&member, dir.path());
        let keys: Vec<_> = lines.iter().map(|line| line["keys"][0]["key"].as_str().unwrap_or("-")).collect();
        assert_eq!(keys.join(" "), expected);
    }
}

#[test]
fn s23_bad_flags_stop_the_start() {
    for flag in [
        "path=missing/audit",
        "path=.",
        "path=socket",
        "path=./a --log-outputs=stderr,a",
        "path=a --log-outputs=stderr,a",
        "calls=some",
        "prefixes=a,",
        "calls=writes --audit-log-path=",
    ] {
        let dir = memory_dir();
        let _socket = UnixListener::bind(dir.path().join("socket")).unwrap();
        let flag = format!("--audit-log-{flag}");
        let member = spawn(dir.path(), &flag);
        assert_eq!(member.exit_code(), 1);
        assert!(member.log().contains(&format!("{} ", flag.split('=').next().unwrap())), "{}", member.log());
        assert!(!dir.path().join("data/member").exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_spaces_around_prefixes_are_ignored() {
    let dir = memory_dir();
    let mut command = member_command(Path::new("data"));
    command.current_dir(dir.path()).args(["--audit-log-path=audit", "--audit-log-prefixes=/a/, /b/"]);
    let mut member = Process::start(command);
    let client = Client::connect(member.address()).await;
    client.put("/b/1", "").await.unwrap();
    assert_lines(&lines(&member, dir.path()), &[json!({"method": PUT})]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_a_renamed_or_removed_file_is_created_again() {
    let dir = memory_dir();
    let logs = dir.path().join("logs");
    fs::create_dir(&logs).unwrap();
    let (member, address, client) = start(dir.path(), "--audit-log-path=logs/audit").await;
    let text = || fs::read_to_string(logs.join("audit")).unwrap_or_default();
    wait_until("the start is logged", || text().contains("start"));
    fs::rename(logs.join("audit"), logs.join("audit.1")).unwrap();
    client.put("renamed", "").await.unwrap();
    wait_until("a new file has the call", || text().contains("renamed"));
    fs::remove_dir_all(&logs).unwrap();
    client.put("removed", "").await.unwrap();
    wait_until("the line is dropped", || dropped(address) == 1);
    fs::create_dir(&logs).unwrap();
    stop(&member);
    assert_lines(
        &parse(&text()),
        &[json!({"event": "gap", "dropped": 1, "reason": "removed"}), json!({"event": "stop"})],
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_a_truncation_is_a_gap_and_a_compression_is_none() {
    let dir = memory_dir();
    let (member, _, client) = start(dir.path(), "").await;
    let (path, renamed) = (dir.path().join("audit"), dir.path().join("audit.1"));
    let text = || fs::read_to_string(&path).unwrap_or_default();
    wait_until("the start is logged", || text().contains("start"));
    fs::rename(&path, &renamed).unwrap();
    fs::remove_file(&renamed).unwrap();
    client.put("first", "").await.unwrap();
    wait_until("a new file has the call", || text().ends_with("}\n"));
    assert_lines(&parse(&text()), &[json!({"revision": 2})]);
    fs::write(&path, "").unwrap();
    client.put("second", "").await.unwrap();
    stop(&member);
    let gap = json!({"event": "gap", "reason": "truncated", "dropped": null});
    assert_lines(&parse(&text()), &[gap, json!({"revision": 3}), json!({"event": "stop"})]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_the_members_log_overwrites_no_line_of_a_shared_file() {
    for path in ["/dev/stdout", "/dev/stderr", "/dev/fd/1", "-", "stderr", "out"] {
        let dir = memory_dir();
        let mut command = member_command(Path::new("data"));
        command.current_dir(dir.path()).arg(format!("--audit-log-path={path}"));
        let out = fs::File::create_new(dir.path().join("out")).unwrap();
        let mut process = Process::spawn_with_log(&mut command, out).unwrap();
        let client =
            Client::connect(address_in(&process.wait_for_line("serving client traffic").unwrap())).await;
        client.put("k", "").await.unwrap();
        process.wait_for_line(PUT).unwrap();
        process.terminate().unwrap();
        let mut lines = parse(&process.log());
        lines.retain(|line| line["level"].is_null());
        assert_lines(&lines, &[json!({"event": "start"}), json!({"revision": 2}), json!({"event": "stop"})]);
    }
}

#[test]
fn s23_standard_output_may_be_a_socket() {
    let (dir, (reader, writer)) = (memory_dir(), UnixStream::pair().unwrap());
    let mut command = member_command(&dir.path().join("data"));
    command.arg("--audit-log-path=/dev/stdout");
    let _process =
        Process::spawn_with_output(&mut command, tempfile::tempfile().unwrap(), writer.into()).unwrap();
    drop(command);
    assert!(BufReader::new(reader).lines().any(|line| line.unwrap().ends_with(r#""event":"start"}"#)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_a_pipe_without_a_reader_is_a_gap_and_a_new_pipe_is_followed() {
    let dir = memory_dir();
    let path = dir.path().join("audit");
    rustix::fs::mkfifoat(CWD, &path, Mode::RWXU).unwrap();
    let (mut member, address, client) = start(dir.path(), "").await;
    client.put("no reader", "").await.unwrap();
    wait_until("the line is dropped", || dropped(address) == 1);
    member.line("the pipe has no reader");
    let first_lines = |count| {
        let mut pipe = BufReader::new(fs::File::open(&path).unwrap());
        let lines: Vec<_> = pipe.by_ref().lines().take(count).map(Result::unwrap).collect();
        (parse(&lines.join("\n")), pipe.into_inner())
    };
    let (lines, pipe) = first_lines(2);
    assert_lines(&lines, &[json!({"event": "start"}), json!({"event": "gap", "dropped": 1, "reason": null})]);

    client.put("unread", "").await.unwrap();
    wait_until("the pipe has the line", || rustix::io::ioctl_fionread(&pipe).unwrap() > 0);
    drop(pipe);
    fs::remove_file(&path).unwrap();
    client.put("no pipe", "").await.unwrap();
    wait_until("the line is dropped", || dropped(address) == 2);
    rustix::fs::mkfifoat(CWD, &path, Mode::RWXU).unwrap();
    assert_lines(&first_lines(1).0, &[json!({"event": "gap", "dropped": 1, "reason": "unread"})]);
}

/// With journald's default, a busy member's lines on standard output would be missing without a gap.
#[test]
fn s23_the_unit_lifts_the_rate_limit_of_journald() {
    let unit = include_str!("../../../tools/package/files/graven.service");
    assert!(unit.contains("\nLogRateLimitIntervalSec=0\nLogRateLimitBurst=100000000\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_only_the_signals_that_end_etcd_end_a_member_and_not_sighup_with_an_audit_log() {
    let unused = [Signal::USR1, Signal::USR2, Signal::ALARM, Signal::XCPU, Signal::XFSZ, Signal::VTALARM];
    for (flags, ends_by) in [("", Signal::TERM), ("--audit-log-path=", Signal::HUP)] {
        let dir = memory_dir();
        let (member, _, client) = start(dir.path(), flags).await;
        for signal in unused.into_iter().chain([Signal::PROF, Signal::IO, Signal::POWER]) {
            member.signal(signal).unwrap();
        }
        client.put("k", "").await.unwrap();
        member.signal(Signal::HUP).unwrap();
        if ends_by == Signal::TERM {
            client.put("k", "").await.unwrap();
            member.signal(Signal::TERM).unwrap();
        }
        assert_eq!(member.exit_code(), 128 + ends_by.as_raw());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_a_name_that_is_no_users_is_cut_at_its_colon() {
    let dir = memory_dir();
    let (member, address, _) = start(dir.path(), "--log-level=debug").await;
    let (mistaken, real) = (format!("root:{SECRET}"), "system:node");
    let user = |name: &str| json!({"name": name, "password": "password"});
    post(address, "auth/user/add", "", user(real));
    post(address, "auth/user/changepw", "", user(&mistaken));
    post(address, "auth/user/grant", "", json!({"user": mistaken, "role": "root"}));
    post(address, "auth/user/add", "", user("root"));
    post(address, "auth/user/grant", "", json!({"user": "root", "role": "root"}));
    post(address, "auth/enable", "", json!({}));
    post(address, "auth/authenticate", "", user(&mistaken));
    post(address, "auth/authenticate", "", json!({"name": real, "password": "wrong"}));
    let lines = lines(&member, dir.path());
    let (cut, whole) = (json!({"name": "root", "truncated": true}), json!({"name": real, "truncated": null}));
    assert_lines(&lines[..3], &[whole.clone(), cut.clone(), cut.clone()]);
    assert_lines(&lines[6..], &[cut, whole]);
    assert!(!member.log().contains(SECRET) && member.log().contains(real), "{}", member.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_a_write_whose_response_is_replaced_has_its_revision() {
    let dir = memory_dir();
    let (member, address, client) = start(dir.path(), "--response-memory-bytes=16777216").await;
    let value = "v".repeat(1_400_000);
    client.put("large", &value).await.unwrap();

    // The response of this transaction outgrows its estimate, because it reads its own put.
    let put_large =
        Op::RequestPut(PutRequest { key: "own".into(), value: value.into(), ..Default::default() });
    let ops = [put_large].into_iter().chain(vec![Op::RequestRange(range("own", "")); 5]);
    let success = ops.map(|op| RequestOp { request: Some(op) }).collect();
    client.send(TXN, &[], framed(&TxnRequest { success, ..Default::default() })).await.unwrap_err();

    let replace = PutRequest {
        key: "k".into(),
        value: "v".repeat(100_000).into(),
        prev_kv: true,
        ..Default::default()
    };
    let as_json = json!({"key": "aw==", "value": "dnZ2".repeat(33_000), "prev_kv": true});
    let mut expected = vec![json!({"method": TXN, "revision": 3})];
    let mut revisions = 4..200;
    let mut unread = Vec::new();
    for via in ["grpc", "gateway"] {
        loop {
            let revision = revisions.next().expect("the memory is used up");
            let is_replaced = match via {
                "grpc" => client.send(PUT, &[], framed(&replace)).await.is_err(),
                _ => post(address, "kv/put", "", as_json.clone())["code"] == 8,
            };
            if is_replaced {
                expected.push(json!({"via": via, "revision": revision}));
                break;
            }
            let stream = tokio::net::TcpStream::connect(address).await.unwrap();
            let reader = Client::with_window(stream, 1 << 16).await.unwrap();
            let (response, mut request) = reader.open(RANGE, &[]).await.unwrap();
            request.send_data(framed(&range("large", "")), true).unwrap();
            unread.push((reader, response));
        }
    }
    drop(unread);

    let mut lines = lines(&member, dir.path());
    lines.retain(|line| line["result"] == "ResourceExhausted" && line["method"] != RANGE);
    assert_lines(&lines, &expected);
}

async fn read_long_keys(client: &Client, count: u64) {
    for _ in 0..count {
        client.send(RANGE, &[], framed(&range(&"k".repeat(300_000), ""))).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_rotation_loses_no_line() {
    let dir = memory_dir();
    let (member, _, client) =
        start(dir.path(), r#"--enable-log-rotation --log-rotation-config-json={"maxsize":1}"#).await;
    read_long_keys(&client, 7).await;
    stop(&member);
    let files = fs::read_dir(dir.path()).unwrap().flat_map(|entry| fs::read_to_string(entry.unwrap().path()));
    let counts: Vec<_> = files.map(|text| parse(&text).len()).collect();
    assert_eq!((counts.len(), counts.iter().sum::<usize>()), (3, 7 + 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn s23_a_short_write_leaves_whole_lines_and_a_marked_gap() {
    /// Larger than the member's other files. The audit log begins as an incomplete line of this length.
    const START: u64 = 1 << 32;
    let dir = memory_dir();
    let mut file = fs::File::create_new(dir.path().join("audit")).unwrap();
    file.set_len(START).unwrap();
    let (member, address, client) = start(dir.path(), "").await;
    wait_until("the start is logged", || file.metadata().unwrap().len() > START + 1);
    let limit = Rlimit { current: Some(START + 10_000), maximum: None };
    prlimit(Pid::from_raw(member.pid().cast_signed()), Resource::Fsize, limit).unwrap();
    read_long_keys(&client, 1).await;
    wait_until("the line is dropped", || dropped(address) == 1);
    client.put("k", "").await.unwrap();
    stop(&member);
    std::io::Seek::seek_relative(&mut file, START.cast_signed()).unwrap();
    let lines = parse(std::io::read_to_string(file).unwrap().strip_prefix('\n').unwrap());
    assert_lines(&lines[1..3], &[json!({"event": "gap", "dropped": 1}), json!({"method": PUT})]);
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[ignore = "long: run by .ci/run long"]
    async fn s23_a_blocked_file_stalls_no_call() {
        const CALLS: u64 = 70;
        let dir = memory_dir();
        let path = dir.path().join("audit");
        rustix::fs::mkfifoat(CWD, &path, Mode::RWXU).unwrap();
        let _unread =
            fs::File::options().read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(&path);
        let (member, address, client) = start(dir.path(), "").await;
        read_long_keys(&client, CALLS).await;
        let pipe = BufReader::new(fs::File::open(&path).unwrap());
        let (sender, received) = std::sync::mpsc::channel();
        thread::spawn(move || pipe.lines().try_for_each(|line| sender.send(line.unwrap())));
        // A stop waits only a few seconds for the queued lines, so the test reads them first.
        let mut lines = Vec::new();
        let calls_in = |line: &Value| line["dropped"].as_u64().unwrap_or(u64::from(line["method"] == RANGE));
        while lines.iter().map(calls_in).sum::<u64>() < CALLS {
            let line = received
                .recv_timeout(harness::test_support::TIMEOUT)
                .expect("each call is in a line or a gap");
            lines.extend(parse(&line));
        }
        let counted = dropped(address);
        stop(&member);
        lines.extend(received.iter().flat_map(|line| parse(&line)));
        assert!(counted > 0);
        assert_eq!(lines.iter().filter_map(|line| line["dropped"].as_u64()).sum::<u64>(), counted);
        assert_eq!(lines.iter().filter(|line| line["method"] == RANGE).count() as u64, CALLS - counted);
    }
}
