//! The flags that enable TLS and unix sockets.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use harness::test_support::{Process, http, member_command, memory_dir};
use rustls::{ClientConnection, StreamOwned};

/// A client that does not verify the certificate, as is usual with `--auto-tls`.
fn tls_stream(socket: TcpStream) -> StreamOwned<ClientConnection, TcpStream> {
    let mut config =
        net::tls::Settings { skip_verify: true, ..net::tls::Settings::default() }.config().unwrap();
    config.alpn_protocols.clear();
    let name = "localhost".try_into().unwrap();
    StreamOwned::new(ClientConnection::new(Arc::new(config), name).unwrap(), socket)
}

fn is_healthy(stream: impl Read + Write) -> bool {
    let response = http::Connection::new(stream).exchange("GET /health HTTP/1.0\r\n\r\n").unwrap();
    response.body.contains("{\"health\":\"true\"")
}

fn start(dir: &Path) -> Process {
    let urls = format!("https://127.0.0.1:0,http://127.0.0.1:0,unix://{}/socket", dir.display());
    let mut command = member_command(&dir.join("data"));
    command.args(["--auto-tls", "--listen-client-urls", &urls]);
    Process::start(command)
}

#[test]
fn auto_tls_keeps_its_certificate_and_serves_beside_plain_listeners() {
    let dir = memory_dir();
    let made = dir.path().join("data/fixtures/client");
    let mut first = Vec::new();
    for _ in 0..2 {
        let mut member = start(dir.path());
        let address = member.address();
        member.line("serving client traffic securely");
        assert!(is_healthy(tls_stream(TcpStream::connect(address).unwrap())));
        assert!(is_healthy(TcpStream::connect(address).unwrap()));
        assert!(is_healthy(UnixStream::connect(dir.path().join("socket")).unwrap()));
        let certificate = fs::read(made.join("cert.pem")).unwrap();
        assert!(first.is_empty() || first == certificate);
        first = certificate;
        // SIGKILL leaves the unix socket file behind, which must not prevent the next start.
        member.kill().unwrap();
    }
    assert_eq!(fs::metadata(made.join("key.pem")).unwrap().permissions().mode() & 0o777, 0o600);
}
