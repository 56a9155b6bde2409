//! The HTTP endpoints on the peer port return the statuses and texts that etcd members depend on.

use anyhow::Result;
use cluster_tests::Plan;
use test_support::http;

#[tokio::test]
async fn responds_like_etcd_to_valid_and_invalid_requests() -> Result<()> {
    let cluster = Plan::of(1).start().await?;
    let stranger = "1";
    for (request, cluster_id, body, status, text) in [
        ("GET /members", "", "", 200, r#""name":"m0""#),
        ("GET /downgrade/enabled", "", "", 200, "false"),
        ("GET /members/hashkv", "", "{}", 200, r#"{"header":{"revision":1},"hash":1084519789,"#),
        ("GET /members/hashkv", "", r#"{"revision":9}"#, 400, "mvcc: required revision is a future revision"),
        ("GET /members/hashkv", "", "{", 400, "error unmarshalling request"),
        ("GET /members/hashkv", stranger, "{}", 412, "cluster ID mismatch"),
        ("POST /members/promote/7", "", "", 404, "membership: ID not found"),
        ("POST /members/promote/x", "", "", 404, "not found"),
        ("POST /leases", "", "\x08\x07", 404, "lease not found"),
        ("POST /leases", "", "\x08", 400, "error unmarshalling request"),
        ("POST /leases/internal", "", "\x0a\x02\x08\x07", 404, "lease not found"),
        ("POST /leases/internal", "", "\x0a", 400, "error unmarshalling request"),
        ("GET /leases", "", "", 405, "Method Not Allowed"),
        ("POST /members", "", "", 405, "Method Not Allowed"),
        ("POST /v3/kv/range", "", "{}", 404, "404 page not found"),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let headers = Vec::from_iter((!cluster_id.is_empty()).then_some(("X-Etcd-Cluster-ID", cluster_id)));
        let response =
            http::call(cluster[0].peer_url().trim_start_matches("http://"), method, path, &headers, body)?;
        assert!(response.status == status && response.body.contains(text), "{request}: {response:?}");
    }
    Ok(())
}
