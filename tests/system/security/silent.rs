//! Clients that connect and then send too little or do not read. They use little memory, do not affect other clients,
//! and are disconnected when descriptors are short.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use harness::test_support::{
    Process, TestCommand, address_in, http, member_command, memory_dir, until, wrapped,
};
use socket2::{Domain, Socket, Type};

use super::client::Client;

/// The number of connections that one member must withstand. It rejects those for which it has no file descriptors.
const SILENT_CONNECTIONS: usize = 20_000;
/// Below the usual limit of file descriptors.
const CONNECTIONS_PER_PROCESS: usize = 1000;
/// This variable turns the test executable into a client process. It holds the member's addresses.
const CLIENT_PROCESS_ENV: &str = "GRAVEN_TEST_CROWD";
const CONNECTED: &str = "all are connected";
/// More than a member with 140 descriptors accepts. Each client that does not read fills a socket buffer in the kernel.
const EXCESS_CLIENTS: usize = 80;

/// Connects from one of many loopback addresses, because one address has too few ports and other tests need them too.
fn connect(number: usize, to: SocketAddr) -> TcpStream {
    let from = Ipv4Addr::new(127, 0, 14, 1 + (number % 200) as u8);
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((from, 0)).into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.into()
}

/// The bytes that a client sends before it goes silent.
#[derive(Clone, Copy, Debug)]
struct Prefix {
    use_tls: bool,
    bytes: &'static [u8],
}

const PREFIXES: [Prefix; 7] = [
    Prefix { use_tls: false, bytes: b"" },
    Prefix { use_tls: true, bytes: b"" },
    // The start of a record with a ClientHello.
    Prefix { use_tls: true, bytes: b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" },
    Prefix { use_tls: false, bytes: b"PRI * HTTP/2.0\r\n" },
    // The preface without SETTINGS.
    Prefix { use_tls: false, bytes: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" },
    Prefix { use_tls: false, bytes: b"GET /health HTTP/1.1\r\nHost: x\r\nX-" },
    // A body that never arrives.
    Prefix { use_tls: false, bytes: b"POST /health HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n" },
];

/// Starts a client process and waits until it has connected. It keeps its connections until its stdin is closed.
fn client_process(plain: SocketAddr, secure: SocketAddr) -> Child {
    let mut command = Command::for_test(std::env::current_exe().unwrap());
    command
        .args(["s14_silent_connections", "--ignored", "--nocapture"])
        .env(CLIENT_PROCESS_ENV, format!("{plain} {secure}"));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with(CONNECTED)));
    child
}

fn run_client_process(addresses: &str) {
    let (plain, secure) = addresses.split_once(' ').unwrap();
    let begin = |number: usize| {
        let Prefix { use_tls, bytes } = PREFIXES[number % PREFIXES.len()];
        let mut client = connect(number, if use_tls { secure } else { plain }.parse().unwrap());
        // The member may have closed the connection already.
        let _ = client.write_all(bytes);
        client
    };
    let _silent: Vec<_> = (0..CONNECTIONS_PER_PROCESS).map(begin).collect();
    println!("{CONNECTED}");
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

mod timed {
    use super::*;

    /// GHSA-6vch-q96h-7gc3, CVE-2026-73500: a TLS handshake also has a deadline.
    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn s14_silent_connections_use_little_memory_and_handshakes_time_out() {
        if let Ok(addresses) = std::env::var(CLIENT_PROCESS_ENV) {
            return run_client_process(&addresses);
        }
        let dir = memory_dir();
        let mut command = member_command(&dir.path().join("data"));
        command.args([
            "--auto-tls",
            "--listen-client-urls",
            "http://127.0.0.1:0,https://127.0.0.1:0",
            "--loops=2",
        ]);
        let mut member = Process::start(command);
        let plain = address_in(&member.line("serving client traffic insecurely"));
        let secure = address_in(&member.line("serving client traffic securely"));
        // Each loop opens its descriptors with its first connection.
        let (good, other) = (Client::connect(plain).await, Client::connect(plain).await);
        good.put("k", "before").await.unwrap();
        other.put("k", "before").await.unwrap();
        let (files, held) = (member.open_files(), member.resident_bytes());

        let (mut client_processes, mut max, mut more) = (Vec::new(), 0, 0);
        for _ in 0..SILENT_CONNECTIONS / CONNECTIONS_PER_PROCESS {
            client_processes.push(client_process(plain, secure));
            good.put("k", "meanwhile").await.unwrap();
            max = member.open_files().saturating_sub(files).max(max);
            more = member.resident_bytes().saturating_sub(held).max(more);
        }
        println!("{max} of {SILENT_CONNECTIONS} connections at once, in {} MiB", more >> 20);
        assert!(more < 200 << 20, "{} MiB more than before", more >> 20);

        // The member closes those with an incomplete TLS handshake, and keeps serving meanwhile.
        let bytes = |number: usize| PREFIXES[number % CONNECTIONS_PER_PROCESS % PREFIXES.len()].bytes;
        let others = (0..SILENT_CONNECTIONS).filter(|number| !bytes(*number).starts_with(b"\x16")).count();
        while member.open_files() > files + others + 5 {
            good.put("k", "meanwhile").await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        for mut process in client_processes {
            assert!(process.wait().unwrap().success());
        }
        good.put("k", "after").await.unwrap();
    }

    /// Neither an occasional byte nor requests with unread responses keep a descriptor from a new client.
    #[tokio::test]
    #[ignore = "timed: run by .ci/run timed"]
    async fn s14_slow_headers_and_unread_responses_give_way_to_new_connections() {
        let unread = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(200);
        tokio::join!(
            new_client_is_served_after(b"GET /health HTTP/1.1\r\nHost: x\r\nX-Long: "),
            new_client_is_served_after(&unread)
        );
    }

    /// Uses up a member's descriptors with clients that send `first`, and then single bytes.
    async fn new_client_is_served_after(first: &[u8]) {
        let dir = memory_dir();
        let limited =
            wrapped(&["sh", "-c", "ulimit -n 140 && exec \"$@\"", "sh"], &member_command(dir.path()));
        let mut member = Process::start(limited);
        let address = member.address();
        let good = Client::connect(address).await;
        good.put("k", "before").await.unwrap();
        let held = member.resident_bytes();

        let is_served =
            || http::raw(address, "GET /version HTTP/1.0\r\n\r\n").is_ok_and(|text| text.contains("200 OK"));
        // The shortage ends by itself, so observe it before the clients keep the member busy.
        let mut clients = Vec::new();
        let used_up = until("the descriptors are used up", async || {
            clients.extend((0..EXCESS_CLIENTS).map(|number| connect(number, address)));
            Ok(!is_served())
        });
        used_up.await.unwrap();
        // A write fails once the member has closed the connection.
        clients.retain_mut(|client| client.write_all(first).is_ok());
        let served = until("a new connection is served", async || {
            clients.retain_mut(|client| client.write_all(b"x").is_ok());
            good.put("k", "meanwhile").await.unwrap();
            assert!(member.resident_bytes().saturating_sub(held) < 200 << 20);
            Ok(is_served())
        });
        served.await.unwrap();
        assert!(member.log().contains("closed a new client connection"), "{}", member.log());
    }
}
