//! The server process as systemd, a shell or a container runtime sees it: startup, signals, listeners, logs and traces.

mod cores;
mod data_dir;
mod earlier_writes;
mod harness_scripts;
mod kubeadm;
mod large_revision;
mod listeners;
pub(crate) mod loops;
mod memory;
mod moved_directory;
mod readiness;
mod settings;
mod start_log;
mod system_call_filter;
mod tls_listeners;
mod traces;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use harness::test_support::{Process, Signal, TIMEOUT, member_command, memory_dir, poll, wrapped};
use rustix::process::{Pid, kill_process};

const TERMINATED: i32 = 128 + 15;

#[test]
fn notifies_systemd_of_readiness_liveness_and_shutdown() {
    let dir = memory_dir();
    let path = dir.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let next_notification = || {
        let mut buffer = [0; 64];
        let bytes = systemd.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..bytes]).into_owned()
    };
    let mut command = member_command(&dir.path().join("data"));
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "30000");
    let mut member = Process::start(command);
    assert_eq!(next_notification(), "READY=1");
    TcpStream::connect(member.address()).unwrap();
    assert_eq!([next_notification(), next_notification(), next_notification()], ["WATCHDOG=1"; 3]);
    member.signal(Signal::TERM).unwrap();
    let last = std::iter::repeat_with(next_notification).find(|state| state != "WATCHDOG=1");
    assert_eq!(last.as_deref(), Some("STOPPING=1"));
    assert_eq!(member.exit_code(), TERMINATED);
}

/// The full socket keeps the member between its announcement and its wait for signals.
#[test]
fn a_signal_right_after_the_start_is_a_graceful_shutdown() {
    let dir = memory_dir();
    let path = dir.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    // A send also fails if the sender's own buffer is full, so each has a new socket.
    let is_accepted = || {
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        sender.send_to(b"x", &path).is_ok()
    };
    while is_accepted() {}
    let mut command = member_command(&dir.path().join("data"));
    command.env("NOTIFY_SOCKET", &path);
    let mut member = Process::start(command);
    member.line("ready to serve client requests");
    member.signal(Signal::TERM).unwrap();
    drop(systemd);
    member.line("received signal; shutting down");
    assert_eq!(member.exit_code(), TERMINATED);
}

/// Startup hangs here because the member reads a FIFO that has no writer.
#[test]
fn a_signal_stops_a_member_during_startup() {
    let dir = memory_dir();
    let data = dir.path();
    fs::create_dir(data.join("member")).unwrap();
    fs::write(data.join("member/GRAVEN"), "graven data directory\nformat 1\n").unwrap();
    assert!(Command::new("mkfifo").arg(data.join("member/wal-method")).status().unwrap().success());
    for (signal, code) in [(Signal::TERM, TERMINATED), (Signal::INT, 128 + 2)] {
        let mut member = Process::start(member_command(data));
        member.line("starting an etcd server");
        member.signal(signal).unwrap();
        assert_eq!(member.exit_code(), code, "{}", member.log());
    }
}

/// An HTTP/2 connection with the headers of a unary call whose message never arrives, followed by a PING.
const UNFINISHED_CALL: &[&[u8]] = &[
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    b"\0\0\0\x04\0\0\0\0\0",
    b"\0\0\x3d\x01\x04\0\0\0\x01\x83\x86",
    b"\x04\x16/etcdserverpb.KV/Range",
    b"\x01\x01x\x0f\x10\x10application/grpc\0\x02te\x08trailers",
    b"\0\0\x08\x06\0\0\0\0\0-answer-",
];

#[test]
fn a_second_signal_does_not_wait_for_clients() {
    let dir = memory_dir();
    let mut command = member_command(dir.path());
    // This makes the shutdown grace period 105 s.
    command.args(["--election-timeout", "50000"]);
    let mut member = Process::start(command);
    let mut client = TcpStream::connect(member.address()).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.write_all(&UNFINISHED_CALL.concat()).unwrap();
    let mut responses = Vec::new();
    while !responses.ends_with(b"-answer-") {
        let mut byte = [0];
        client.read_exact(&mut byte).unwrap();
        responses.extend(byte);
    }
    member.signal(Signal::INT).unwrap();
    member.line("received signal; shutting down");
    member.signal(Signal::TERM).unwrap();
    assert_eq!(member.exit_code(), TERMINATED, "{}", member.log());
    assert!(!member.log().contains("closed etcd server"), "{}", member.log());
}

/// In a container the member is PID 1, which the default action of a signal does not terminate.
#[test]
fn pid_1_exits_with_success_on_sigterm() {
    let dir = memory_dir();
    let unshare = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child"];
    let possible = wrapped(&unshare, &Command::new("true")).status();
    if !possible.is_ok_and(|status| status.success()) {
        return harness::test_size::skip("cannot create a PID namespace");
    }
    // A signal right after the address is logged may still count as one during startup.
    let stop_after_startup = || {
        let mut member = Process::start(wrapped(&unshare, &member_command(dir.path())));
        member.address();
        let children = format!("/proc/{0}/task/{0}/children", member.pid());
        let child = fs::read_to_string(children).unwrap();
        kill_process(Pid::from_raw(child.trim().parse().unwrap()).unwrap(), Signal::TERM).unwrap();
        member.find_line(&["received signal; shutting down"]).unwrap().map(|_| member)
    };
    let member = poll(stop_after_startup).expect("the member shuts down gracefully");
    assert_eq!(member.exit_code(), 0, "{}", member.log());
    assert!(member.log().contains("closed etcd server"));
}
