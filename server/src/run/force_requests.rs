//! Serves the requests of `gravenutl force` in a running member: step 1 of `force.rs`.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use replication::Identity;
use state::data_dir::DataDir;
use tracing::warn;

use super::continuous_backup::BackupLookup;
use super::diagnostic_record::RecordedRun;
use super::force::{ForceFiles, MODE, PEER_TIMEOUT};
use super::force_check::{ClusterRuns, check_peers};
use super::hosting::Hosting;
use super::repair;
use crate::Member;
use crate::config::{Backup, Config};
use crate::logging::error_chain;

/// Unless the witness has refused its vote, a voter is forced only after this many election timeouts without a leader.
const LEADERLESS_ELECTIONS: u32 = 5;
/// A learner forgets a lost leader within this many election timeouts.
const SILENT_ELECTIONS: u32 = 3;

/// Both begin at the same time.
struct Timeouts {
    peers: Duration,
    backup: Duration,
}

/// The start asks the peers again, and waits longer.
const BEFORE_RESTART: Timeouts =
    Timeouts { peers: Duration::from_millis(500), backup: Duration::from_secs(2) };
const DRY_RUN: Timeouts = Timeouts { peers: PEER_TIMEOUT, backup: Duration::from_secs(10) };

pub(super) struct ForceRequests {
    files: ForceFiles,
    client: peers::Client,
    backup: Option<Backup>,
    is_embedded: bool,
    election: Duration,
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
            backup: config.backup.clone(),
            is_embedded: hosting.is_embedded(),
            election: config.cluster.election,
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
            && self.leaderless_since.is_some_and(|since| now - since < LEADERLESS_ELECTIONS * self.election);
        // The removal fails if the command has withdrawn its request.
        if (allowed.is_ok() && may_be_elected) || fs::remove_file(request).is_err() {
            return;
        }
        match allowed.and_then(|()| self.assess(member, if is_dry_run { &DRY_RUN } else { &BEFORE_RESTART }))
        {
            Ok(loss) if is_dry_run => self.files.respond(&format!("{}\n{loss}", files::force::POSSIBLE)),
            Ok(loss) => self.files.refuse(&error_chain(self.restart(&loss).as_ref())),
            Err(reason) => self.files.refuse(&reason.to_string()),
        }
    }

    fn check_own_state(&self, member: &Member) -> Result<()> {
        if !is_learner(member) {
            ensure!(
                member.members().witness().is_some(),
                "the member is not a learner and has no witness, as after it has been forced. If a voter has lost its \
                 quorum, use --force-new-cluster"
            );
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

    /// Asks the peers and the backup. Returns lines that say what forcing loses.
    fn assess(&self, member: &Member, timeouts: &Timeouts) -> Result<String> {
        let backup = BackupLookup::start(self.backup.clone(), member.cluster_id(), timeouts.backup);
        let identity = Identity { cluster_id: member.cluster_id(), member_id: member.member_id() };
        match check_peers(&self.client, identity, &member.members().get(), timeouts.peers) {
            Ok(()) => self.wait_until_leaderless(member)?,
            Err(unclear @ ClusterRuns::Unclear { .. }) => {
                // Heartbeats prove that the cluster runs, so they are the better reason.
                self.wait_until_leaderless(member)?;
                return Err(unclear.into());
            }
            Err(running) => return Err(running.into()),
        }
        let view = member.witness_view_for_peer();
        let (data, backup) = (diagnosis::data_of_member(&view), backup.compare_with(view.revision)?);
        Ok(format!("It has {data}. By forcing, later writes of the other members are lost.\n{backup}\n"))
    }

    /// A leader that is too far away to respond in time still sends heartbeats.
    fn wait_until_leaderless(&self, member: &Member) -> Result<()> {
        let deadline = Instant::now() + SILENT_ELECTIONS * self.election;
        while member.status.leader() != 0 {
            ensure!(
                Instant::now() < deadline,
                "the member has a leader, and forcing would stop that cluster"
            );
            std::thread::sleep(self.election / 20);
        }
        Ok(())
    }

    /// Returns only after a failure.
    fn restart(&self, loss: &str) -> anyhow::Error {
        let failure = match files::write_atomic(&self.files.marker, MODE, loss.as_bytes()) {
            Ok(()) => {
                warn!(loss, "the member restarts to force a cluster of its own");
                RecordedRun::of_process().end(None);
                anyhow::Error::from(repair::exec())
                    .context("cannot restart the member; use --force-new-cluster")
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
