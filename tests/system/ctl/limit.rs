//! `gravenctl limit`, and where limits show.

use api::etcdserverpb::{PutRequest, RangeRequest};
use serde_json::json;
use test_support::{MetricsPage, Server, binary, http, wait_until};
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
        ("/ --writes 1", 1, "--yes"),
        ("/registry/ --each key --writes 1", 1, "--yes"),
        ("/registry/leases/kube-system/ --keys 1", 1, "--yes"),
        ("--client kube-apiserver-etcd-client --writes 1", 1, "--yes"),
    ] {
        let result = run(server, &format!("limit set {arguments}"));
        assert!(result.2 == code && result.1.contains(reason), "{arguments}: {result:?}");
    }
    assert_eq!(ctl(server, "limit list"), "No limit is set.\n");
    ctl(server, "limit set /registry/pods/ --writes 1");
    ctl(server, "limit set /registry/ --writes 1 --yes");
}

#[test]
fn doctor_names_the_field_manager_and_a_limit_that_stops_it() {
    let server =
        &Server::start(&["--quota-backend-bytes=2000000", "--auto-compaction-before-quota"]).unwrap();
    let metadata = json!({"managedFields": [{"manager": "cache-sync"}]});
    let object = json!({"apiVersion": "v1", "kind": "A", "metadata": metadata, "data": "x".repeat(90_000)});
    let put = format!("put /registry/a/ci/cache {object}");
    let mut body = String::new();
    wait_until("a finding", || {
        (0..5).for_each(|_| _ = ctl(server, &put));
        body = http::call(server.endpoint(), "POST", "/v3/graven/doctor/diagnose", &[], "{}").unwrap().body;
        body.contains("only compactions") && body.contains(r#"for field manager \"cache-sync\" writes"#)
    });
    let command = "limit set /registry/a/ci/cache --exact --write-bytes 1kB";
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
