//! What the metrics and probes of a member show when it has lost its quorum.

use std::sync::Arc;

use net::front::grpc::Services as _;
use net::front::http::{HttpOutcome, HttpRequest};

use super::Result;
use crate::config::HttpOptions;
use crate::services::Router;
use crate::simulation::scenario::cluster;

#[test]
fn a_read_without_a_quorum_counts_as_slow_and_as_failed() -> Result {
    let mut cluster = cluster(2);
    let [leader, follower] = cluster.leader_first();
    let metrics = Arc::clone(&cluster.world.host(follower).metrics);
    let counts =
        || (metrics.server_slow_read_indexes_total.get(), metrics.server_read_indexes_failed_total.get());
    cluster.get(follower, "key")?;
    assert_eq!(counts(), (0, 0));

    cluster.kill(leader);
    assert!(cluster.get(follower, "key").is_err());
    assert_eq!(counts(), (1, 1));
    Ok(())
}

#[test]
fn readyz_reports_a_read_that_timed_out_without_a_grpc_code() {
    let mut cluster = cluster(2);
    let [leader, follower] = cluster.leader_first();
    cluster.kill(leader);
    let member = Arc::clone(&cluster.world.process(follower).member);
    let request = HttpRequest { method: "GET".into(), path: "/readyz".into(), ..HttpRequest::default() };
    let outcome = Router::new(member, HttpOptions::default()).http(request);
    let HttpOutcome::Pending(timeout, respond) = outcome else { panic!("no ReadIndex request: {outcome:?}") };

    // The event loop does this after the timeout.
    let response = respond(Err(timeout.late));
    let body = String::from_utf8_lossy(&response.body);
    assert_eq!(response.status, 503);
    assert!(body.contains("[-]linearizable_read failed: etcdserver: request timed out: "), "{body}");
    assert!(body.contains("leader"), "{body}");
}
