//! A single-member cluster.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use tempfile::TempDir;

use crate::test_support::conditions::SEGMENT_BYTES;
use crate::test_support::{Port, Process, Storage, TestCommand, Timers, server_binary};

/// Graven and etcd both log this when they accept clients.
const READY: &str = "ready to serve client requests";

/// Logged with the address of each client listener.
const SERVING: &str = "serving client traffic";

const LOG_LINES_SHOWN: usize = 30;

/// Makes the request timeout 35 s. A single member of Graven elects itself at once.
const LONG_ELECTION: Duration = Duration::from_secs(15);

/// A single-member cluster with a private data directory and reserved ports. Dereferences to its current [`Process`].
/// A test that panics prints the end of the log.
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
    /// Starts the server under test on an empty data directory and waits until it is ready. It has long timers and its
    /// data in memory.
    pub fn start(flags: &[&str]) -> anyhow::Result<Self> {
        Self::start_binary(server_binary(), flags)
    }

    /// Like [`start`](Self::start), for any binary that accepts etcd's flags. `--cert-file` enables TLS for clients.
    pub fn start_binary(binary: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        Self::builder(binary).start(flags)
    }

    /// Like [`start_binary`](Self::start_binary), after `prepare` has created the data directory at the given path.
    pub fn start_prepared(
        binary: &Path,
        flags: &[&str],
        prepare: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        Self::builder(binary).start_prepared(flags, prepare)
    }

    /// For a server with real timers or on a real disk.
    pub fn builder(binary: &Path) -> ServerBuilder {
        ServerBuilder {
            binary: binary.to_owned(),
            timers: Timers::default(),
            storage: Storage::default(),
            has_tiny_base: false,
        }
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

impl Drop for Server {
    #[allow(clippy::print_stderr, reason = "the test harness shows it with the failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!(
                "--- the end of the server's log\n{}",
                lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
            );
        }
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

/// Starts a [`Server`] under other conditions than the default ones.
#[derive(Clone, Debug)]
#[must_use]
pub struct ServerBuilder {
    binary: PathBuf,
    timers: Timers,
    storage: Storage,
    has_tiny_base: bool,
}

/// With this variable, a few dozen keys fill several partitions of a debug build's sorted base. So a short history meets
/// deltas, folds and windows.
pub const TINY_BASE: (&str, &str) = ("GRAVEN_TEST_TINY_BASE", "1");

impl ServerBuilder {
    /// Keeps the product's timers, for a test of timeouts or of short leases.
    pub fn real_timers(self) -> Self {
        Self { timers: Timers::Real, ..self }
    }

    /// Puts the data on a real disk, for a test of durability.
    pub fn on_disk(self) -> Self {
        Self { storage: Storage::Disk, ..self }
    }

    /// See [`TINY_BASE`].
    pub fn tiny_base(self) -> Self {
        Self { has_tiny_base: true, ..self }
    }

    /// See [`Server::start_binary`].
    pub fn start(self, flags: &[&str]) -> anyhow::Result<Server> {
        self.start_prepared(flags, |_| Ok(()))
    }

    /// See [`Server::start_prepared`].
    pub fn start_prepared(
        self,
        flags: &[&str],
        prepare: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<Server> {
        let dir = tempfile::tempdir_in(self.storage.parent_dir())?;
        prepare(&dir.path().join("data"))?;
        let client_port = Port::reserve()?;
        let peer_port = Port::reserve()?;
        let scheme = if flags.iter().any(|flag| flag.starts_with("--cert-file")) { "https" } else { "http" };
        let client_url = format!("{scheme}://{}", client_port.address());
        let peer_url = format!("http://{}", peer_port.address());
        let mut command = base_command(&self.binary, &dir.path().join("data"), &client_url, &peer_url);
        command
            .args(["--name", "default", "--advertise-client-urls", &client_url])
            .args(["--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &format!("default={peer_url}")])
            .args(flags)
            .envs(self.has_tiny_base.then_some(TINY_BASE));
        self.timers.apply(&mut command, LONG_ELECTION);
        self.storage.apply(&mut command);
        let mut process = Process::spawn(&mut command)?;
        process.wait_for_line(READY)?;
        Ok(Server { process, command, dir, client_port, _peer_port: peer_port })
    }
}

/// The command of a member, for a test that controls its start. Flags that the test adds override these.
///
/// The member listens on port 0, and [`Process::address`] reads the address in its log.
pub fn member_command(data: &Path) -> Command {
    let mut command = base_command(server_binary(), data, "http://127.0.0.1:0", "http://127.0.0.1:0");
    command
        .arg("--advertise-client-urls=http://127.0.0.1:1")
        .arg(format!("--election-timeout={}", LONG_ELECTION.as_millis()))
        .arg(format!("--wal-segment-bytes={SEGMENT_BYTES}"));
    command
}

fn base_command(binary: &Path, data: &Path, client_url: &str, peer_url: &str) -> Command {
    let mut command = Command::for_test(binary);
    command.arg("--data-dir").arg(data);
    command.args(["--listen-client-urls", client_url, "--listen-peer-urls", peer_url]);
    command
}

impl Process {
    /// Waits for the address of a member's next client listener. Returns `None` if the member exits first.
    pub fn find_address(&mut self) -> anyhow::Result<Option<SocketAddr>> {
        Ok(self.find_line(&[SERVING])?.as_deref().map(address_in))
    }

    /// Like [`Process::find_address`], but panics if there is none.
    pub fn address(&mut self) -> SocketAddr {
        address_in(&self.line(SERVING))
    }
}

/// The first address in a log line, with or without a URL scheme. Panics if there is none.
pub fn address_in(line: &str) -> SocketAddr {
    let words = line.split('"').map(|word| word.rsplit_once("://").map_or(word, |(_, address)| address));
    words.flat_map(str::parse).next().expect("the line has an address")
}
