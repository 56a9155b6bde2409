//! Makes a member with a witness continue without its peer, for `gravenutl witness force` and `--force-new-cluster`.
//!
//! 1. The running member accepts the command's request, writes a marker ([`files::force`]), and re-executes itself.
//! 2. A start with that marker, or with the flag, retires the record, so that the peer can no longer serve alone.
//! 3. One write to the log removes the peer and the witness. Applying it raises the revision and compacts the history.
//! 4. The member removes the marker and responds, before it serves anybody.
//!
//! After a crash the next start repeats the steps from 2 on. Once the write is durable, it finds no witness to remove.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use admin_api::gravenpb::WitnessView;
use anyhow::{Context as _, Result};
use replication::{Log, MembershipChange, MembershipKind};
use state::cluster::{Members, Witness};
use state::data_dir::DataDir;
use tracing::{error, warn};

use super::diagnostic_record::RecordedRun;
use super::hosting::Hosting;
use super::repair;
use crate::Member;
use crate::config::Config;
use crate::logging::error_chain;

/// Unless the witness has refused its vote, a member is forced only after this many election timeouts without a leader.
const LEADERLESS_ELECTIONS: u32 = 5;
const RETIRE_TIMEOUT: Duration = Duration::from_secs(15);
const MODE: u32 = 0o600;

/// Whether this start makes the member a cluster of its own.
pub(super) fn is_forced(config: &Config) -> bool {
    config.cluster.force_new || files::force::marker(&config.storage.data_dir).exists()
}

/// The paths of the files, valid while the directory is locked.
struct ForceFiles {
    request: PathBuf,
    marker: PathBuf,
    response: PathBuf,
}

impl ForceFiles {
    fn of(config: &Config, data_dir: &DataDir) -> Result<ForceFiles> {
        let path = &config.storage.data_dir;
        Ok(ForceFiles {
            request: data_dir.locked(&files::force::request(path))?,
            marker: data_dir.locked(&files::force::marker(path))?,
            response: data_dir.locked(&files::force::response(path))?,
        })
    }

    fn remove_marker(&self) -> io::Result<()> {
        fs::remove_file(&self.marker).and_then(|()| files::sync_parent(&self.marker))
    }

    fn respond(&self, text: &str) {
        if let Err(error) = files::write_atomic(&self.response, MODE, text.as_bytes()) {
            warn!(%error, "cannot respond to gravenutl witness force");
        }
    }
}

/// Serves the requests of the command in a running member.
pub(super) struct ForceRequests {
    files: ForceFiles,
    is_embedded: bool,
    election: Duration,
    leaderless_since: Option<Instant>,
}

impl ForceRequests {
    pub(super) fn new(config: &Config, data_dir: &DataDir, hosting: &Hosting) -> Result<ForceRequests> {
        let (files, election) = (ForceFiles::of(config, data_dir)?, config.cluster.election);
        Ok(ForceRequests { files, is_embedded: hosting.is_embedded(), election, leaderless_since: None })
    }

    /// Call it regularly while the member has a witness. It does not return if it accepts a request.
    pub(super) fn poll(&mut self, member: &Member, view: &WitnessView, now: Instant) {
        self.leaderless_since = (view.leader == 0).then(|| self.leaderless_since.unwrap_or(now));
        if !is_locked(&self.files.request) {
            return;
        }
        let refusal = self.refusal(member, view);
        let may_be_elected = view.waits_for == 0
            && self.leaderless_since.is_some_and(|since| now - since < LEADERLESS_ELECTIONS * self.election);
        // The removal fails if the command has withdrawn its request.
        if (refusal.is_none() && may_be_elected) || fs::remove_file(&self.files.request).is_err() {
            return;
        }
        let reason = refusal.map_or_else(|| error_chain(self.restart(view).as_ref()), str::to_owned);
        warn!(reason, "the member was not forced");
        self.files.respond(&format!("refused\n{reason}"));
    }

