//! Serves the requests of `gravenutl force` in a running member: step 1 of `force.rs`.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use replication::Identity;
use rustix::io::{FdFlags, fcntl_setfd};
use state::data_dir::DataDir;
use tracing::warn;

use super::continuous_backup::{BackupLookup, BackupSetup};
use super::diagnostic_record::{RecordedRun, is_program};
use super::force::{ForceFiles, PEER_TIMEOUT};
use super::force_check::{ForceOptions, Refusal, decide, describe, find_peers, probe_peers};
use super::hosting::Hosting;
use super::{next_start, repair, sockets};
use crate::config::{Config, LogOutput, Logging};
use crate::logging::{self, error_chain};
use crate::{Member, audit};

/// Unless the witness has refused its vote, a voter is forced only after this many election timeouts without a leader.
const LEADERLESS_ELECTIONS: u32 = 5;
/// A learner forgets a lost leader within this many election timeouts.
const SILENT_ELECTIONS: u32 = 3;
const MAX_REQUEST_BYTES: u64 = 64 << 10;

/// Both begin at the same time.
struct Timeouts {
    peers: Duration,
    backup: Duration,
}

/// The start asks the peers again, and waits longer.
const BEFORE_RESTART: Timeouts =
    Timeouts { peers: Duration::from_millis(500), backup: Duration::from_secs(2) };
const DRY_RUN: Timeouts = Timeouts { peers: PEER_TIMEOUT, backup: Duration::from_secs(10) };

/// A member may be forced.
struct Assessment {
    options: ForceOptions,
    /// Lines that say what forcing loses, and what was found at each peer.
    loss: String,
}

/// Shows the command that this process still runs: see [`base::files::force::status`].
struct StatusFile {
    path: PathBuf,
    file: File,
}

impl StatusFile {
    fn create(path: &Path) -> io::Result<StatusFile> {
        // An earlier forcing of this process may still hold the lock of an old file.
        let _ = fs::remove_file(path);
        let file = base::files::private().write(true).create_new(true).open(path)?;
        let status = StatusFile { path: path.to_owned(), file };
        status.file.try_lock()?;
        Ok(status)
    }
}

impl Drop for StatusFile {
    fn drop(&mut self) {
        // The command removes it too.
        let _ = fs::remove_file(&self.path);
    }
}

pub(super) struct ForceRequests {
    files: ForceFiles,
    client: peers::Client,
    config: Config,
    /// Set once the audit log has started, if there is one.
    pub(super) audit: Arc<OnceLock<Arc<audit::Queue>>>,
    is_embedded: bool,
    leaderless_since: Option<Instant>,
}

impl ForceRequests {
    pub(super) fn new(
        config: &Config,
        data_dir: &DataDir,
        client: peers::Client,
        hosting: &Hosting,
    ) -> Result<Self> {
        Ok(ForceRequests {
            files: ForceFiles::of(config, data_dir)?,
            client,
            config: config.clone(),
            audit: Arc::default(),
            is_embedded: hosting.is_embedded(),
            leaderless_since: None,
        })
    }

    /// Call it regularly. It blocks while it serves a request, and does not return if the member is forced.
    pub(super) fn poll(&mut self, member: &Member, now: Instant) {
        self.leaderless_since = (member.status.leader() == 0).then(|| self.leaderless_since.unwrap_or(now));
        let is_dry_run = is_locked(&self.files.dry_run);
        let request = if is_dry_run { &self.files.dry_run } else { &self.files.request };
        if !is_locked(request) {
            return;
        }
        let allowed = self.check_own_state(member);
        let may_be_elected = !is_learner(member)
            && !member.status.witness().is_locked_out
            && self
                .leaderless_since
                .is_some_and(|since| now - since < LEADERLESS_ELECTIONS * self.config.cluster.election);
        if allowed.is_ok() && may_be_elected {
            return;
        }
        // Without the file, the command only waits longer for a member that has ended.
        let status = StatusFile::create(&self.files.status).ok();
        let assumed_lost = read_request(request).context("cannot read the request");
        // The removal fails if the command has withdrawn its request.
        if fs::remove_file(request).is_err() {
            return;
        }
        let timeouts = if is_dry_run { &DRY_RUN } else { &BEFORE_RESTART };
        match allowed.and(assumed_lost).and_then(|list| self.assess(member, &list, timeouts)) {
            Ok(Assessment { loss, .. }) if is_dry_run => {
                self.files.respond(&format!("{}\n{loss}", base::files::force::POSSIBLE));
            }
            Ok(assessment) => {
                self.files.refuse(&error_chain(self.restart(&assessment, status.as_ref()).as_ref()))
            }
            Err(reason) => self.files.refuse(&error_chain(reason.as_ref())),
        }
    }

