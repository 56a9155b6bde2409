//! A single-member cluster.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use tempfile::TempDir;

use crate::{Port, Process, server_binary};

/// Graven and etcd both log this when they accept clients.
const READY: &str = "ready to serve client requests";

/// A single-member cluster with a private data directory and reserved ports. Dereferences to its current [`Process`].
#[derive(Debug)]
pub struct Server {
    // Declared first, so that it is killed before its directory is removed.
    process: Process,
    command: Command,
    dir: TempDir,
    client_port: Port,
    _peer_port: Port,
}

impl Server {
    /// Starts the server under test on an empty data directory and waits until it is ready.
    pub fn start(flags: &[&str]) -> anyhow::Result<Self> {
        Self::start_binary(server_binary(), flags)
    }

    /// Like [`start`](Self::start), for any binary that accepts etcd's flags. `--cert-file` enables TLS for clients.
    pub fn start_binary(binary: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        Self::start_prepared(binary, flags, |_| Ok(()))
    }

    /// Like [`start_binary`](Self::start_binary), after `prepare` has created the data directory at the given path.
    pub fn start_prepared(
        binary: &Path,
        flags: &[&str],
        prepare: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        prepare(&dir.path().join("data"))?;
        let (client_port, peer_port) = (Port::reserve()?, Port::reserve()?);
        let scheme = if flags.iter().any(|flag| flag.starts_with("--cert-file")) { "https" } else { "http" };
        let client_url = format!("{scheme}://{}", client_port.address());
        let peer_url = format!("http://{}", peer_port.address());
        let mut command = Command::new(binary);
        command
            .args(["--name", "default", "--data-dir"])
            .arg(dir.path().join("data"))
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &format!("default={peer_url}")])
            .args(flags);
        let mut process = Process::spawn(&mut command)?;
        process.wait_for_line(READY)?;
        Ok(Self { process, command, dir, client_port, _peer_port: peer_port })
    }

    /// Starts it again after an exit, with the same data and ports and a new log.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        ensure!(self.exit_status().is_some(), "the server is still running");
        self.process = Process::spawn(&mut self.command)?;
        self.process.wait_for_line(READY).map(drop)
    }

    /// HOST:PORT for clients.
    pub fn endpoint(&self) -> String {
        self.client_port.address().to_string()
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}
