//! A probe passes only once the process serves clients, and stops gracefully on a signal.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use harness::test_support::{
    Port, Process, Signal, TIMEOUT, TestCommand, address_in, http, member_command, memory_dir, server_binary,
    wait_until,
};

use super::TERMINATED;

const SHUTS_DOWN: &str = "received signal; shutting down";

/// Returns a member that leads, and must still hash root's password, and the address of its metrics.
fn start_with_root_password(dir: &Path, bcrypt_cost: u32) -> (Process, SocketAddr) {
    fs::write(dir.join("password"), "secret").unwrap();
    let mut command = member_command(Path::new("data"));
    command.current_dir(dir).arg(format!("--bcrypt-cost={bcrypt_cost}"));
    command.args(["--root-password-file=password", "--listen-metrics-urls=http://127.0.0.1:0"]);
    let mut member = Process::start(command);
    let metrics = address_in(&member.line("serving metrics"));
    member.line("published local member");
    (member, metrics)
}

/// A hash with this cost takes days.
#[test]
fn a_member_that_leads_is_alive_and_not_ready_until_its_start_is_complete() {
    let dir = memory_dir();
    let (_member, metrics) = start_with_root_password(dir.path(), 31);
    for path in ["/readyz", "/readyz?exclude=linearizable_read", "/readyz/serializable_read", "/health"] {
        let response = http::get(metrics, path).unwrap();
        assert!(response.status == 503 && response.body.contains("still starting"), "{path}: {response:?}");
    }
    for path in ["/livez", "/health?serializable=true", "/metrics"] {
        assert_eq!(http::get(metrics, path).unwrap().status, 200, "{path}");
    }
}

#[test]
fn a_signal_right_after_readyz_is_a_graceful_shutdown() {
    let dir = memory_dir();
    let (mut member, metrics) = start_with_root_password(dir.path(), 8);
    wait_until("/readyz passes", || http::get(metrics, "/readyz").unwrap().status == 200);
    member.signal(Signal::TERM).unwrap();
    member.line(SHUTS_DOWN);
    member.line("closed etcd server");
    assert_eq!(member.exit_code(), TERMINATED);
}

/// The full output keeps the proxy at its first log line, which follows the opening of its port.
#[test]
fn a_signal_to_a_proxy_whose_port_is_open_is_a_graceful_shutdown() {
    for kind in ["gateway", "grpc-proxy"] {
        let (reader, mut writer) = UnixStream::pair().unwrap();
        reader.set_read_timeout(Some(TIMEOUT)).unwrap();
        writer.set_nonblocking(true).unwrap();
        while writer.write(b"\n").is_ok() {}
        writer.set_nonblocking(false).unwrap();

        let (port, no_member) = (Port::reserve().unwrap(), Port::reserve().unwrap());
        let mut command = Command::for_test(server_binary());
        command.args([kind, "start", &format!("--listen-addr={}", port.address())]);
        command.arg(format!("--endpoints={}", no_member.address()));
        let log = tempfile::tempfile().unwrap();
        let proxy = Process::spawn_with_output(&mut command, log, writer.into()).unwrap();
        drop(command);

        wait_until("the port is open", || TcpStream::connect(port.address()).is_ok());
        proxy.signal(Signal::TERM).unwrap();
        let lines: Vec<_> = BufReader::new(reader).lines().map(Result::unwrap).collect();
        assert!(lines.iter().any(|line| line.contains(SHUTS_DOWN)), "{kind}");
        assert_eq!(proxy.exit_code(), TERMINATED);
    }
}