    fn check_own_state(&self, member: &Member) -> Result<()> {
        if !is_learner(member) {
            ensure!(
                member.status.leader() == 0,
                "the member has a leader, so it needs no forcing. To replace a lost member, use `gravenctl member remove`"
            );
            ensure!(
                !member
                    .members()
                    .get()
                    .others(member.member_id())
                    .any(|peer| member.is_connected_to(peer.id)),
                "the member is connected to its peer, which may have later writes. Repair the peer, or stop it first"
            );
        }
        ensure!(
            !member.is_diverged(),
            "the replica's data differs from the voters'. Force another replica, or restore a backup. If this is the \
             only copy, start it once with --force-new-cluster"
        );
        ensure!(
            !self.is_embedded,
            "the member runs inside another program. Start it once with the setting force-new-cluster"
        );
        Ok(())
    }

    /// Asks the peers and the backup, and checks the restart. `assumed_lost` is the list in the request.
    fn assess(&self, member: &Member, assumed_lost: &str, timeouts: &Timeouts) -> Result<Assessment> {
        let membership = member.members().get();
        let assumed_lost = find_peers(assumed_lost, &membership, member.member_id())?;
        let backup = BackupLookup::start(self.config.backup.clone(), member.cluster_id(), timeouts.backup);
        let identity = Identity { cluster_id: member.cluster_id(), member_id: member.member_id() };
        let mut options = ForceOptions { revision: Some(member.reader().view().revision()), assumed_lost };
        let mut peers = probe_peers(&self.client, identity, &membership, timeouts.peers)?;
        let may_be_slow = matches!(
            decide(&peers, &options),
            Err(Refusal::Unclear { .. } | Refusal::UnknownRevision { .. })
        );
        if may_be_slow && timeouts.peers < PEER_TIMEOUT {
            peers = probe_peers(&self.client, identity, &membership, PEER_TIMEOUT)?;
        }
        let found = describe(&peers, &options);
        let refuse = |reason: anyhow::Error| anyhow!("{}\n{found}", error_chain(reason.as_ref()));
        if !matches!(decide(&peers, &options), Err(Refusal::Leader { .. } | Refusal::Voter { .. })) {
            // Heartbeats prove that the cluster runs, so they are a better reason than any other.
            self.wait_until_leaderless(member).map_err(refuse)?;
        }

        let view = member.witness_view_for_peer();
        options.revision = Some(view.revision);
        decide(&peers, &options).map_err(|reason| refuse(reason.into()))?;
        let backup = backup.compare_with(view.revision).map_err(refuse)?;
        let needs_root_password = !member.authorizer().policy().enabled;
        let restart = check_restart(&self.config, needs_root_password);
        restart.context("forcing restarts the member, and that start would fail").map_err(refuse)?;
        let data = features::diagnosis::data_of_member(&view);
        let loss = format!(
            "It has {data}. By forcing, later writes of the other members are lost.\n{backup}\n{found}"
        );
        Ok(Assessment { options, loss })
    }

    /// A leader that is too far away to respond in time still sends heartbeats.
    fn wait_until_leaderless(&self, member: &Member) -> Result<()> {
        let election = self.config.cluster.election;
        let deadline = Instant::now() + SILENT_ELECTIONS * election;
        while member.status.leader() != 0 {
            ensure!(
                Instant::now() < deadline,
                "the member has a leader, and forcing would stop that cluster"
            );
            std::thread::sleep(election / 20);
        }
        Ok(())
    }

