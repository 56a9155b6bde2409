//! Which listener serves what: gRPC and HTTP on one port, on separate ports, and metrics alone.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use harness::test_support::{Process, TIMEOUT, address_in, http, member_command, memory_dir};

/// `None` if the listener does not speak HTTP/1.
pub(super) fn status(address: SocketAddr, path: &str) -> Option<u16> {
    http::get(address, path).ok().map(|response| response.status)
}

/// Sends the HTTP/2 preface, SETTINGS and GOAWAY, and checks that the reply is a SETTINGS frame.
fn speaks_grpc(address: SocketAddr) -> bool {
    let hello: &[&[u8]] = &[
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\0\0\0\x04\0\0\0\0\0",
        b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0",
    ];
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&hello.concat()).unwrap();
    let mut head = [0; 9];
    stream.read_exact(&mut head).is_ok_and(|()| head[3] == 4)
}

#[test]
fn metrics_and_health_have_their_own_listeners() {
    let dir = memory_dir();
    let mut command = member_command(dir.path());
    command.args(["--listen-metrics-urls", "http://127.0.0.1:0,http://127.0.0.1:0"]);
    let mut member = Process::start(command);
    let metrics = [0; 2].map(|_| address_in(&member.line("serving metrics")));
    let clients = member.address();
    for address in metrics {
        for path in
            ["/metrics", "/health", "/livez", "/readyz", "/readyz/linearizable_read", "/readyz?verbose"]
        {
            assert_eq!(status(address, path), Some(200), "{path}");
        }
        for path in ["/version", "/", "/metricsx", "/members", "/v3/kv/range"] {
            assert_eq!(status(address, path), Some(404), "{path}");
        }
        assert!(http::get(address, "/metrics").unwrap().body.contains("\netcd_server_has_leader 1\n"));
        assert!(!speaks_grpc(address));
    }
    assert_eq!((status(clients, "/metrics"), speaks_grpc(clients)), (Some(200), true));
}

#[test]
fn http_and_grpc_can_use_separate_listeners() {
    let dir = memory_dir();
    let mut command = member_command(dir.path());
    command.args(["--listen-client-http-urls", "http://127.0.0.1:0"]);
    let mut member = Process::start(command);
    let grpc = member.line("serving client traffic");
    let http = member.line("serving client traffic");
    assert!(grpc.contains(r#""traffic":"grpc""#) && http.contains(r#""traffic":"http""#), "{grpc}\n{http}");
    let (grpc, http) = (address_in(&grpc), address_in(&http));
    assert_eq!((status(grpc, "/health"), speaks_grpc(grpc)), (None, true));
    assert!(!speaks_grpc(http));
    for path in ["/health", "/version", "/metrics", "/readyz"] {
        assert_eq!(status(http, path), Some(200), "{path}");
    }
}
