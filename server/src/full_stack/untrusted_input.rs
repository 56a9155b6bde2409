//! Malformed requests from users, and what anonymous callers can learn.

use std::collections::BTreeSet;
use std::time::Instant;

use api::etcdserverpb::MemberAddRequest;
use api::etcdserverpb::kv_client::KvClient;
use harness::test_support;
use http::HeaderValue;
use net::front::grpc::{Metadata, Method};
use prost::Message as _;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::member::{Running, put, run};
use super::permissions::{request, response};
use super::users::{Users, by};

/// The requests are root's: even a fully authorized client may send malformed bytes.
#[test]
fn s17_malformed_requests_do_not_crash_the_member() {
    run(|dir| async move {
        let seed = harness::test_size::seed(17);
        println!("seed {seed}");
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let member = Running::start(dir.path());
        let users = Users::begin(&member).await;
        let root = Metadata::with_token(HeaderValue::from_str(&users.root).unwrap());
        let mut understood = BTreeSet::new();
        // Disabling authentication comes last.
        let (last, others): (Vec<_>, Vec<_>) =
            Method::ALL.iter().partition(|method| **method == Method::AuthDisable);
        for &method in others.into_iter().chain(last) {
            for _ in 0..harness::test_size::sized(60, 300) {
                let mut bytes = request(method);
                for _ in 0..rng.random_range(1..8) {
                    let at = rng.random_range(0..=bytes.len());
                    match rng.random_range(0..4) {
                        0 if at < bytes.len() => bytes[at] = rng.random(),
                        1 if at < bytes.len() => {
                            bytes.remove(at);
                        }
                        2 => bytes.truncate(at),
                        _ => bytes.insert(at, rng.random()),
                    }
                }
                // Root is allowed to add a voter that never starts, which would lose the quorum.
                if method == Method::MemberAdd
                    && MemberAddRequest::decode(&bytes[..]).is_ok_and(|add| !add.is_learner)
                {
                    continue;
                }
                let (messages, ended) = response(&member.services, method, &bytes, &root, Instant::now());
                if !messages.is_empty() || ended.is_none() {
                    understood.insert(format!("{method:?}"));
                }
            }
        }
        assert!(understood.len() > 30, "hardly anything was understood: {understood:?}");
        let mut kv = KvClient::new(member.channel().await);
        // The last calls may still be disabling authentication, which invalidates the token first.
        while let Err(status) = kv.put(by(&users.root, put("still", "here"))).await {
            assert_eq!(status.message(), "etcdserver: invalid auth token");
        }
        member.stop();
    });
}

/// Sends an HTTP request with an optional `Name: value` header. Returns the status, and the body or its first chunk.
pub(crate) fn send(member: &Running, method: &str, path: &str, header: &str, body: &str) -> (u16, String) {
    let mut connection = test_support::http::Connection::open(member.address).unwrap();
    connection
        .send(test_support::http::request(method, path, header.split_once(": ").as_slice(), body))
        .unwrap();
    let head = connection.read_head().unwrap();
    let body = match head.header("transfer-encoding") {
        Some(_) => connection.read_chunk().unwrap().unwrap_or_default(),
        None => connection.read_body(&head).unwrap(),
    };
    (head.status, String::from_utf8(body).unwrap())
}

#[test]
fn s32_anonymous_calls_return_no_data() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let mut users = Users::begin(&member).await;
        users.lease(7, &["secret"]).await;
        let anonymous = Metadata::default();
        let open = [
            Method::AuthStatus,
            Method::Authenticate,
            Method::HealthCheck,
            Method::HealthList,
            Method::HealthWatch,
        ];
        for &method in Method::ALL.iter().filter(|method| !open.contains(method)) {
            let (messages, _) =
                response(&member.services, method, &request(method), &anonymous, Instant::now());
            let body: Vec<u8> = messages.concat();
            // A watcher is rejected in a response message.
            let is_rejection = body.windows(18).any(|words| words == b"user name is empty");
            assert!(body.is_empty() || method == Method::Watch && is_rejection, "{method:?}: {body:?}");
        }
        member.stop();
    });
}

#[test]
fn s29_the_gateway_accepts_bare_and_bearer_tokens() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        let users = Users::begin(&member).await;
        let root = &users.root;
        for (header, expected) in [
            (format!("Authorization: {root}"), 200),
            (format!("Authorization: Bearer {root}"), 200),
            (format!("Grpc-Metadata-Token: {root}"), 200),
            (format!("Authorization: Bearer x{root}"), 401),
            (format!("Authorization: Basic {root}"), 401),
            (String::new(), 400),
        ] {
            let (status, body) = send(&member, "POST", "/v3/kv/range", &header, r#"{"key":"YQ=="}"#);
            assert_eq!(status, expected, "{header:?}: {body}");
        }
        member.stop();
    });
}
