//! The matrix of `permissions.rs` over HTTP: every gateway path with every identity.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use net::front::grpc::{Method, Services};
use net::front::http::HttpRequest;

use super::member::{Running, Setup, run};
use super::permissions::{REQUIREMENTS, Requirement, identities, rejection, rejection_in};
use super::untrusted_input::send;
use super::users::Users;

/// The paths from the gateway's own table, so that none is missed, in the order of the matrix.
fn routes(member: &Running) -> Vec<(&'static str, Method, Requirement)> {
    let quoted = include_str!("../gateway/routes.rs").split('"');
    let row = |path: &'static str| {
        let head = HttpRequest { method: "POST".into(), path: path.into(), ..HttpRequest::default() };
        let method = member.services.rpc(&head).unwrap().method;
        (REQUIREMENTS.iter().position(|(known, _)| *known == method).unwrap(), path)
    };
    let mut rows: Vec<_> = quoted.filter(|text| text.starts_with("/v3/")).map(row).collect();
    assert_eq!(rows.len(), 51);
    rows.sort_unstable();
    rows.into_iter().map(|(row, path)| (path, REQUIREMENTS[row].0, REQUIREMENTS[row].1)).collect()
}

/// A request for the key `k`, the lock `k`, the election `l`, or a lease.
fn body(method: Method) -> &'static str {
    match method {
        Method::Txn => r#"{"success":[{"request_put":{"key":"aw=="}}]}"#,
        Method::Watch => r#"{"create_request":{"key":"aw=="}}"#,
        Method::UserGet => r#"{"name":"root"}"#,
        Method::UserAdd => r#"{"name":"new"}"#,
        // The member's own address, so that an authorized request fails later.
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
    run(|dir| async move {
        let member = Running::start(dir.path());
        // Give the election a leader.
        assert_eq!(send(&member, "POST", "/v3/kv/put", "", r#"{"key":"bC83"}"#).0, 200);
        for (path, method, _) in routes(&member) {
            let (_, body) = send(&member, "POST", path, "", body(method));
            assert!(body.contains('{'), "{path}");
            assert_eq!(rejection_in(&body), None, "{path}");
        }
        member.stop();
    });
}

#[test]
fn s04_every_path_with_every_identity() {
    run(|dir| async move {
        // The first token is issued in the past, so it has expired when it is used.
        let behind = Arc::new(Mutex::new(Duration::from_secs(301)));
        let lag = Arc::clone(&behind);
        let clock = Arc::new(move || Instant::now() - *lag.lock().unwrap());
        let member = Running::start_with(dir.path(), Setup { clock, ..Setup::default() });
        let mut users = Users::begin(&member).await;
        let expired = users.root.clone();
        *behind.lock().unwrap() = Duration::ZERO;
        users.root = users.log_in("root").await;
        for (identity, token) in identities(&mut users, expired).await {
            let header = token.map(|token| format!("Authorization: {token}")).unwrap_or_default();
            for (path, method, requirement) in routes(&member) {
                let (_, body) = send(&member, "POST", path, &header, body(method));
                let expected = rejection(requirement, identity);
                if method == Method::Observe {
                    assert_eq!(body.contains("\"kv\""), expected.is_none(), "{identity:?}: {body}");
                } else {
                    assert_eq!(rejection_in(&body), expected, "{identity:?} calls {path}: {body}");
                }
            }
        }
        member.stop();
    });
}

#[test]
fn s32_http_endpoints_reveal_no_data() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        Users::begin(&member).await.lease(7, &["secret"]).await;
        for path in ["/", "/members", "/debug/vars", "/debug/pprof/", "/config", "/v2/keys"] {
            let (status, body) = send(&member, "GET", path, "", "");
            assert_eq!(status, 404, "{path}: {body}");
        }
        // Probes and metrics collectors have no token.
        for path in ["/health", "/livez", "/readyz", "/version", "/metrics"] {
            let (status, body) = send(&member, "GET", path, "", "");
            assert_eq!((status, body.contains("secret")), (200, false), "{path}");
        }
        member.stop();
    });
}
