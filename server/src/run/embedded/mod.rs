//! A whole member inside another program. The package `graven` exports it as `Server`.

mod membership;
mod setup;
mod supervisor;

use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use membership::add_member;
use setup::{PeerPort, Setup};
use supervisor::{Phase, Supervisor};

use super::sockets::Audience;
use crate::Member;
use crate::config::ConfigError;

/// A member that runs on threads of this process, and serves etcd's API. Dropping it stops it.
///
/// It takes the flags of the program `graven`, and ignores `ETCD_*` variables. These defaults differ:
///
/// | flag | default |
/// |---|---|
/// | `--data-dir` | a private temporary directory, which is removed when the member stops |
/// | `--listen-client-urls`, `--listen-peer-urls` | a free port of 127.0.0.1 |
/// | `--advertise-client-urls`, `--initial-advertise-peer-urls` | the addresses that it listens on |
/// | `--wal-segment-bytes` | 4 MiB, unless `--max-request-bytes` needs more |
/// | `--wal-sync-method` | `direct-dsync`, so that no start measures the disk |
///
/// A member that has peers listens on the peer port of its last start. If the program ends without stopping the member,
/// its temporary directory stays until the same user starts the next member in one.
///
/// It does not end or re-execute the process, print, handle signals, or change resource limits. It logs through
/// `tracing` to the program's global subscriber, if there is one, so the `--log-*` flags are rejected. After a storage
/// failure it acknowledges nothing more and stops, and [`check`](Self::check), [`wait`](Self::wait) and
/// [`stop`](Self::stop) return the error.
///
/// The methods block the calling thread. They may be called inside an async runtime.
pub struct EmbeddedServer {
    supervisor: Supervisor,
    endpoint: String,
    peer_urls: Vec<String>,
    data_dir: PathBuf,
}

impl EmbeddedServer {
    /// Starts a cluster of one member in a temporary directory, and returns when it serves clients.
    pub fn start() -> Result<Self, EmbeddedError> {
        Self::start_with([""; 0])
    }

    /// Like [`start`](Self::start), with flags. A member of a larger cluster waits for a quorum, without a timeout.
    pub fn start_with(flags: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Result<Self, EmbeddedError> {
        let server = Self::spawn(flags)?;
        server.wait_until_ready(Duration::MAX)?;
        Ok(server)
    }

    /// Validates the flags and binds the ports, and continues the start in the background. So one thread can start
    /// several members that need each other for a quorum.
    pub fn spawn(flags: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Result<Self, EmbeddedError> {
        Self::run(Setup::new(flags, "default", PeerPort::AsBefore)?)
    }

    fn run(setup: Setup) -> Result<Self, EmbeddedError> {
        let endpoint = setup.sockets.urls(Audience::Clients).swap_remove(0);
        let (peer_urls, data_dir) =
            (setup.config.cluster.peer_urls.clone(), setup.config.storage.data_dir.clone());
        Ok(EmbeddedServer { supervisor: Supervisor::spawn(setup)?, endpoint, peer_urls, data_dir })
    }

    /// Waits until the member serves clients. Returns `NotReady` after `timeout`, or the error that has stopped it.
    pub fn wait_until_ready(&self, timeout: Duration) -> Result<(), EmbeddedError> {
        result_of(self.supervisor.wait_while(timeout, |phase| *phase == Phase::Starting))
    }

    /// Starts another member in this process, and returns when it is a voter of this member's cluster.
    ///
    /// The new member needs no flags. It joins as a learner, and is removed again if its start fails. The call needs no
    /// user, even if authentication is enabled. Unless this member has `--strict-reconfig-check=false`, the call waits
    /// until a quorum has been connected for five seconds.
    pub fn add_member(
        &self,
        flags: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) -> Result<Self, EmbeddedError> {
        add_member(self, flags)
    }

    /// The URL for clients, such as `http://127.0.0.1:41207`. If there are several, this is the first.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Succeeds while the member serves clients. Returns `NotReady` before, and afterward the error that has stopped it.
    pub fn check(&self) -> Result<(), EmbeddedError> {
        if self.supervisor.state.has_failed() { Err(self.wait()) } else { result_of(self.supervisor.phase()) }
    }

    /// Blocks until the member stops by itself, because it has failed or was removed, and returns the reason.
    pub fn wait(&self) -> EmbeddedError {
        loop {
            if let Phase::Ended(Err(error)) =
                self.supervisor.wait_while(Duration::MAX, |phase| !matches!(phase, Phase::Ended(Err(_))))
            {
                return error;
            }
        }
    }

    /// Stops the member, or cancels its start. A leader transfers its leadership, and requests in progress get a quarter
    /// of a second. When this returns, the threads have ended, and the ports and the directory are free.
    ///
    /// Returns the error that had stopped the member, or that of its last checkpoint.
    pub fn stop(mut self) -> Result<(), EmbeddedError> {
        self.supervisor.stop();
        // A thread that was still reading may have failed after the phase had ended.
        self.supervisor.state.failure().map_or_else(|| result_of(self.supervisor.phase()), Err)
    }

    fn member(&self) -> Result<Arc<Member>, EmbeddedError> {
        self.check()?;
        self.supervisor.state.member().ok_or_else(|| self.wait())
    }
}

fn result_of(phase: Phase) -> Result<(), EmbeddedError> {
    match phase {
        Phase::Starting => Err(EmbeddedError::NotReady),
        Phase::Serving => Ok(()),
        Phase::Ended(result) => result,
    }
}

impl fmt::Debug for EmbeddedServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Server");
        fields.field("endpoint", &self.endpoint).field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

/// Why a member inside a program did not start, or has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EmbeddedError {
    /// A flag is unknown or invalid. Nothing was changed.
    #[error("invalid flags: {0}")]
    Flags(String),
    /// The start failed: an address or the directory is in use, for example, or the data is unusable.
    #[error("cannot start the member: {0}")]
    Start(String),
    /// The member is not ready yet, usually because it has no quorum. Its start continues.
    #[error("the member is not ready yet")]
    NotReady,
    /// A write failed or stored data is corrupt, and the member has stopped. The text names the file and the cause.
    #[error("storage failed: {0}")]
    Storage(String),
    /// Stored data is corrupt, and the member has stopped. Its next start takes the state from its peers.
    #[error("storage is corrupt, and the next start repairs the member from its peers: {0}")]
    Repair(String),
    /// The member was removed from its cluster, and has stopped.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The cluster rejected a new member, or did not respond in time.
    #[error("cannot add the member: {0}")]
    AddMember(String),
    /// The thread that starts and stops the member has panicked.
    #[error("the member has panicked")]
    Panicked,
    /// This process is the child of a `fork`, and the member runs in its parent.
    #[error("the member was started before this process was forked; only the parent can control it")]
    Forked,
}

impl EmbeddedError {
    fn flags(error: ConfigError) -> EmbeddedError {
        EmbeddedError::Flags(error.to_string())
    }

    fn start(error: impl Into<anyhow::Error>) -> EmbeddedError {
        EmbeddedError::Start(crate::logging::error_chain(error.into().as_ref()))
    }
}
