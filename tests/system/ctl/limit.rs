//! `gravenctl limit`, and where limits show.

use std::time::Duration;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use harness::test_support::{MetricsPage, Server, binary, http, wait_until};
use serde_json::json;
use tests::Clients;

use super::usage::{ctl, report, run};

fn is_limited(server: &Server, line: &str) -> bool {
    let (_, stderr, code) = run(server, line);
    assert_eq!(
        code != 0,
        stderr.contains("ResourceExhausted desc = graven: limit exceeded"),
        "{line}: {stderr}"
    );
    code != 0
}

#[test]
fn a_limit_is_set_changed_shown_and_removed() {
    let server = &Server::start(&[]).unwrap();
    ctl(server, "put /t/a\x1b/1 v");
    ctl(server, "limit set /t/ --each child --keys 1");
    ctl(server, "limit set /t/ --each child --bytes 1.5KiB");
    let stderr = run(server, "put /t/a\x1b/2 v").1;
    assert!(stderr.contains(r#"at "/t/a\x1b/": each child of "/t/" is limited to 1 key"#), "{stderr}");
    assert!(!is_limited(server, "put /t/b/1 v") && !is_limited(server, "put /t/b/1 w"));
    let txn = |script: &str| super::run(&binary("gravenctl"), server, &["txn"], script.as_bytes()).2;
    assert_eq!(
        [txn("\nput /t/b/2 v\n\n\n"), txn("\ndel /t/b/1\n\n\n"), txn("\nput /t/b/2 v\n\n\n")],
        [1, 0, 0]
    );

    let limits = &report(server, "limit list")["limits"];
    let figures = |row: usize| json!(["measure", "max", "used", "rejected"].map(|name| &limits[row][name]));
    assert_eq!([figures(0), figures(1)], [json!(["bytes", 1536, 8, 0]), json!(["keys", 1, 1, 2])]);
    assert!(ctl(server, "top").contains(r#"each child of "/t/", most by /t/a\x1b/"#));
    let series = format!("graven_limit_rejected_total{{id={},measure=\"keys\"}}", limits[0]["id"]);
    assert_eq!(MetricsPage::get(server.endpoint()).unwrap().value(&series), Some(2.0));

    assert_eq!(run(server, "limit remove /t/").2, 1);
    ctl(server, "limit remove /t/ --each child");
    assert!(!is_limited(server, "put /t/b/3 v"));
    assert_eq!(ctl(server, "role list"), "");
}

#[test]
fn a_temporary_bound_is_listed_with_its_expiry_and_removed_by_its_id() {
    let server = &Server::start(&[]).unwrap();
    ctl(server, "limit set /t/ --writes 500 --keys 9");
    let set = ctl(server, "limit set /t/ --writes 0 --for 10h");
    for table in [set, ctl(server, "limit list")] {
        assert!(table.contains("in 10 h, then 500/s") && table.contains("never"), "{table}");
    }
    assert!(is_limited(server, "put /t/a v"));
    let limits = &report(server, "limit list")["limits"];
    assert!(limits[0]["expires_at"].is_u64() && limits[1]["expires_at"].is_null(), "{limits}");

    let roles = ctl(server, "role list");
    let (_, stderr, code) = run(server, "limit remove 0123456789ab");
    assert!(code == 1 && stderr.contains("no limit has that ID"), "{stderr}");
    assert_eq!(ctl(server, "role list"), roles);
    ctl(server, &format!("limit remove {}", limits[0]["id"].as_str().unwrap()));
    assert!(!is_limited(server, "put /t/a v"));

    // The next `set` deletes the role of an expired limit. A prefix may look like an ID.
    ctl(server, "role add graven-limit:prefix=/t/,writes=0@1000,version=1");
    ctl(server, "limit set 0123456789ab --writes 1");
    ctl(server, "limit remove 0123456789ab");
    assert_eq!(ctl(server, "role list"), "");
}

#[test]
fn a_dry_run_names_who_would_be_rejected_and_changes_nothing() {
    let server = &Server::start(&[]).unwrap();
    ctl(server, "limit set /c/closed/ --writes 0");
    for line in ["put /c/ci\x1b/1 v", "put /c/ci\x1b/2 v", "put /c/dns/1 v", "del /c/gone/1", "put /d v"] {
        ctl(server, line);
    }
    assert!(is_limited(server, "put /c/closed/1 v"));
    let before = [ctl(server, "role list"), ctl(server, "auth status")];

    // Neither the deletion nor the rejected write counts.
    let found = report(server, "limit set /c/ --writes 0 --for 1h --dry-run");
    let rows =
        found["affected"].as_array().unwrap().iter().map(|row| json!([row["prefix"], row["affected"]]));
    assert_eq!(Vec::from_iter(rows), [json!([r"/c/ci\x1b/", 2]), json!(["/c/dns/", 1])], "{found}");
    let text = ctl(server, "limit set /c/ --each child --writes 100 --keys 2 --dry-run");
    assert!(text.starts_with("None of the 3 requests") && !text.contains("dns"), "{text}");
    assert!(text.contains(r#""/c/ci\x1b/" has 2 of 2 keys, so new keys would be rejected"#), "{text}");
    let text = ctl(server, "limit set /c/ --keys 3 --dry-run");
    assert!(text.starts_with("The target has 3 of 3 keys") && text.contains("writers: 127.0.0.1."), "{text}");
    assert!(ctl(server, "limit set /registry/ --writes 1 --dry-run").contains("It needs --yes"));
    assert_eq!([ctl(server, "role list"), ctl(server, "auth status")], before);
}

#[test]
fn a_dry_run_names_a_single_request_that_exceeds_a_rate() {
    let server = &Server::start(&[]).unwrap();
    ctl(server, &format!("put /b/big {}", "x".repeat(90_000)));
    ctl(server, "get /b/big");
    for kind in ["read", "write"] {
        let line = |rate: &str| format!("limit set /b/ --{kind}-bytes {rate} --dry-run");
        let text = ctl(server, &line("1kB"));
        let start = format!(r#"A {kind} of 90 kB at "/b/big" by 127.0.0.1 exceeds the rate."#);
        assert!(text.starts_with(&start) && text.contains("fail for up to 90 s."), "{text}");
        assert_eq!(report(server, &line("1kB"))["oversized"][0], text.lines().next().unwrap());
        assert!(ctl(server, &line("91kB")).starts_with("None of the 2 requests"));
        assert_eq!(report(server, &line("0"))["oversized"], json!([]));
    }
}

#[tokio::test]
async fn responses_of_every_size_and_streams_count_as_read_bytes() {
    let server = &Server::start(&[]).unwrap();
    let mut kv = Clients::connect(&server.endpoint()).await.unwrap().kv.max_decoding_message_size(8 << 20);
    ctl(server, "limit set / --each child --read-bytes 1 --yes");
    for (child, value_bytes) in [("small", 500), ("large", 1 << 20), ("stream", 500)] {
        for key in 0..5 {
            let (key, value) = (format!("/{child}/{key}").into(), vec![0; value_bytes].into());
            kv.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
        }
        let (key, range_end) = (format!("/{child}/").into(), format!("/{child}0").into());
        let request = RangeRequest { key, range_end, ..Default::default() };
        let mut read = async || match child {
            "stream" => kv.range_stream(request.clone()).await?.into_inner().message().await.map(drop),
            _ => kv.range(request.clone()).await.map(drop),
        };
        read().await.unwrap();
        assert!(read().await.unwrap_err().message().ends_with("1 B read a second"), "{child}");
    }
}

#[tokio::test]
async fn small_reads_pass_while_large_ones_are_rejected_as_the_dry_run_says() {
    let server = &Server::start(&[]).unwrap();
    let mut kv = Clients::connect(&server.endpoint()).await.unwrap().kv;
    let put = |key: &'static str, bytes| PutRequest {
        key: key.into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    };
    for (key, bytes) in [("/a/b/1", 10), ("/a/b/2", 10), ("/a/x", 1 << 20), ("/a/y", 1 << 20)] {
        kv.put(put(key, bytes)).await.unwrap();
    }
    let (small, large) = (["/a/b/1", "/a/b/ --prefix"], ["/a/ --prefix", "/a/x"]);
    large.iter().chain(&small).for_each(|keys| _ = ctl(server, &format!("get {keys}")));
    let text = ctl(server, "limit set /a/ --read-bytes 4kB --dry-run");
    assert!(text.contains("reads rejected") && !text.contains("/a/b/"), "{text}");
    assert!(text.contains("Reads of up to 1.0 kB would not wait."), "{text}");
    let text = ctl(server, "limit set /a/ --read-bytes 40kB --dry-run");
    assert!(text.contains("reads delayed or rejected") && text.contains("A large read would wait"), "{text}");

    ctl(server, "limit set /a/ --read-bytes 4kB");
    ctl(server, "get /a/ --prefix");
    let parts = ["/a/ --prefix --limit 1", "/a/ --prefix --keys-only", "/a/b/ --prefix --rev 3"];
    small.iter().chain(&parts).for_each(|keys| _ = ctl(server, &format!("get {keys}")));
    let get = Request::RequestRange(RangeRequest { key: "/a/b/1".into(), ..Default::default() });
    for requests in [vec![get.clone()], vec![Request::RequestPut(put("/a/b/2", 10)), get]] {
        let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
    }
    assert!(large.iter().all(|keys| is_limited(server, &format!("get {keys}"))));
}

#[test]
fn a_rejected_write_that_exceeds_the_quota_raises_no_alarm() {
    let server = &Server::start(&["--quota-backend-bytes=100000"]).unwrap();
    let value = "x".repeat(110_000);
    for (key, bound) in [("rate", "--writes 0"), ("size", "--bytes 1kB")] {
        ctl(server, &format!("limit set {key} {bound}"));
        assert!(is_limited(server, &format!("put {key} {value}")));
    }
    assert_eq!(ctl(server, "alarm list"), "");

    // Within its limit, the quota rejects the write, and it uses up nothing.
    ctl(server, "limit set within --write-bytes 1");
    for _ in 0..2 {
        assert!(run(server, &format!("put within {value}")).1.contains("database space exceeded"));
    }
}

#[test]
fn a_limit_on_a_client_warns_if_clients_need_no_name() {
    let server = &Server::start(&[]).unwrap();
    assert!(run(server, "limit set --client app --writes 1").1.contains("--client-cert-auth"));
    assert_eq!(run(server, "limit set app --writes 1").1, "");
}

#[test]
fn kubernetes_is_recognized_below_another_prefix_and_by_its_user() {
    let server = &Server::start(&["--bcrypt-cost=4"]).unwrap();
    let needs_yes = |arguments: &str| {
        let (_, stderr, code) = run(server, &format!("limit set {arguments} --writes 1000"));
        assert_eq!(code != 0, stderr.contains("Add --yes"), "{arguments}: {stderr}");
        code != 0
    };
    let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": "ci"}});
    ctl(server, &format!("put /k/one/pods/ci/web {object}"));
    ctl(server, "put /app/a/b v");
    assert_eq!(["/k", "/k/one/pods/", "/k/one/pods/ci/", "/app/"].map(needs_yes), [true, true, false, false]);
    ctl(server, "put /k/one/namespaces/default v");
    assert_eq!(["/k/one/secrets/", "/k/one/secrets/ci/"].map(needs_yes), [true, false]);
    for line in
        ["user add root:p", "user add cp:p", "user add app:p", "user grant-role cp root", "auth enable"]
    {
        ctl(server, line);
    }
    assert_eq!(["--user=root:p --client cp", "--user=root:p --client app"].map(needs_yes), [true, false]);
}

#[tokio::test]
async fn a_list_ends_within_its_deadlines_and_later_reads_wait_for_its_debt() {
    let server = &Server::start(&[]).unwrap();
    let mut kv = Clients::connect(&server.endpoint()).await.unwrap().kv;
    for key in 0..4 {
        let (key, value) = (format!("/a/{key}").into(), vec![0; 10_000].into());
        kv.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
    }
    // Each page is a debt of 100 s.
    ctl(server, "limit set /a/ --read-bytes 100");
    let within = |seconds: u64, key: &'static str, limit: i64| {
        let range = RangeRequest { key: key.into(), range_end: "/a0".into(), limit, ..Default::default() };
        let mut request = tonic::Request::new(range);
        request.set_timeout(Duration::from_secs(seconds));
        request
    };
    kv.range(within(3600, "/a/", 1)).await.unwrap();
    let rejection = kv.range(within(60, "/a/2\0", 1)).await.unwrap_err();
    assert!(rejection.message().contains("turn is after its deadline"), "{rejection}");
    // The first page has reserved a quarter of an hour for the list, so this one does not wait.
    assert_eq!(kv.range(within(60, "/a/0\0", 3)).await.unwrap().into_inner().kvs.len(), 3);

    // They share a connection with the requests that do not wait.
    let (mut unary, mut stream, mut get) = (kv.clone(), kv.clone(), kv.clone());
    let mut one_key = within(3600, "/a/0", 0);
    one_key.get_mut().range_end.clear();
    let unary = async { unary.range(within(3600, "/a/", 0)).await.unwrap().into_inner().kvs.len() };
    let get = async { get.range(one_key).await.unwrap().into_inner().kvs.len() };
    let stream = async {
        let chunk = stream.range_stream(within(3600, "/a/", 0)).await.unwrap().into_inner().message().await;
        chunk.unwrap().unwrap().range_response.unwrap().kvs.len()
    };
    let remove = async {
        kv.put(PutRequest { key: "/a/4".into(), ..Default::default() }).await.unwrap();
        ctl(server, "limit remove /a/");
    };
    assert_eq!(tokio::join!(biased; unary, get, stream, remove), (5, 1, 5, ()));
}

#[tokio::test]
async fn a_write_counts_with_the_values_that_it_keeps_but_not_those_that_it_returns() {
    let server = &Server::start(&["--quota-backend-bytes=1000000"]).unwrap();
    let mut kv = Clients::connect(&server.endpoint()).await.unwrap().kv;
    let put = |key: &'static str| PutRequest { key: key.into(), ..Default::default() };
    for (key, bytes) in [("kept", 1000), ("prev", 1000), ("range", 100_000), ("quota", 500_000)] {
        kv.put(PutRequest { value: vec![0; bytes].into(), ..put(key) }).await.unwrap();
    }
    let txn = |requests: Vec<Request>| TxnRequest {
        success: requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect(),
        ..Default::default()
    };
    let touch = |key| Request::RequestPut(PutRequest { ignore_value: true, ..put(key) });
    let range = Request::RequestRange(RangeRequest { key: "range".into(), ..Default::default() });
    ctl(server, "limit set kept --write-bytes 10");
    let nested = txn(vec![Request::RequestTxn(txn(vec![touch("kept")]))]);
    kv.txn(nested.clone()).await.unwrap();
    assert!(kv.txn(nested).await.unwrap_err().message().contains("limit exceeded"));
    // A limit on reads never stops a write.
    ctl(server, "limit set prev --read-bytes 0");
    ctl(server, "limit set range --read-bytes 0");
    kv.txn(txn(vec![Request::RequestPut(PutRequest { prev_kv: true, ..put("prev") }), range])).await.unwrap();
    assert!(!is_limited(server, "del range --prev-kv"));
    assert!(kv.txn(txn(vec![touch("quota")])).await.unwrap_err().message().contains("space exceeded"));
}

#[test]
fn a_write_that_returns_a_large_value_passes_a_read_limit_and_the_quota() {
    let server = &Server::start(&["--quota-backend-bytes=200000", "--auto-compaction-before-quota"]).unwrap();
    let put = format!("put k {} --prev-kv", "x".repeat(110_000));
    ctl(server, "limit set k --read-bytes 1GB");
    (0..2).for_each(|_| _ = ctl(server, &put));
}

#[tokio::test]
async fn doctor_tells_one_list_from_repeated_ones() {
    let server = &Server::start(&[]).unwrap();
    let mut kv = Clients::connect(&server.endpoint()).await.unwrap().kv;
    for key in 0..8 {
        let (key, value) = (format!("/a/{key}").into(), vec![0; 250_000].into());
        kv.put(PutRequest { key, value, ..Default::default() }).await.unwrap();
    }
    let mut list = async || {
        for key in 0..8 {
            let (key, range_end) = (format!("/a/{key}").into(), "/a0".into());
            kv.range(RangeRequest { key, range_end, limit: 1, ..Default::default() }).await.unwrap();
        }
        let facts = http::call(server.endpoint(), "POST", "/v3/graven/doctor/diagnose", &[], "{}").unwrap();
        facts.body.contains("\"read_bytes\"")
    };
    assert!(!list().await);
    let mut lists = 2;
    while !list().await {
        lists += 1;
        assert!(lists < 50, "the member reports no reads");
    }
    assert!(lists >= 4, "{lists} lists");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn doctor_names_the_field_manager_and_a_limit_that_stops_it() {
        let server =
            &Server::start(&["--quota-backend-bytes=2000000", "--auto-compaction-before-quota"]).unwrap();
        let metadata = json!({"managedFields": [{"manager": "cache-sync"}]});
        let object =
            json!({"apiVersion": "v1", "kind": "A", "metadata": metadata, "data": "x".repeat(90_000)});
        let put = format!("put /registry/a/ci/cache {object}");
        let mut body = String::new();
        wait_until("a finding", || {
            (0..5).for_each(|_| _ = ctl(server, &put));
            body =
                http::call(server.endpoint(), "POST", "/v3/graven/doctor/diagnose", &[], "{}").unwrap().body;
            body.contains("only compactions") && body.contains(r#"for field manager \"cache-sync\" writes"#)
        });
        let command = "limit set /registry/a/ci/cache --exact --write-bytes 1kB --for 1h";
        assert!(
            body.contains(&format!("`gravenctl {command}`")) && body.contains("`gravenctl undo` needs"),
            "{body}"
        );
        ctl(server, command);
        assert!(!is_limited(server, &put) && is_limited(server, &put));

        let post = |path, body| http::call(server.endpoint(), "POST", path, &[], body).unwrap().body;
        post("/v3/maintenance/alarm", r#"{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 1}"#);
        let body = post("/v3/graven/doctor/diagnose", "{}");
        assert!(body.contains("NOSPACE") && !body.contains("only compactions"), "{body}");
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_user_without_any_allowance_can_still_delete_renew_and_probe() {
        let server = &Server::start(&["--bcrypt-cost=4"]).unwrap();
        for line in ["user add root:p", "user add app:p", "user grant-role app root", "auth enable"] {
            ctl(server, line);
        }
        ctl(server, "--user=root:p limit set --client app --writes 0 --read-bytes 0");
        for line in ["put k v", "get k", "get k --prefix"] {
            let limited = ["app", "root"].map(|user| is_limited(server, &format!("--user={user}:p {line}")));
            assert_eq!(limited, [true, false], "{line}");
        }
        let granted = ctl(server, "--user=app:p lease grant 9000");
        let renewal = format!("lease keep-alive --once {}", granted.split(' ').nth(1).unwrap());
        for line in ["del k", &renewal, "endpoint health", "limit remove --client app"] {
            ctl(server, &format!("--user=app:p {line}"));
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn an_invalid_or_unconfirmed_limit_changes_nothing() {
        let server = &Server::start(&[]).unwrap();
        for (arguments, code, reason) in [
            ("/a", 128, "needs --bytes"),
            ("--keys 1", 128, "one prefix or --client"),
            ("/a --keys=-1", 128, "a whole number"),
            ("/a --bytes 5mb", 128, "a size such as"),
            ("/a --bytes 0.5", 128, "a size such as"),
            ("/a --bytes 99999999999TB", 128, "at most"),
            ("/a --each namespace --keys 1", 128, "child or key"),
            ("/a --each child --keys 1", 128, "ends with \"/\""),
            ("/a --depth 2 --keys 1", 128, "need --each child"),
            ("--client app --bytes 1MB", 128, "no owner"),
            ("/a --keys 1 --for 1", 128, "--for must be a duration"),
            ("/a --keys 1 --for 1d", 128, "--for must be a duration"),
            ("/a --keys 1 --for 0s", 128, "from 1s to 8760h"),
            ("/a --keys 1 --for=-1h", 128, "from 1s to 8760h"),
            ("/a --keys 1 --for 8761h", 128, "from 1s to 8760h"),
            ("/a --each child --keys 1 --dry-run", 128, "ends with \"/\""),
            ("/ --writes 1 --for 1h", 1, "--yes"),
            ("/ --writes 1", 1, "--yes"),
            ("/registry/ --each key --writes 1", 1, "--yes"),
            ("/registry/leases/kube-system/ --keys 1", 1, "--yes"),
            ("/registry/pods/ --writes 0", 1, "--yes"),
            ("/registry/pods/ --each child --keys 1", 1, "not confined to one namespace"),
            ("/registry/pods/ci --read-bytes 1MB", 1, "NAMESPACE/"),
            ("--client kube-apiserver-etcd-client --writes 1", 1, "--yes"),
        ] {
            let result = run(server, &format!("limit set {arguments}"));
            assert!(result.2 == code && result.1.contains(reason), "{arguments}: {result:?}");
        }
        ctl(server, "put /registry/minions/n1 k8s:enc:x");
        assert!(
            run(server, "limit set /registry/minions/ --writes 1").1.contains("(name a key with --exact)")
        );
        assert_eq!(ctl(server, "limit list"), "No limit is set.\n");
        ctl(server, "limit set /registry/pods/ci/ --writes 1");
        ctl(server, "limit set /registry/ --writes 1 --yes");
    }
}
