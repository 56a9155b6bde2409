//! A whole member inside another program. The package `graven` exports it as `Server`.

mod supervisor;

use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use api::graven::MemberRecord;
use base::files::{self, TemporaryDir};
use net::front::grpc::{self, Status};
use replication::Identity;
use state::data_dir::has_wal;
use supervisor::{Phase, Supervisor};

use super::sockets::Audience;
use crate::Member;
use crate::config::{Config, ConfigError, EmbeddedFlags, Flags};
use crate::run::bootstrap::{InitialPeers, Origin};
use crate::run::sockets::Sockets;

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

// Turns flags into a configuration with bound sockets and a data directory.

/// A member that has its ports, and has not touched its data yet.
struct Setup {
    flags: Flags,
    config: Config,
    sockets: Sockets,
    /// The data directory, unless the flags name one.
    temporary: Option<TemporaryDir>,
    /// Set if a member of the same program has added this one to its cluster.
    admitted: Option<InitialPeers>,
}

/// The default port for peers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerPort {
    /// That of the last start if the member has peers, and otherwise a free one.
    AsBefore,
    Free,
}

impl Setup {
    fn new(
        words: impl IntoIterator<Item = impl AsRef<OsStr>>,
        default_name: &str,
        peer_port: PeerPort,
    ) -> Result<Setup, EmbeddedError> {
        let words = words.into_iter().map(|word| utf8(word.as_ref()).map(str::to_owned));
        let mut flags =
            EmbeddedFlags::parse(words.collect::<Result<_, _>>()?).map_err(EmbeddedError::flags)?;
        flags.set_default("name", default_name);
        let temporary =
            (!flags.has("data-dir")).then(private_dir).transpose().map_err(EmbeddedError::start)?;
        if let Some(dir) = &temporary {
            flags.set_default("data-dir", utf8(dir.path().as_os_str())?);
        }
        let mut config = flags.config_before_bind().map_err(EmbeddedError::flags)?;
        if peer_port == PeerPort::AsBefore
            && let Some(url) = known_peer_url(&config.storage.data_dir)
        {
            flags.keep_peer_url(&url);
            config = flags.config_before_bind().map_err(EmbeddedError::flags)?;
        }
        let sockets = Sockets::bind(&config).map_err(EmbeddedError::start)?;
        flags.set_default("advertise-client-urls", &sockets.urls(Audience::Clients).join(","));
        flags.set_default("initial-advertise-peer-urls", &sockets.urls(Audience::Peers).join(","));
        let flags = flags.into_flags();
        let config = Config::from_flags(&flags).map_err(EmbeddedError::flags)?;
        Ok(Setup { flags, config, sockets, temporary, admitted: None })
    }
}

fn utf8(word: &OsStr) -> Result<&str, EmbeddedError> {
    word.to_str().ok_or_else(|| EmbeddedError::Flags(format!("{word:?} is not valid UTF-8")))
}

fn private_dir() -> anyhow::Result<TemporaryDir> {
    TemporaryDir::new_in(&std::env::temp_dir()).context("cannot create a temporary directory")
}

/// The URL at which the peers of a restarted member expect it, if it is one that the default could have given.
fn known_peer_url(data_dir: &Path) -> Option<String> {
    let files = [files::member(data_dir).join("peers"), files::first_peers(data_dir)];
    // The start reports or replaces a corrupt file.
    let known = files.iter().find_map(|file| InitialPeers::read(file).ok()?)?;
    let own = known.members.into_iter().find(|member| member.id == known.identity.member_id)?;
    own.peer_urls.into_iter().find(|url| url.starts_with("http://127.0.0.1:"))
}

