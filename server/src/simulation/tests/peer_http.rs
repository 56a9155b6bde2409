//! The HTTP endpoints on the peer port return the statuses and texts that etcd members depend on.

use peers::Request;

use crate::simulation::scenario::cluster;

#[test]
fn responds_like_etcd_to_valid_and_invalid_requests() {
    let mut cluster = cluster(1);
    for (line, body, status, text) in [
        ("GET /members", "", 200, r#""name":"m1""#),
        ("GET /downgrade/enabled", "", 200, "false"),
        ("GET /members/hashkv", "{}", 200, r#"{"header":{"revision":1},"hash":1084519789,"#),
        ("GET /members/hashkv", r#"{"revision":9}"#, 400, "mvcc: required revision is a future revision"),
        ("GET /members/hashkv", "{", 400, "error unmarshalling request"),
        ("POST /members/promote/7", "", 404, "membership: ID not found"),
        ("POST /members/promote/x", "", 404, "not found"),
        ("POST /leases", "\x08\x07", 404, "lease not found"),
        ("POST /leases", "\x08", 400, "error unmarshalling request"),
        ("POST /leases/internal", "\x0a\x02\x08\x07", 404, "lease not found"),
        ("POST /leases/internal", "\x0a", 400, "error unmarshalling request"),
        ("GET /leases", "", 405, "Method Not Allowed"),
        ("POST /members", "", 405, "Method Not Allowed"),
        ("POST /v3/kv/range", "{}", 404, "404 page not found"),
    ] {
        let (method, path) = line.split_once(' ').unwrap();
        let request = if method == "GET" { Request::get(path) } else { Request::post(path) };
        let response = cluster.call_as_peer(1, request.body(body));
        let received = String::from_utf8_lossy(&response.body);
        assert!(
            response.status == status && received.contains(text),
            "{line}: {} {received}",
            response.status
        );
    }
}