    /// Returns only after a failure.
    fn restart(&self, assessment: &Assessment, status: Option<&StatusFile>) -> anyhow::Error {
        let failure = match self.files.write_marker(&assessment.options, &assessment.loss) {
            Ok(()) => {
                warn!(loss = assessment.loss, "the member restarts to force a cluster of its own");
                let error = anyhow::Error::from(repair::exec(|| self.end_run(status)));
                let note = if self.audit.get().is_some() { ", and its audit log has stopped" } else { "" };
                error.context(format!("cannot restart the member{note}; use --force-new-cluster"))
            }
            Err(error) => anyhow::Error::from(error).context("cannot write member/force"),
        };
        // The peer may return, and a much later start must not split the cluster.
        match self.files.remove_marker() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                failure.context(format!("delete member/force, or the next start forces the member ({error})"))
            }
            _ => failure,
        }
    }

    /// Ends the run in the record and in the audit log, so that the restart does not look like a crash.
    fn end_run(&self, status: Option<&StatusFile>) {
        RecordedRun::of_process().end(None);
        if let Some(status) = status
            && fcntl_setfd(&status.file, FdFlags::empty()).is_err()
        {
            // The restart releases the lock, and the command must not take that for the member's end.
            let _ = fs::remove_file(&status.path);
        }
        if let Some(audit) = self.audit.get() {
            audit.write_event("force-requested");
            audit.stop();
        }
    }
}

fn read_request(request: &Path) -> io::Result<String> {
    let mut text = String::new();
    File::open(request)?.take(MAX_REQUEST_BYTES).read_to_string(&mut text)?;
    Ok(text)
}

/// The request of a command that has ended is not locked, and does not count.
fn is_locked(request: &Path) -> bool {
    request.is_file()
        && File::open(request)
            .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

fn is_learner(member: &Member) -> bool {
    member.members().get().member(member.member_id()).is_some_and(|own| own.is_learner)
}

/// Checks what the restart of a forced member needs, before anything is changed. It may be the last member, so a start
/// that fails would end the service.
///
/// Reads the settings and the files as the restart will. It changes nothing, and logs nothing.
fn check_restart(running: &Config, needs_root_password: bool) -> Result<()> {
    // Any other program takes its settings from elsewhere.
    let mut config = if is_program() { logging::muted(check_program)? } else { running.clone() };
    let (storage, before) = (&config.storage, &running.storage);
    ensure!(
        storage.data_dir == before.data_dir && storage.wal_dir == before.wal_dir,
        "its settings name another --data-dir or --wal-dir by now"
    );
    check_addresses(&sockets::tcp_addresses(&config), &sockets::tcp_addresses(running))?;
    logging::muted(|| BackupSetup::prepare(&config))?;
    // A start does not need the backup's store, which may be at the lost site.
    config.backup = None;
    match next_start::check(&config, None, needs_root_password).into_iter().find(|check| check.failed) {
        Some(check) => bail!("{}", check.error),
        None => Ok(()),
    }
}

/// Checks what `graven` does before it starts its member. Returns the configuration that it would have.
fn check_program() -> Result<Config> {
    repair::check_executable()?;
    let flags = repair::read_flags()?;
    for output in Logging::from_flags(&flags)?.outputs {
        if let LogOutput::File(path) = output {
            check_log_file(&path).with_context(|| format!("cannot write to --log-outputs {path:?}"))?;
        }
    }
    Ok(Config::from_flags(&flags)?)
}

fn check_log_file(path: &Path) -> Result<()> {
    ensure!(!path.is_dir(), "it is a directory");
    // A start would wait for the reader of a pipe.
    repair::open_pipe(path).context("the pipe cannot be opened, or has no reader")?;
    Ok(logging::check_writable(path)?)
}

/// The machine may have lost an address, and the settings may name a new port.
fn check_addresses(addresses: &[SocketAddr], in_use: &[SocketAddr]) -> Result<()> {
    for address in addresses {
        let mut trial = *address;
        if in_use.iter().any(|own| own.port() == address.port()) {
            trial.set_port(0);
        }
        match TcpListener::bind(trial) {
            // For an unspecified address, a start uses the other IP version instead.
            Err(error) if !address.ip().is_unspecified() || error.kind() == io::ErrorKind::AddrInUse => {
                bail!("cannot listen on {address}: {error}")
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[test]
    fn only_the_members_own_ports_may_be_in_use() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = [listener.local_addr().unwrap()];
        check_addresses(&address, &address).unwrap();
        assert!(check_addresses(&address, &[]).unwrap_err().to_string().contains("in use"));
    }

    #[test]
    fn a_log_file_needs_its_directory_and_a_pipe_needs_its_reader() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        mkfifoat(CWD, pipe.as_path(), Mode::RWXU).unwrap();
        for (name, is_ok) in [("new", true), ("missing/new", false), (".", false), ("pipe", false)] {
            assert_eq!(check_log_file(&dir.path().join(name)).is_ok(), is_ok, "{name}");
        }
        let _reader = fs::File::options().read(true).write(true).open(&pipe).unwrap();
        check_log_file(&pipe).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "the check creates nothing");
    }
}
