//! The matrix of `rights.rs` once more: every path of the gateway in everybody's name, over HTTP.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use front::grpc::{Method, Services};
use front::http::HttpRequest;

use crate::hostile::ask;
use crate::member::{Running, Setup, run};
use crate::rights::{NEEDS, Needs, askers, refusal, refusal_in};
use crate::users::Users;

/// The paths of the gateway's own table, so that a new one can't be left out; in the order of the matrix.
fn routes(member: &Running) -> Vec<(&'static str, Method, Needs)> {
    let quoted = include_str!("../../src/gateway/routes.rs").split('"');
    let row = |path: &'static str| {
        let head = HttpRequest { method: "POST".into(), path: path.into(), ..HttpRequest::default() };
        let method = member.services.rpc(&head).unwrap().method;
        (NEEDS.iter().position(|(known, _)| *known == method).unwrap(), path)
    };
    let mut rows: Vec<_> = quoted.filter(|text| text.starts_with("/v3/")).map(row).collect();
    assert_eq!(rows.len(), 51);
    rows.sort_unstable();
    rows.into_iter().map(|(row, path)| (path, NEEDS[row].0, NEEDS[row].1)).collect()
}

/// About the key `k`, the lock `k`, the office `l`, or a lease.
fn body(method: Method) -> &'static str {
    match method {
        Method::Txn => r#"{"success":[{"request_put":{"key":"aw=="}}]}"#,
        Method::Watch => r#"{"create_request":{"key":"aw=="}}"#,
        Method::UserGet => r#"{"name":"root"}"#,
        Method::UserAdd => r#"{"name":"new"}"#,
        // The member's own address: whoever may add it is refused later.
        Method::MemberAdd => r#"{"peerURLs":["http://localhost:2380"]}"#,
        Method::LeaseRevoke => r#"{"ID":8}"#,
        Method::LeaseKeepAlive | Method::LeaseTimeToLive => r#"{"ID":7,"keys":true}"#,
        Method::Lock | Method::Campaign => r#"{"name":"aw==","lease":7}"#,
        Method::Proclaim | Method::Resign => r#"{"leader":{"name":"aw==","key":"aw==","rev":1,"lease":7}}"#,
        Method::Leader | Method::Observe => r#"{"name":"bA=="}"#,
        _ => r#"{"key":"aw=="}"#,
    }
}

#[test]
fn s04_every_path_is_open_without_authentication() {
    run(|folder| async move {
        let member = Running::start(folder.path());
        // Somebody has the office.
        assert_eq!(ask(&member, "POST", "/v3/kv/put", "", r#"{"key":"bC83"}"#).await.0, 200);
        for (path, method, _) in routes(&member) {
            let (_, told) = ask(&member, "POST", path, "", body(method)).await;
            assert!(told.contains('{'), "{path}");
            assert_eq!(refusal_in(&told), None, "{path}");
        }
        member.stop();
    });
}

#[test]
fn s04_every_path_in_everybodys_name() {
    run(|folder| async move {
        // The first token is given out in the past, and has expired when it is used.
        let behind = Arc::new(Mutex::new(Duration::from_secs(301)));
        let lag = Arc::clone(&behind);
        let clock = Arc::new(move || Instant::now() - *lag.lock().unwrap());
        let member = Running::start_with(folder.path(), Setup { clock, ..Setup::default() });
        let mut users = Users::begin(&member).await;
        let expired = users.root.clone();
        *behind.lock().unwrap() = Duration::ZERO;
        users.root = users.log_in("root").await;
        for (asker, token) in askers(&mut users, expired).await {
            let header = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
            for (path, method, needs) in routes(&member) {
                let (_, told) = ask(&member, "POST", path, &header, body(method)).await;
                let expected = refusal(needs, asker);
                if method == Method::Observe {
                    assert_eq!(told.contains("\"kv\""), expected.is_none(), "{asker:?}: {told}");
                } else {
                    assert_eq!(refusal_in(&told), expected, "{asker:?} asks for {path}: {told}");
                }
            }
        }
        member.stop();
    });
}

#[test]
fn s32_pages_tell_strangers_nothing() {
    run(|folder| async move {
        let member = Running::start(folder.path());
        Users::begin(&member).await.lease(7, &["secret"]).await;
        for path in ["/", "/members", "/debug/vars", "/debug/pprof/", "/config", "/v2/keys"] {
            let (status, told) = ask(&member, "GET", path, "", "").await;
            assert_eq!(status, 404, "{path}: {told}");
        }
        // Probes and collectors of metrics have no token.
        for path in ["/health", "/livez", "/readyz", "/version", "/metrics"] {
            let (status, told) = ask(&member, "GET", path, "", "").await;
            assert_eq!((status, told.contains("secret")), (200, false), "{path}");
        }
        member.stop();
    });
}