/// For each membership change, including the time in which the cluster counts as unhealthy after the previous one.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Adds a member in the same program to a cluster: first as a learner, so that a failed start costs no quorum.
fn add_member(
    existing: &EmbeddedServer,
    flags: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> Result<EmbeddedServer, EmbeddedError> {
    let mut setup = Setup::new(flags, &unused_name(existing)?, PeerPort::Free)?;
    let (storage, peer_urls) = (&setup.config.storage, setup.config.cluster.peer_urls.clone());
    if has_wal(&storage.data_dir, storage.wal_dir.as_deref()) {
        return Err(EmbeddedError::Flags(format!("{} has a member's data", storage.data_dir.display())));
    }
    publish_peer_urls(existing)?;
    let (member_id, cluster_id) = {
        let member = existing.member()?;
        (member.unused_member_id(&peer_urls), member.cluster_id())
    };
    let learner = MemberRecord { id: member_id, peer_urls, is_learner: true, ..MemberRecord::default() };
    change(existing, |member| {
        let learner = learner.clone();
        async move { member.add_member(&learner).await }
    })?;
    // The other members may not have applied the change yet, so the new member does not ask them for the list.
    let members = existing.member()?.members().get().members.clone();
    let identity = Identity { cluster_id, member_id };
    setup.admitted = Some(InitialPeers { identity, origin: Origin::Joiner, members });
    start_and_promote(existing, setup, member_id).inspect_err(|_| {
        // The caller needs the first error. A learner that remains has no vote.
        let _ = change(existing, |member| async move { member.remove_member(member_id).await });
    })
}

fn start_and_promote(
    existing: &EmbeddedServer,
    setup: Setup,
    id: u64,
) -> Result<EmbeddedServer, EmbeddedError> {
    let new = EmbeddedServer::run(setup)?;
    // Catching up with a large store takes long, so only the loss of the existing member ends this wait.
    while let Err(error) = new.wait_until_ready(RETRY_INTERVAL) {
        if error != EmbeddedError::NotReady {
            return Err(error);
        }
        existing.check()?;
    }
    if new.member()?.is_replica() {
        return Ok(new);
    }
    // A ready member has caught up. With `--learner-auto-promote` it may have promoted itself.
    change(&new, |member| async move {
        member.propose_promotion(id).await.or_else(|status| match status == grpc::MEMBER_NOT_LEARNER {
            true => Ok(()),
            false => Err(status),
        })
    })?;
    change(existing, |member| async move { member.catch_up().await })?;
    Ok(new)
}

fn unused_name(existing: &EmbeddedServer) -> Result<String, EmbeddedError> {
    let membership = existing.member()?.members().get();
    let mut names = (membership.members.len() + 1..).map(|number| format!("member-{number}"));
    let unused = names.find(|name| membership.members.iter().all(|known| known.name != *name));
    Ok(unused.expect("there are more names than members"))
}

/// The only member of a cluster may be listed with the peer URLs of an earlier start, which no peer has needed so far.
fn publish_peer_urls(existing: &EmbeddedServer) -> Result<(), EmbeddedError> {
    change(existing, |member| {
        let urls = existing.peer_urls.clone();
        async move {
            let is_outdated = matches!(&member.members().get().members[..], [only] if only.peer_urls != urls);
            if is_outdated { member.update_member(member.member_id(), urls).await } else { Ok(()) }
        }
    })
}

/// Runs a task of the member, and repeats it while `--strict-reconfig-check` waits for a peer that has just connected.
fn change<F: Future<Output = Result<(), Status>> + Send + 'static>(
    server: &EmbeddedServer,
    task: impl Fn(Arc<Member>) -> F,
) -> Result<(), EmbeddedError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let member = server.member()?;
        let (timer, task) = (Arc::clone(&member), task(Arc::clone(&member)));
        match member.tasks.wait_for(async move { timer.with_timeout(task).await }) {
            Some(Ok(())) => return Ok(()),
            Some(Err(status)) if status == grpc::UNHEALTHY && Instant::now() < deadline => {}
            failed => {
                server.check()?;
                let status = failed.and_then(Result::err).unwrap_or(grpc::STOPPED);
                return Err(EmbeddedError::AddMember(status.message.to_string()));
            }
        }
        std::thread::sleep(10 * RETRY_INTERVAL);
    }
}
