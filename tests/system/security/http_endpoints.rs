//! HTTP endpoints: debug endpoints are absent, and a browser's page has no access unless `--cors` gives it.

use std::net::SocketAddr;
use std::process::Command;

use api::etcdserverpb::{RangeRequest, RangeResponse};
use harness::test_support::{
    Process, Proxy, TestCommand, address_in, http, member_command, memory_dir, server_binary,
};

use super::client::{Client, RANGE, framed};
use crate::gateway::streams::{UPGRADE, WebSocket};

const PUT: &str = r#"{"key":"aw==","value":"MQ=="}"#;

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

/// `tests/release/pages/foreign_pages.py` does the same with a browser.
#[tokio::test]
async fn s26_a_page_has_no_access_to_any_port() {
    let dir = memory_dir();
    let (_member, addresses) = start(dir.path(), &[]);
    let endpoints = format!("--endpoints={}", addresses[0]);
    let proxy = Proxy::start(server_binary(), "grpc-proxy", &[&endpoints]).unwrap();
    let client = Client::connect(addresses[0]).await;
    let put = client.put("k", "v").await.unwrap();
    let rebound = ("Host", "rebound.example");
    let (language, encoding) = (("Accept-Language", "en"), ("Accept-Encoding", "gzip, deflate"));
    let probe = http::call(addresses[0], "GET", "/livez", &[rebound, language, encoding], "").unwrap();
    assert_eq!(probe.status, 200);
    let websocket = [("Origin", "http://rebound.example"), rebound, ("User-Agent", "Mozilla/5.0")];
    let all = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"];
    for (methods, headers, status) in [
        (&all[..], vec![("Origin", "http://elsewhere.example"), ("Content-Type", "text/plain")], 403),
        (&all, vec![("Origin", "null")], 403),
        (&all, vec![("Sec-Fetch-Site", "cross-site"), ("Sec-Fetch-Dest", "script")], 403),
        (&all, vec![("Origin", "http://rebound.example"), rebound], 421),
        (&all[..2], vec![rebound, language, encoding], 421),
        (&all[..1], [&UPGRADE[..], &[("Origin", "http://elsewhere.example")]].concat(), 403),
        (&all[..1], [&UPGRADE[..], &websocket].concat(), 421),
    ] {
        for address in addresses.into_iter().chain([proxy.address()]) {
            for path in ["/metrics", "/livez", "/version", "/debug/vars", "/members", "/raft", "/v3/kv/put"] {
                // The client of a probe may ask for a language.
                let is_probe = headers.contains(&language) && ["/livez", "/version"].contains(&path);
                for method in methods.iter().filter(|_| !is_probe) {
                    let response = http::call(address, method, path, &headers, PUT).unwrap();
                    assert_eq!(response.status, status, "{address} {method} {path} {headers:?}");
                    assert_eq!(response.header("access-control-allow-origin"), None);
                }
            }
        }
    }
    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let after: RangeResponse = client.call(RANGE, &range).await.unwrap();
    assert_eq!(after.header.unwrap().revision, put);
}

#[test]
fn s26_programs_may_use_any_host_name() {
    let dir = memory_dir();
    let (_member, [address, ..]) = start(dir.path(), &[]);
    let host = ("Host", "any.example:1");
    let node = [("host", host.1), ("accept-language", "*"), ("accept-encoding", "gzip, deflate")];
    for headers in [&[host, ("Content-Type", "text/plain")][..], &node] {
        assert_eq!(http::call(address, "POST", "/v3/kv/put", headers, PUT).unwrap().status, 200);
        assert_eq!(http::call(address, "GET", "/version", headers, "").unwrap().status, 200);
    }
    // Python's websocket-client.
    WebSocket::open(&address.to_string(), "/v3/watch", &[host, ("Origin", "http://any.example:1")]);
}

#[test]
fn s26_only_cors_gives_a_page_access() {
    let (listed, rebound) = ("https://listed.example", "http://rebound.example");
    // The status and `Access-Control-Allow-Origin` for the listed page, for another one, and after a DNS rebinding.
    let no_access = [(403, None), (403, None), (421, None)];
    for (settings, expected) in [
        ("cors: ''\nhost-whitelist: ''", no_access),
        ("host-whitelist: '*'", no_access),
        ("host-whitelist: localhost,rebound.example", [(403, None), (403, None), (200, None)]),
        ("cors: https://listed.example:443", [(200, Some(listed)), (403, None), (421, None)]),
        ("cors: '*'", [(200, Some("*")); 3]),
        ("cors: '*'\nhost-whitelist: localhost", [(200, Some("*")), (200, Some("*")), (421, None)]),
    ] {
        let dir = memory_dir();
        let urls = "listen-client-urls: http://127.0.0.1:0\nlisten-peer-urls: http://127.0.0.1:0";
        let file = format!("data-dir: data\nwal-segment-bytes: 4194304\n{urls}\n{settings}\n");
        std::fs::write(dir.path().join("graven.yml"), file).unwrap();
        let mut command = Command::for_test(server_binary());
        command.arg("--config-file=graven.yml").current_dir(dir.path());
        let mut member = Process::start(command);
        let address = member.address();
        let pages =
            [("localhost", listed), ("localhost", "https://other.example"), ("rebound.example", rebound)];
        for ((host, origin), expected) in pages.into_iter().zip(expected) {
            for method in ["OPTIONS", "POST"] {
                let headers = [("Host", host), ("Origin", origin)];
                let response = http::call(address, method, "/v3/kv/put", &headers, PUT).unwrap();
                let found = (response.status, response.header("access-control-allow-origin"));
                assert_eq!(found, expected, "{settings}: {method} for {origin}");
            }
        }
        // The whitelist also holds for programs.
        let status = http::call(address, "GET", "/version", &[("Host", "any.example")], "").unwrap().status;
        assert_eq!(status, if settings.contains("localhost") { 421 } else { 200 }, "{settings}");
    }
}

#[test]
fn s22_debug_vars_hides_the_secrets_of_the_command_line() {
    let dir = memory_dir();
    let flags = ["--witness-user=site", "--witness-password", "planted", "--discovery-password=planted"];
    let (_member, [address, ..]) = start(dir.path(), &flags);
    let page = http::get(address, "/debug/vars").unwrap().body;
    assert!(page.contains(r#""--witness-password","...""#) && !page.contains("planted"), "{page}");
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
