//! Pages over HTTP: what is not there for everybody, and that looking at one changes nothing.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use api::etcdserverpb::{RangeRequest, RangeResponse};

use crate::client::{Client, RANGE, framed};
use crate::member::{LOST, Member, address_in, graven};

pub(crate) fn ask(address: SocketAddr, method: &str, path: &str, headers: &str) -> String {
    ask_as(address, "x", method, path, headers)
}

fn ask_as(address: SocketAddr, host: &str, method: &str, path: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(LOST)).unwrap();
    let request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn start(dir: &std::path::Path, flags: &[&str]) -> (Member, [SocketAddr; 3]) {
    let mut command = graven(dir);
    command.args(["--listen-metrics-urls", "http://127.0.0.1:0"]).args(flags);
    let mut member = Member::start(command);
    let [peers, metrics, clients] = ["serving peer traffic", "serving metrics", "serving client traffic"]
        .map(|line| address_in(&member.line(line)));
    (member, [clients, metrics, peers])
}

#[test]
fn s25_what_helps_to_debug_is_not_served_unasked() {
    let dir = tempfile::tempdir().unwrap();
    let (_member, addresses) = start(dir.path(), &[]);
    for address in addresses {
        for path in ["/debug/pprof", "/debug/pprof/", "/debug/pprof/heap", "/debug/requests", "/failpoints"] {
            assert!(ask(address, "GET", path, "").starts_with("HTTP/1.1 404 "), "{address} {path}");
        }
    }
}

/// A page of somebody else, open in a browser on the same machine, may send requests here.
#[tokio::test]
async fn s26_no_page_changes_anything_or_lets_others_read_it() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--cors", "http://console.example:80", "--host-whitelist", "x"];
    let (_member, addresses) = start(dir.path(), &flags);
    let client = Client::connect(addresses[0]).await;
    let put = client.put("k", "v").await.unwrap();
    let from = "Origin: http://elsewhere.example\r\nContent-Type: text/plain\r\nContent-Length: 0\r\n";
    for address in addresses {
        for path in ["/metrics", "/health", "/livez", "/readyz", "/version", "/members", "/v3/kv/put", "/"] {
            for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"] {
                let answer = ask(address, method, path, from).to_ascii_lowercase();
                assert!(!answer.contains("access-control-allow"), "{method} {path}: {answer}");
            }
        }
    }
    let known =
        ask(addresses[0], "GET", "/health", "Origin: http://console.example:80\r\n").to_ascii_lowercase();
    assert!(known.contains("access-control-allow-origin: http://console.example:80"), "{known}");
    // A name that somebody else's DNS server lets point here.
    let rebound = ask_as(addresses[0], "rebound.example", "POST", "/v3/kv/put", "Content-Length: 0\r\n");
    assert!(rebound.starts_with("HTTP/1.1 421 "), "{rebound}");

    let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let after: RangeResponse = client.call(RANGE, &range).await.unwrap();
    assert_eq!(after.header.unwrap().revision, put);
}

/// Only the exact path is served, so that whoever compares paths before the member sees what it will do.
#[tokio::test]
async fn s06_paths_that_resemble_a_method_reach_none() {
    let dir = tempfile::tempdir().unwrap();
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
        let refused = client.send(path, &[], range.clone()).await.unwrap_err();
        assert!(refused.0.starts_with("12 "), "{path}: {refused}");
    }
}
