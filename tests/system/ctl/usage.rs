//! `gravenctl du` and `top`, and the accounts behind them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::process::Command;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use harness::test_support::{MetricsPage, Server, TestCommand, binary, http, poll, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use serde_json::{Value, json};
use tests::Clients;
use tonic::codegen::tokio_stream::{self, StreamExt};

use super::TIMEOUTS;

/// Makes every request slow.
const ALL_SLOW: &str = "--warning-unary-request-duration=1ns";

pub(super) fn run(server: &Server, line: &str) -> (String, String, i32) {
    let words: Vec<_> = line.split(' ').collect();
    let (stdout, stderr, code) = super::run(&binary("gravenctl"), server, &words, b"");
    (String::from_utf8(stdout).unwrap(), stderr, code)
}

pub(super) fn ctl(server: &Server, line: &str) -> String {
    let (stdout, stderr, code) = run(server, line);
    assert_eq!(code, 0, "{line}: {stderr}");
    stdout
}

pub(super) fn report(server: &Server, line: &str) -> Value {
    serde_json::from_str(&ctl(server, &format!("{line} -w json"))).unwrap()
}

/// Calls a method of `gravenpb.Usage` through the gateway.
fn usage(server: &Server, method: &str, request: &Value) -> Value {
    let path = format!("/v3/graven/usage/{method}");
    serde_json::from_str(
        &http::call(server.endpoint(), "POST", &path, &[], request.to_string()).unwrap().body,
    )
    .unwrap()
}

/// The gateway writes large numbers as text, and omits zeros.
fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

fn column<'a>(rows: &'a Value, name: &str) -> Vec<&'a str> {
    rows.as_array().unwrap().iter().map(|row| row[name].as_str().unwrap()).collect()
}

fn put(key: String, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() }
}

