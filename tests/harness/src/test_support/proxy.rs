//! A gateway or a gRPC proxy.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::Path;
use std::process::Command;

use anyhow::Context;

use crate::test_support::{Port, Process, TestCommand};

/// Graven and etcd both log one of these when the proxy accepts clients.
const READY: [&str; 2] = ["started gRPC proxy", "ready to proxy client requests"];

/// A proxy on a reserved port. Dereferences to its [`Process`].
#[derive(Debug)]
pub struct Proxy {
    process: Process,
    port: Port,
}

impl Proxy {
    /// Runs `BINARY KIND start FLAGS` and waits until it is ready. `kind` is `gateway` or `grpc-proxy`.
    pub fn start(binary: &Path, kind: &str, flags: &[&str]) -> anyhow::Result<Self> {
        let port = Port::reserve()?;
        let mut command = Command::for_test(binary);
        command.args([kind, "start", &format!("--listen-addr={}", port.address())]);
        if kind == "grpc-proxy" {
            command.arg(format!("--advertise-client-url={}", port.address()));
        }
        let mut process = Process::spawn(command.args(flags))?;
        process.find_line(&READY)?.with_context(|| format!("the proxy has exited:\n{}", process.log()))?;
        Ok(Self { process, port })
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }
}

impl Deref for Proxy {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}
