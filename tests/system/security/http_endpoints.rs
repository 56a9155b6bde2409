//! HTTP endpoints: debug endpoints are absent, and cross-origin requests have no effect.

use std::net::SocketAddr;

use api::etcdserverpb::{RangeRequest, RangeResponse};
use harness::test_support::{Process, address_in, http, member_command, memory_dir};

use super::client::{Client, RANGE, framed};

fn start(dir: &std::path::Path, flags: &[&str]) -> (Process, [SocketAddr; 3]) {
    let mut command = member_command(dir);
    command.args(["--listen-metrics-urls", "http://127.0.0.1:0"]).args(flags);
    let mut member = Process::start(command);
    let [peers, metrics, clients] = ["serving peer traffic", "serving metrics", "serving client traffic"]
        .map(|line| address_in(&member.line(line)));
    (member, [clients, metrics, peers])
}

#[test]
fn s25_debug_endpoints_are_not_served_by_default() {
    let dir = memory_dir();
    let (_member, addresses) = start(dir.path(), &[]);
    for address in addresses {
        for path in ["/debug/pprof", "/debug/pprof/", "/debug/pprof/heap", "/debug/requests", "/failpoints"] {
            assert_eq!(http::get(address, path).unwrap().status, 404, "{address} {path}");
        }
    }
}

/// A foreign web page in a browser on the same machine can send requests to the member.
#[tokio::test]
async fn s26_cross_origin_requests_cannot_read_or_write() {
    let dir = memory_dir();
    let flags = ["--cors", "http://console.example:80", "--host-whitelist", "x"];
    let (_member, addresses) = start(dir.path(), &flags);
    let client = Client::connect(addresses[0]).await;
    let put = client.put("k", "v").await.unwrap();
    let from = [("Host", "x"), ("Origin", "http://elsewhere.example"), ("Content-Type", "text/plain")];
    for address in addresses {
        for path in ["/metrics", "/health", "/livez", "/readyz", "/version", "/members", "/v3/kv/put", "/"] {
            for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"] {
                let response =
                    http::call(address, method, path, &from, "").unwrap().head.to_ascii_lowercase();
                assert!(!response.contains("access-control-allow"), "{method} {path}: {response}");
            }
        }
    }
    let allowed = [("Host", "x"), ("Origin", "http://console.example:80")];
    let response = http::call(addresses[0], "GET", "/health", &allowed, "").unwrap();
    assert_eq!(response.header("access-control-allow-origin"), Some("http://console.example:80"));
    // DNS rebinding: a foreign host name that resolves to this address.
    let rebound = http::call(addresses[0], "POST", "/v3/kv/put", &[("Host", "rebound.example")], "").unwrap();
    assert_eq!(rebound.status, 421, "{rebound:?}");

    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let after: RangeResponse = client.call(RANGE, &range).await.unwrap();
    assert_eq!(after.header.unwrap().revision, put);
}

/// Only the exact path is served, so that a proxy that filters by path cannot be bypassed.
#[tokio::test]
async fn s06_paths_that_resemble_a_method_reach_none() {
    let dir = memory_dir();
    let (_member, [address, ..]) = start(dir.path(), &[]);
    let client = Client::connect(address).await;
    let range = framed(&RangeRequest { key: "k".into(), ..RangeRequest::default() });
    client.send(RANGE, &[], range.clone()).await.unwrap();
    for path in [
        "/etcdserverpb.KV/range",
        "/etcdserverpb.kv/Range",
        "/ETCDSERVERPB.KV/RANGE",
        "/etcdserverpb.KV/Range/",
        "//etcdserverpb.KV/Range",
        "/./etcdserverpb.KV/Range",
        "/etcdserverpb.KV//Range",
        "/etcdserverpb.KV%2fRange",
        "/etcdserverpb.KV/%52ange",
        "/etcdserverpb.KV/Range?x=y",
        "/x/../etcdserverpb.KV/Range",
    ] {
        let rejected = client.send(path, &[], range.clone()).await.unwrap_err();
        assert!(rejected.0.starts_with("12 "), "{path}: {rejected}");
    }
}
