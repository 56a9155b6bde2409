//! Invalid input gives exit code 2 and one line with the problem and a remedy.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use harness::test_support::{Port, memory_dir};

use crate::fake::{Fake, Faults};
use crate::{command, rejected, text};

fn at(endpoint: &str) -> String {
    rejected(&["put", "--endpoints", endpoint])
}

/// Starts a server that reads once from each connection, sends `reply` and closes it.
fn serve_reply(reply: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        while let Ok((mut socket, _)) = listener.accept() {
            let mut request = [0; 1024];
            let _ = socket.read(&mut request);
            let _ = socket.write_all(reply);
        }
    });
    address
}

#[test]
fn rejects_an_endpoint_that_is_not_etcd() {
    // Nothing listens on a reserved port.
    let port = Port::reserve().unwrap();
    let closed_port = port.address();
    let message = at(&format!("http://{closed_port}"));
    assert!(
        message.contains(&format!("cannot reach http://{closed_port}"))
            && message.contains("is a server running there"),
        "{message}"
    );

    let web = serve_reply(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n");
    let message = at(&web.to_string());
    assert!(
        message.contains("responds with HTTP/1") && message.contains("give the client port of an etcd"),
        "{message}"
    );

    let noise = serve_reply(b"220 mail.example.com ESMTP, what can I do for you today?\r\n");
    let message = at(&noise.to_string());
    assert!(message.contains("give the client port of an etcd"), "{message}");

    let silent = serve_reply(b"");
    let message = at(&silent.to_string());
    assert!(message.contains("closed the connection") && message.contains("https://"), "{message}");

    let message = at(&format!("https://{web}"));
    assert!(message.contains("does not use TLS") && message.contains("use http://"), "{message}");
}

#[test]
fn explains_a_tls_mismatch() {
    let plain = Fake::start(Faults::default());
    let message = at(&format!("https://{}", plain.address));
    assert!(message.contains("the TLS handshake failed") && message.contains("use http://"), "{message}");
    let secure = Fake::start(Faults { tls: true, ..Faults::default() });
    let message = at(&format!("http://{}", secure.address));
    assert!(message.contains("https://"), "{message}");
    let message = at(&format!("https://{}", secure.address));
    assert!(message.contains("--cacert") && message.contains("--insecure-skip-tls-verify"), "{message}");
}

/// The certificate is valid for 127.0.0.1, but the client connects to `localhost`.
#[test]
fn s11_verifies_the_server_name() {
    let fake = Fake::start(Faults { tls: true, ..Faults::default() });
    let endpoint = format!("https://localhost:{}", fake.address.port());
    let put = |trust: &[&str]| {
        let put = ["put", "--total", "10", "--warm-up", "0", "--endpoints", &endpoint];
        command(&[&put[..], trust].concat()).output().unwrap()
    };
    let verified = put(&["--cacert", fake.cacert.as_ref().unwrap().to_str().unwrap()]);
    let message = text(&verified.stderr);
    assert!(!verified.status.success() && message.contains("but wanted to match localhost"), "{message}");
    let unverified = put(&["--insecure-skip-tls-verify"]);
    assert!(unverified.status.success(), "{}", text(&unverified.stderr));
}

#[test]
fn explains_authentication_errors() {
    let fake = Fake::start(Faults { requires_token: true, ..Faults::default() });
    let endpoint = fake.address.to_string();
    let message = at(&endpoint);
    assert!(
        message.contains("user name is empty") && message.contains("give --user NAME:PASSWORD"),
        "{message}"
    );
    let message = rejected(&["put", "--endpoints", &endpoint, "--user", "root:wrong"]);
    assert!(
        message.contains("--user root") && message.contains("check the name and the password"),
        "{message}"
    );
    assert!(!message.contains("wrong"), "the password must not be printed: {message}");
    let open = Fake::start(Faults::default());
    let message = rejected(&["put", "--endpoints", &open.address.to_string(), "--user", "root:x"]);
    assert!(
        message.contains("authentication is not enabled") && message.contains("leave --user out"),
        "{message}"
    );
    assert_eq!(fake.request_count() + open.request_count(), 0);
}

#[test]
fn rejects_endpoints_of_two_clusters() {
    let (one, other) = (Fake::start(Faults::default()), Fake::start(Faults::default()));
    let message = at(&format!("{},{}", one.address, other.address));
    assert!(message.contains("another cluster") && message.contains("give members of one"), "{message}");
    // Two clusters started with the same flags have the same id, but list different members.
    let other = one.add_member(Faults { other_members: true, ..Faults::default() });
    let message = at(&format!("{},{}", one.address, other.address));
    assert!(message.contains("member list differs") && message.contains("give members of one"), "{message}");
    assert_eq!(one.request_count() + other.request_count(), 0);
}

/// A server without `Authenticate` may still be an etcd-compatible server.
#[test]
fn explains_a_server_without_authentication() {
    let fake = Fake::start(Faults { no_auth: true, ..Faults::default() });
    let message = rejected(&["put", "--endpoints", &fake.address.to_string(), "--user", "root:x"]);
    assert!(message.contains("Unimplemented") && message.contains("leave --user out"), "{message}");
}

#[test]
fn rejects_a_pid_that_does_not_listen() {
    let fake = Fake::start(Faults::default());
    let mut other = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
    let pid = other.id().to_string();
    let message = rejected(&["put", "--endpoints", &fake.address.to_string(), "--pid", &pid]);
    drop(other.stdin.take());
    other.wait().unwrap();
    assert!(
        message.contains(&format!("--pid {pid}")) && message.contains("does not listen on port"),
        "{message}"
    );
}

#[test]
fn rejects_conflicting_options() {
    let dir = memory_dir();
    let missing = dir.path().join("no/such/file");
    let missing = missing.to_str().unwrap();
    let empty = dir.path().join("empty.pem");
    std::fs::write(&empty, "").unwrap();
    let port = Port::reserve().unwrap();
    let [closed, http, https] =
        ["", "http://", "https://"].map(|scheme| format!("{scheme}{}", port.address()));
    let cases: &[(&[&str], &str)] = &[
        (&["put", "--connections", "9", "--clients", "3"], "give at least as many clients"),
        (
            &["put", "--threads", "3", "--connections", "2", "--clients", "4"],
            "each thread needs its own connection",
        ),
        (&["put", "--key-size", "3", "--key-space", "100000"], "too small for 100000 different keys"),
        (&["put", "--keys", "kubernetes", "--key-size", "9"], "determines the key size"),
        (&["txn-put", "--operations", "5", "--key-space", "4"], "raise --key-space"),
        (&["range", "b", "a"], "ends before it begins"),
        (&["range", ""], "needs --prefix"),
        (&["range", "b", "--fill"], "leave one out"),
        (&["put", "--endpoints", &http, "--cacert", "x"], "leave one of them out"),
        (&["put", "--endpoints", &https, "--cacert", missing], "cannot use --cacert"),
        (&["put", "--endpoints", &closed, "--cacert", empty.to_str().unwrap()], "no certificate"),
        (
            &["put", "--endpoints", &closed, "--insecure-skip-tls-verify", "--cert", missing],
            "must be used together",
        ),
        (&["put", "--endpoints", "127.0.0.1"], "is not an endpoint; write HOST:PORT"),
        // The empty label makes the lookup fail without a DNS query.
        (&["put", "--endpoints", "no.such..host.invalid:1"], "cannot reach"),
        (&["put", "--user", "root"], "must be NAME:PASSWORD"),
        (&["put", "--pid", "2147483646"], "there is no such process"),
        (&["stm", "--keys-per-txn", "3", "--txn-keyspace", "2"], "raise --txn-keyspace"),
        (&["stm", "--key-space", "9"], "give --txn-keyspace"),
        (&["stm", "--verify", "--isolation", "read-committed"], "loses updates by design"),
        (&["snapshot", "--rate", "9"], "give --puts"),
        (&["snapshot", "--puts", "9", "--total", "9"], "give --duration"),
        (&["snapshot", "--puts", "9", "--duration", "2s"], "give a longer --duration"),
        (&["snapshot", "--threads", "2", "--connections", "2"], "leave it out"),
        (&["put", "--rate", "-5"], "'-5' for '--rate"),
        (&["put", "--duration", "-5s"], "'-5s' for '--duration"),
        (&["put", "--part", "0/4"], "such as 2/4"),
        (&["put", "--part", "5/4"], "such as 2/4"),
        (&["put", "--part", "1/4", "--total", "3"], "a --total of at least 4"),
        (&["watch", "--part", "1/2"], "need one of the loads"),
        (&["put", "--start-at", "12:00"], "with its zone"),
        (&["put", "--start-at", "2001-01-01T00:00:00+02:00"], "--start-at passed"),
        (&["put", "--start-at", "1900000000000"], "more than an hour away"),
        (&["put", "--find-rate"], "--p99"),
        (&["put", "--p99", "1ms"], "--find-rate"),
        (&["put", "--find-rate", "--p99", "1ms", "--part", "1/2"], "cannot be used with"),
        (&["put", "--json", missing], "give a file that can be written"),
    ];
    for (arguments, fragment) in cases {
        let message = rejected(arguments);
        assert!(message.contains(fragment), "{arguments:?}: {message}");
    }
    assert!(!Path::new(missing).exists());
    // Errors that clap detects.
    for arguments in [
        &[][..],
        &["putt"],
        &["put", "--total", "5", "--duration", "5s"],
        &["put", "--fixed"],
        &["put", "--rate", "0"],
        &["put", "--duration", "5"],
        &["range", "--prefix"],
        &["range", "a", "b", "--prefix"],
        &["range", "--count-only", "--keys-only"],
        &["mixed", "--reads", "101"],
        &["txn-put", "--operations", "129"],
        &["put", "--value-size", "9-3"],
        &["lease", "--ttl", "1"],
        &["stm", "--isolation", "none"],
        &["stm", "--keys-per-txn", "41"],
        &["snapshot", "--streams", "0"],
    ] {
        let message = rejected(arguments);
        let known = arguments.first().filter(|name| **name != "putt");
        let command = known.map_or("graven-bench".to_owned(), |name| format!("graven-bench {name}"));
        assert!(message.ends_with(&format!("see {command} --help\n")), "{arguments:?}: {message}");
    }
}

#[test]
fn has_no_commands_for_developers() {
    for name in ["storage", "storage-child", "perf", "datascale", "compare", "compare-heir"] {
        assert!(rejected(&[name]).contains(&format!("unrecognized subcommand '{name}'")), "{name}");
    }
}