    fn refusal(&self, member: &Member, view: &WitnessView) -> Option<&'static str> {
        if view.leader != 0 {
            Some(
                "the member has a leader, so it needs no forcing. To replace a lost member, use `gravenctl member remove`",
            )
        } else if member.members.get().others(member.member_id).any(|peer| member.is_connected_to(peer.id)) {
            Some(
                "the member is connected to its peer, which may have later writes. Repair the peer, or stop it first",
            )
        } else if self.is_embedded {
            Some("the member runs inside another program. Start it once with the setting force-new-cluster")
        } else {
            None
        }
    }

    /// Returns only after a failure.
    fn restart(&self, view: &WitnessView) -> anyhow::Error {
        let data = diagnosis::data_of_member(view);
        let text = format!("It has {data}. Later writes of the other member are lost.\n");
        let failure = match files::write_atomic(&self.files.marker, MODE, text.as_bytes()) {
            Ok(()) => {
                warn!("the member restarts to force a cluster of its own, with {data}");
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

/// The last witness that the state or the rest of the log has. The replay at a start applies no membership change.
pub(super) fn last_witness(
    members: &Members,
    log: &Log,
    applied: u64,
) -> Result<Option<Witness>, replication::Error> {
    let changes = log.membership_changes(applied)?.into_iter().map(|logged| logged.change);
    Ok(last_after(members.witness().as_deref().cloned(), changes))
}

/// An addition beside a witness that has not been removed is invalid, and does not count.
fn last_after(mut last: Option<Witness>, changes: impl Iterator<Item = MembershipChange>) -> Option<Witness> {
    let mut is_current = last.is_some();
    for change in changes {
        let is_last = last.as_ref().is_some_and(|witness| witness.id == change.member_id);
        is_current &= !(is_last && change.kind == MembershipKind::Remove);
        if !is_current && let Some(added) = Witness::decode(&change.context) {
            (last, is_current) = (Some(added), true);
        }
    }
    last
}

/// Step 2. Returns a line for the operator.
pub(super) fn retire_record(config: &Config, cluster_id: u64, witness: &Witness) -> String {
    match try_retire(config, cluster_id, witness) {
        Ok(()) => {
            warn!(url = witness.url, "retired the witness's record");
            "The witness's record is retired.\n".to_owned()
        }
        Err(error) => {
            let (error, advice) =
                (error_chain(error.as_ref()), "Keep the other member off: it could serve its own data");
            error!(url = witness.url, error, "cannot retire the witness's record. {advice}");
            format!("The witness's record is NOT retired ({error}). {advice}.\n")
        }
    }
}

fn try_retire(config: &Config, cluster_id: u64, witness: &Witness) -> Result<()> {
    let failed = |problem: witness::Problem| anyhow::anyhow!("{problem}");
    let identity = witness::Identity { cluster: cluster_id, witness: witness.id, instance: witness.instance };
    let location: witness::Location = witness.url.parse().map_err(failed)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let retired = runtime.block_on(async {
        let store = witness::open(&location, &config.witness);
        tokio::time::timeout(RETIRE_TIMEOUT, witness::retire(&*store, identity, text::since_epoch())).await
    });
    retired?.map(drop).map_err(failed)
}

/// Step 4. `retired` is the result of step 2, unless a checkpoint already has the removal.
pub(super) fn finish(config: &Config, data_dir: &DataDir, retired: Option<&str>) -> Result<()> {
    let force = ForceFiles::of(config, data_dir)?;
    let data = match fs::read(&force.marker) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        data => data.context("cannot read member/force")?,
    };
    // With the marker, a later start would remove the members that are added from now on.
    force.remove_marker().context("cannot remove member/force")?;
    let retired = retired.unwrap_or("The witness's record may not be retired. Keep the other member off.\n");
    force.respond(&format!("{}\n{}{retired}", files::force::FORCED, String::from_utf8_lossy(&data)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use state::cluster::Membership;

    use super::*;

    #[test]
    fn the_record_to_retire_is_that_of_the_last_valid_addition() {
        let first = Witness::next(&Membership::default(), 1, "s3://bucket/first".to_owned()).unwrap();
        let mut second = first.clone();
        (second.id, second.url) = (replication::witness::witness_id(2), "s3://bucket/second".to_owned());
        for (applied, logged, expected) in [
            (None, vec![], None),
            (None, vec![first.addition()], Some(&first)),
            (Some(&first), vec![first.removal()], Some(&first)),
            (Some(&first), vec![second.addition()], Some(&first)),
            (Some(&first), vec![second.removal(), second.addition()], Some(&first)),
            (Some(&first), vec![first.removal(), second.addition()], Some(&second)),
        ] {
            assert_eq!(last_after(applied.cloned(), logged.iter().cloned()).as_ref(), expected, "{logged:?}");
        }
    }
}
