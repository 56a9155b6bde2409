//! Clients that pause before or within a request. They lose their connection only while descriptors are short.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use net::front::loops::{Options, Protocols};

use crate::echo::Server;

const TIMEOUT: Duration = Duration::from_millis(10);
const HEALTH: &str = "GET /health HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";

/// The input before a pause, the input after it, and a part of the response.
const CASES: [(&str, &str, &str); 7] = [
    ("", HEALTH, "true"),
    ("GET /listener HTTP/1.1\r\nHost: h\r\n\r\n", HEALTH, "true"),
    ("GET /health HTTP/1.1\r\nHost:", " h\r\nConnection: close\r\n\r\n", "true"),
    ("POST /body HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: 4\r\n\r\nla", "te", "late"),
    // A ping follows the settings.
    ("P", "RI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x08\x06\0\0\0\0\0its data", "its data"),
    ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "\0\0\0\x04\0\0\0\0\0\0\0\x08\x06\0\0\0\0\0its data", "its data"),
    (
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0",
        "\0\x02\0\0\0\0\0\0\x08\x06\0\0\0\0\0its data",
        "its data",
    ),
];

fn start(max_connections: usize) -> Server {
    let adjust = |options: &mut Options| {
        options.head_timeout = TIMEOUT;
        options.idle_timeout = TIMEOUT;
        options.max_connections = max_connections;
    };
    Server::with(adjust, Protocols::EVERYTHING)
}

fn send(server: &Server, input: &str) -> TcpStream {
    let mut socket = TcpStream::connect(server.address).unwrap();
    socket.set_read_timeout(Some(harness::test_support::TIMEOUT)).unwrap();
    socket.write_all(input.as_bytes()).unwrap();
    socket
}

#[test]
fn a_client_may_pause_while_nothing_is_short() {
    let server = start(usize::MAX);
    let sockets = CASES.map(|(before, ..)| send(&server, before));
    // This is the pause. A longer one has the same result.
    std::thread::sleep(20 * TIMEOUT);
    for (mut socket, (before, after, expected)) in sockets.into_iter().zip(CASES) {
        socket.write_all(after.as_bytes()).unwrap();
        let (mut response, mut buffer) = (String::new(), [0; 1024]);
        while !response.contains(expected) {
            let length = socket.read(&mut buffer).unwrap();
            assert!(length > 0, "{before:?}: {response:?}");
            response += &String::from_utf8_lossy(&buffer[..length]);
        }
    }
}

#[test]
fn a_client_that_pauses_is_disconnected_while_descriptors_are_short() {
    for (before, ..) in CASES {
        let server = start(1);
        let closed = send(&server, before).read_to_end(&mut Vec::new());
        // If the server closes before it has read the input, the kernel resets the connection.
        assert!(
            closed.is_ok() || closed.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset),
            "{before:?}"
        );
    }
}
