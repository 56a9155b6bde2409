//! The static pod that kubeadm creates for a single control plane: its command line and the kubelet's probes.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;

use harness::test_support::{
    Process, Signal, TIMEOUT, TestCommand, address_in, http, memory_dir, server_binary,
};
use net::tls::testing::{Identity, TestCa, client_config};
use rustls::{ClientConnection, DEFAULT_VERSIONS, StreamOwned};

use super::listeners::status;

/// The arguments of kubeadm 1.37.3, in its order, with the test's addresses and directories.
const ARGUMENTS: [&str; 19] = [
    "--advertise-client-urls=https://127.0.0.1:1",
    "--cert-file={pki}/server.crt",
    "--client-cert-auth=true",
    "--data-dir={dir}",
    "--feature-gates=InitialCorruptCheck=true",
    "--initial-advertise-peer-urls=https://127.0.0.1:2",
    "--initial-cluster=node-1=https://127.0.0.1:2",
    "--key-file={pki}/server.key",
    "--listen-client-urls=https://127.0.0.1:0,https://127.0.0.1:0",
    "--listen-metrics-urls=http://127.0.0.1:0",
    "--listen-peer-urls=https://127.0.0.1:0",
    "--name=node-1",
    "--peer-cert-file={pki}/server.crt",
    "--peer-client-cert-auth=true",
    "--peer-key-file={pki}/server.key",
    "--peer-trusted-ca-file={pki}/ca.crt",
    "--snapshot-count=10000",
    "--trusted-ca-file={pki}/ca.crt",
    "--watch-progress-notify-interval=5s",
];

/// Whether a client with this certificate gets a response to `/version`.
fn is_served(address: SocketAddr, ca: &TestCa, identity: Option<&Identity>) -> bool {
    let mut config = client_config(&[ca], identity, DEFAULT_VERSIONS);
    config.alpn_protocols.clear();
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let name = "127.0.0.1".try_into().unwrap();
    let stream = StreamOwned::new(ClientConnection::new(Arc::new(config), name).unwrap(), socket);
    let response = http::Connection::new(stream).exchange("GET /version HTTP/1.0\r\n\r\n");
    response.is_ok_and(|response| response.body.contains("etcdserver"))
}

#[test]
fn the_kubeadm_pod_starts_and_passes_its_probes() {
    let dir = memory_dir();
    let (data, pki, ca) = (dir.path().join("etcd"), dir.path().join("pki"), TestCa::new());
    fs::create_dir(&pki).unwrap();
    fs::write(pki.join("ca.crt"), ca.pem()).unwrap();
    ca.identity("server").write(&pki, "server");
    let mut command = Command::for_test(server_binary());
    let [data, pki] = [&data, &pki].map(|path| path.to_str().unwrap());
    command.args(ARGUMENTS.map(|argument| argument.replace("{dir}", data).replace("{pki}", pki)));
    let mut member = Process::start(command);
    let metrics = address_in(&member.line("serving metrics"));
    let clients = [member.address(), member.address()];
    for probe in ["/readyz", "/livez", "/health?serializable=true", "/metrics"] {
        assert_eq!(status(metrics, probe), Some(200), "{probe}");
    }
    for address in clients {
        let caller = ca.identity("caller");
        assert_eq!([Some(&caller), None].map(|caller| is_served(address, &ca, caller)), [true, false]);
    }
    member.signal(Signal::TERM).unwrap();
    assert_eq!(member.exit_code(), 128 + 15, "{}", member.log());
}
