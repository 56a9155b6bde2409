//! The matrix of `permissions.rs` for Graven's own methods, over gRPC and over HTTP.

use std::time::{Duration, Instant};

use http::HeaderValue;
use net::front::grpc::{Code, Metadata, Method};

use super::member::{Running, run};
use super::permissions::{Identity, Requirement, identities, rejection, rejection_in, response};
use super::untrusted_input::send;
use super::users::Users;

/// Each method with what it needs, and a valid request in JSON. In protobuf the request is empty, or has `k` in its
/// first field if the JSON has.
const REQUIREMENTS: &[(&str, Requirement, &str)] = &[
    ("/gravenpb.Kubernetes/Decode", Requirement::Identity, "{}"),
    ("/gravenpb.Keys/Search", Requirement::Identity, r#"{"text":"aw=="}"#),
    ("/gravenpb.Keys/History", Requirement::Reading, r#"{"key":"aw=="}"#),
    ("/gravenpb.Keys/Deletions", Requirement::Identity, "{}"),
    ("/gravenpb.Keys/Changes", Requirement::Identity, "{}"),
    ("/gravenpb.Doctor/Diagnose", Requirement::Identity, "{}"),
    ("/gravenpb.Doctor/Examine", Requirement::Identity, "{}"),
    ("/gravenpb.Doctor/Explain", Requirement::Identity, "{}"),
    ("/gravenpb.Recorder/Read", Requirement::Identity, "{}"),
    ("/gravenpb.Replica/Status", Requirement::Identity, "{}"),
    ("/gravenpb.About/Version", Requirement::Identity, "{}"),
    ("/gravenpb.Usage/Space", Requirement::Identity, "{}"),
    ("/gravenpb.Limits/Set", Requirement::Root, r#"{"target":{"name":"bA=="},"bounds":[{"max":1}]}"#),
    (
        "/gravenpb.Limits/SetExpiring",
        Requirement::Root,
        r#"{"limit":{"target":{"name":"bA=="},"bounds":[{"max":1}]},"seconds":60}"#,
    ),
    ("/gravenpb.Limits/Expiries", Requirement::Root, "{}"),
    ("/gravenpb.Limits/DryRun", Requirement::Root, r#"{"target":{"name":"bA=="},"bounds":[{"max":1}]}"#),
    ("/gravenpb.Limits/Remove", Requirement::Root, r#"{"target":{"name":"bA=="}}"#),
    ("/gravenpb.Limits/List", Requirement::Root, "{}"),
    ("/gravenpb.Witness/Add", Requirement::Root, r#"{"url":"http://127.0.0.1:1/key"}"#),
    ("/gravenpb.Witness/Status", Requirement::Identity, "{}"),
    ("/gravenpb.Witness/Failover", Requirement::Identity, "{}"),
    ("/gravenpb.Witness/Remove", Requirement::Root, "{}"),
    ("/gravenpb.Usage/Traffic", Requirement::Identity, "{}"),
    ("/gravenpb.Usage/Clients", Requirement::Root, "{}"),
    ("/gravenpb.Usage/SlowRequests", Requirement::Identity, "{}"),
    ("/gravenpb.Usage/RevisionTimes", Requirement::Identity, "{}"),
];

#[test]
fn s04_every_admin_method_with_every_identity() {
    run(|dir| async move {
        let member = Running::start(dir.path());
        for call in server_base::admin_api::calls() {
            assert!(REQUIREMENTS.iter().any(|row| row.0 == call.path), "what does {} need?", call.path);
            let metadata = Metadata::default().with_extension(call.path);
            let (_, ended) =
                response(&member.services, Method::EXTENSION, b"\xff", &metadata, Instant::now());
            assert_eq!(ended.map(|status| status.code), Some(Code::Internal), "{}", call.path);
        }
        let mut users = Users::begin(&member).await;
        let root = users.root.clone();
        for (identity, token) in identities(&mut users, root).await {
            let header = token.as_ref().map(|token| format!("Authorization: {token}")).unwrap_or_default();
            let token = token.map(|token| HeaderValue::from_str(&token).unwrap());
            let metadata = token.map_or_else(Metadata::default, Metadata::with_token);
            let later = Duration::from_secs(if identity == Identity::OldToken { 301 } else { 0 });
            for &(path, requirement, json) in REQUIREMENTS {
                let request: &[u8] = if json.contains("aw==") { b"\x0a\x01k" } else { b"" };
                let (metadata, now) = (metadata.clone().with_extension(path), Instant::now() + later);
                let (_, ended) = response(&member.services, Method::EXTENSION, request, &metadata, now);
                let (rejected, expected) =
                    (ended.and_then(|ended| rejection_in(&ended.message)), rejection(requirement, identity));
                assert_eq!(rejected, expected, "{identity:?} calls {path}");
                // The token is old only at a later time.
                if identity != Identity::OldToken {
                    let path = path.replace("/gravenpb.", "/v3/graven/").to_lowercase();
                    let (status, body) = send(&member, "POST", &path, &header, json);
                    assert_eq!(rejection_in(&body), expected, "{identity:?} calls {path}: {body}");
                    // A single member gets no witness.
                    let is_served = status == 200 || body.contains("a witness needs two voting members");
                    assert_eq!(is_served, expected.is_none(), "{identity:?} calls {path}: {body}");
                }
            }
        }
        member.stop();
    });
}