fn watch_all(start_revision: i64) -> impl tokio_stream::Stream<Item = WatchRequest> {
    let create =
        WatchCreateRequest { key: "/".into(), range_end: "0".into(), start_revision, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    tokio_stream::once(request).chain(tokio_stream::pending())
}

/// The keys, live bytes and bytes of history of each child of `/`, from etcd's API alone.
async fn full_scan(clients: &mut Clients, compact: i64) -> BTreeMap<String, [u64; 3]> {
    let mut sums = BTreeMap::<_, [u64; 3]>::new();
    let mut add = |kv: &api::mvccpb::KeyValue, is_live: bool| {
        let sums = sums.entry(String::from_utf8(kv.key[..3].to_vec()).unwrap()).or_default();
        let bytes = (kv.key.len() + kv.value.len()) as u64;
        *sums = if is_live {
            [sums[0] + 1, sums[1] + bytes, sums[2] - bytes]
        } else {
            [sums[0], sums[1], sums[2] + bytes]
        };
    };
    let all =
        |revision| RangeRequest { key: "/".into(), range_end: "0".into(), revision, ..Default::default() };
    clients.kv.range(all(compact)).await.unwrap().into_inner().kvs.iter().for_each(|kv| add(kv, false));
    let now = clients.kv.range(all(0)).await.unwrap().into_inner();
    let (mut events, mut seen) =
        (clients.watch.watch(watch_all(compact + 1)).await.unwrap().into_inner(), compact);
    while seen < now.header.unwrap().revision {
        for kv in events.message().await.unwrap().unwrap().events.into_iter().filter_map(|event| event.kv) {
            seen = kv.mod_revision;
            add(&kv, false);
        }
    }
    now.kvs.iter().for_each(|kv| add(kv, true));
    sums
}

#[test]
fn times_of_revisions_survive_restarts_and_a_corrupt_file() {
    let mut server = Server::start(&[]).unwrap();
    let now = |server: &Server| number(&usage(server, "revisiontimes", &json!({}))["now_ms"]);
    // After a start, times are recorded only once the member is up to date.
    let wait_for_time = |server: &Server, revision: i64| {
        wait_until("the revision has a time", || {
            let found = usage(server, "revisiontimes", &json!({"revisions": [revision]}));
            number(&found["times"][0]["latest_ms"]) > 0
        });
    };
    wait_for_time(&server, 1);
    let before = now(&server);
    wait_until("the next millisecond", || now(&server) > before);
    ctl(&server, "put k v");
    let after = now(&server);
    let request = json!({"revisions": [2], "times_ms": [before, after]});
    let check = |server: &Server| {
        let found = usage(server, "revisiontimes", &request);
        let [earliest, latest] = ["earliest_ms", "latest_ms"].map(|name| number(&found["times"][0][name]));
        assert!(before < earliest && earliest <= latest && latest <= after, "{before} {after} {found}");
        assert_eq!(
            found["revisions"],
            json!([{"at_least": "1", "at_most": "1"}, {"at_least": "2", "at_most": "2"}])
        );
    };
    check(&server);
    let file = server.data_dir().join("member/revision-times");
    wait_until("the header and three marks", || file.metadata().is_ok_and(|file| file.len() >= 80));
    server.kill().unwrap();
    server.restart().unwrap();
    // A linearizable read waits until the last entries of the log are applied.
    ctl(&server, "get k");
    check(&server);

    server.terminate().unwrap();
    std::fs::write(&file, [0x5a; 90]).unwrap();
    server.restart().unwrap();
    assert!(server.log().contains("ignoring times of revisions"));
    wait_for_time(&server, 2);
    let found = usage(&server, "revisiontimes", &request);
    assert!(
        number(&found["times"][0]["earliest_ms"]) == 0 && number(&found["times"][0]["latest_ms"]) > after
    );
}

#[test]
fn rejects_invalid_requests_and_says_when_counting_is_off() {
    let server = Server::start(&["--count-requests=false"]).unwrap();
    for (method, request, text) in [
        ("space", json!({"limit": 10_001}), "limit is 10001, and must be at most 10000"),
        ("space", json!({"separator": "YWI="}), "separator"),
        ("space", json!({"count_only": true}), "need the order KEY"),
        ("space", json!({"order": 7}), "unknown order"),
        ("traffic", json!({"seconds": 3601}), "seconds"),
        ("revisiontimes", json!({"revisions": vec![1; 10_001]}), "number of revisions"),
    ] {
        let response = usage(&server, method, &request);
        assert!(response["code"] == 3 && response["message"].as_str().unwrap().contains(text), "{response}");
    }
    for (line, text, code) in [
        ("du --depth 17", "--depth must be from 1 to 16", 128),
        ("du a b", "at most one prefix", 128),
        ("du -w fields", "not supported", 4),
        ("top --sort size", "--sort must be", 128),
        ("top --window 2h", "--window must be", 128),
        ("top", "--count-requests=false", 1),
        ("du", "", 0),
        ("t --help", "", 0),
    ] {
        let (_, stderr, found) = run(&server, line);
        assert!(stderr.contains(text) && found == code, "{line}: {found} {stderr}");
    }
}

#[test]
fn names_are_escaped_and_the_live_screen_restores_the_terminal() {
    let server = Server::start(&[ALL_SLOW]).unwrap();
    ctl(&server, "put /\x1b[2J\u{9b}\n/key value");
    for line in
        ["du /", "top --window 1h --count 2 --interval 100ms", "du / -w json", "top --window 1h -w json"]
    {
        let text = ctl(&server, line);
        assert!(text.contains("\\x1b[2J") && !text.contains(['\x1b', '\u{9b}']), "{line}: {text}");
    }
    for (signal, code) in [(None, 0), (Some(Signal::INT), 130), (Some(Signal::TERM), 143)] {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&terminal).and_then(|()| unlockpt(&terminal)).unwrap();
        let path = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
        let side = || File::options().read(true).write(true).open(&path).unwrap();
        let mut child = Command::for_test(binary("gravenctl"))
            .env_reset()
            .args(["--endpoints", &server.endpoint(), "top", "--window=1h"])
            .args(TIMEOUTS)
            .stdin(side())
            .stdout(side())
            .spawn()
            .unwrap();
        let (mut terminal, mut shown) = (File::from(terminal), String::new());
        let mut read_until = |terminal: &mut File, text: &str| {
            while !shown.contains(text) {
                let mut bytes = [0; 4096];
                let count =
                    terminal.read(&mut bytes).unwrap_or_else(|error| panic!("{error} after {shown:?}"));
                shown += &String::from_utf8_lossy(&bytes[..count]);
            }
            assert!(!shown.contains("\x1b[2J"));
            shown.clear();
        };
        let echoes = |terminal: &File| tcgetattr(terminal).unwrap().local_modes.contains(LocalModes::ECHO);
        read_until(&mut terminal, "\\x1b[2J");
        assert!(!echoes(&terminal));
        terminal.write_all(b"c").unwrap();
        read_until(&mut terminal, "127.0.0.1:");
        match signal {
            None => terminal.write_all(b"q").unwrap(),
            Some(signal) => kill_process(Pid::from_child(&child), signal).unwrap(),
        }
        read_until(&mut terminal, "\x1b[?25h\x1b[?1049l");
        poll(|| child.try_wait().unwrap()).unwrap();
        assert_eq!((child.wait().unwrap().code(), echoes(&terminal)), (Some(code), true));
    }
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn du_equals_a_full_scan_across_writes_compactions_and_a_restart() {
        let mut server = Server::start(&[]).unwrap();
        let mut compact = 1;
        for round in 0..4 {
            let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
            let mut puts = tokio::task::JoinSet::new();
            for number in 0..400 {
                let (mut kv, key) =
                    (clients.kv.clone(), format!("/{}/{}", number % 3, number % 350 + 100 * round));
                puts.spawn(async move { kv.put(put(key, number)).await.unwrap() });
            }
            puts.join_all().await;
            let range_end = format!("/{}/3", round % 3).into();
            let delete = DeleteRangeRequest {
                key: format!("/{}/", round % 3).into(),
                range_end,
                ..Default::default()
            };
            let revision =
                clients.kv.delete_range(delete).await.unwrap().into_inner().header.unwrap().revision;
            if round == 2 {
                compact = revision - 500;
                clients.kv.compact(CompactionRequest { revision: compact, physical: true }).await.unwrap();
            }
            let expected = full_scan(&mut clients, compact).await;
            if round == 3 {
                server.kill().unwrap();
                server.restart().unwrap();
                // du is serializable. A linearizable read waits until the last entries of the log are
                // applied.
                ctl(&server, "get /");
            }
            let du = report(&server, "du");
            let sums =
                |row: &Value| ["keys", "live_bytes", "history_bytes"].map(|name| row[name].as_u64().unwrap());
            let children = du["children"].as_array().unwrap().iter();
            let found = children.map(|row| (row["prefix"].as_str().unwrap().to_owned(), sums(row))).collect();
            assert_eq!((expected, &du["prefix"], &du["revision"]), (found, &json!("/"), &json!(revision)));
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[ignore = "long: run by .ci/run long"]
    async fn a_compressed_store_shows_both_sizes_and_returns_the_same_values() {
        let mut server = Server::start(&[]).unwrap();
        let mut clients = Clients::connect(&server.endpoint()).await.unwrap();
        let value = |number: usize| format!("status of pod {number}; ").repeat(1000);
        for number in 0..100 {
            let (key, value) = (format!("/pods/{number:03}").into(), value(number).into());
            clients.kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
        }
        let hash = report(&server, "endpoint hashkv")[0]["HashKV"]["hash"].clone();
        ctl(&server, "defrag");
        server.kill().unwrap();
        let library = graven::Store::open(server.data_dir()).unwrap();
        assert!(library.get("/pods/007").unwrap().unwrap() == value(7).as_bytes());
        drop(library);
        server.restart().unwrap();

        let values: String = (0..100).map(|number| value(number) + "\n").collect();
        assert!(ctl(&server, "get /pods/ --prefix --print-value-only") == values);
        assert!(hash.is_number() && report(&server, "endpoint hashkv")[0]["HashKV"]["hash"] == hash);
        let du = report(&server, "du");
        let (stored, live) =
            (du["database_stored_bytes"].as_u64().unwrap(), du["total"]["live_bytes"].as_u64().unwrap());
        assert!(stored * 4 < live, "{stored} of {live}");
        assert!(ctl(&server, "du").contains("the whole database is compressed to"));

        // Alerts and scripts compare etcd's sizes with the quota, which counts bytes before compression.
        let status = &report(&server, "endpoint status")[0]["Status"];
        let page = MetricsPage::get(server.endpoint()).unwrap();
        let metric = |name| page.value(name).unwrap() as u64;
        let used = metric("graven_quota_used_bytes");
        assert!(used >= live && metric("graven_db_file_bytes") * 2 < used);
        for field in ["dbSize", "dbSizeInUse"] {
            assert!(status[field].as_u64().unwrap() >= used, "{status}");
        }
        for name in ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"] {
            assert!(metric(name) >= used, "{name}");
        }
    }

    #[tokio::test]
    #[ignore = "long: run by .ci/run long"]
    async fn top_names_the_busy_prefix_the_stuck_watcher_and_the_phases_of_slow_requests() {
        let server = Server::start(&[ALL_SLOW]).unwrap();
        let mut stuck = Clients::connect(&server.endpoint()).await.unwrap();
        let mut unread = stuck.watch.watch(watch_all(0)).await.unwrap().into_inner();
        assert!(unread.message().await.unwrap().unwrap().created);
        let mut writer = Clients::connect(&server.endpoint()).await.unwrap();
        for number in 0..100 {
            writer.kv.put(put(format!("/runaway/{number}"), 200_000)).await.unwrap();
        }
        ctl(&server, "get /quiet/key");

        let top = report(&server, "top --window 1h --connections --sort lag");
        assert_eq!(top["prefixes"][0]["prefix"], "/runaway/", "{top}");
        assert_eq!(top["prefixes"][0]["top_client"]["address"], "127.0.0.1");
        let (first, clients) = (&top["clients"][0], top["clients"].as_array().unwrap());
        assert_eq!(
            [&first["watchers"], &first["slow_watchers"], &first["total_requests"]],
            [&json!(1); 3],
            "{top}"
        );
        assert!(first["watch_lag_revisions"].as_u64().unwrap() > 20, "{top}");
        assert!(
            clients.iter().any(|client| client["total_requests"] == 100 && client["watchers"] == 0),
            "{top}"
        );

        let slow = top["slow_requests"].as_array().unwrap();
        assert!(slow.iter().any(|slow| slow["method"] == "Range" && slow["key"] == "/quiet/key"), "{top}");
        let put = slow.iter().find(|slow| slow["method"] == "Put").unwrap();
        assert!(
            put["key"].as_str().unwrap().starts_with("/runaway/") && put["client"]["address"] == "127.0.0.1"
        );
        let phases = ["queue_us", "sync_us", "apply_us", "send_us"].map(|phase| put[phase].as_u64().unwrap());
        assert!(phases[1] > 0 && put["total_us"] == phases.iter().sum::<u64>(), "{put}");

        let traffic =
            usage(&server, "traffic", &json!({"prefix": STANDARD.encode("/"), "depth": 1, "seconds": 3600}));
        let sums = |row: usize, name| number(&traffic["rows"][row]["sums"][name]);
        assert_eq!(
            (sums(0, "writes"), sums(0, "write_bytes") / 1_000_000, sums(1, "reads")),
            (100, 20, 1),
            "{traffic}"
        );
        let metrics = http::get(server.endpoint(), "/metrics").unwrap().body;
        let of_status = |line: &&str| line.starts_with("grpc_server_started_total{grpc_method=\"Status\"");
        assert!(
            metrics.lines().find(of_status).unwrap().ends_with(" 0"),
            "etcd's metrics omit Graven's methods"
        );
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_user_sees_only_readable_keys_and_no_clients() {
        let server = Server::start(&[ALL_SLOW, "--bcrypt-cost=4"]).unwrap();
        let setup = "put /app/a/1 x,put /app/b/1 x,put /app/secret/1 x,put /secret/1 x,user add root:r,user add ann:a,\
                     role add app,role grant-permission app read /app/a /app/c,user grant-role ann app,auth enable";
        setup.split(',').for_each(|line| drop(ctl(&server, line)));
        ctl(&server, "--user=ann:a get /app/a/1");
        ctl(&server, "--user=root:r get --prefix /app/");

        let du = report(&server, "--user=ann:a du / --depth 2");
        assert_eq!(column(&du["children"], "prefix"), ["/app/a/", "/app/b/"]);
        assert_eq!(du["total"], json!({"keys": 2, "live_bytes": 18, "history_bytes": 0}));
        let top = report(&server, "--user=ann:a top / --depth 2 --window 1h --limit 100");
        assert_eq!(column(&top["prefixes"], "prefix"), ["/app/a/", "/app/b/"]);
        assert_eq!(column(&top["slow_requests"], "key"), ["/app/a/1", "/app/b/1", "/app/a/1"]);
        assert!(top["clients"].is_null() && !top.to_string().contains("\"address\""), "{top}");

        assert_eq!(report(&server, "--user=root:r du")["total"]["keys"], 4);
        let top = report(&server, "--user=root:r top");
        assert!(["ann", "root"].iter().all(|user| column(&top["clients"], "user").contains(user)), "{top}");
        for command in ["du", "top"] {
            let (stdout, stderr, code) = run(&server, command);
            assert!(stdout.is_empty() && stderr.contains("user name is empty") && code == 1, "{stderr}");
        }
    }
}
