//! Makes a member continue without its peers: `gravenutl force` and `--force-new-cluster`.
//!
//! 1. The running member takes the command's request, probes its peers (`force_check/`), and checks that it could start
//!    again (`force_requests.rs`). It writes a marker ([`base::files::force`]), and re-executes itself.
//! 2. A start with that marker, or with the flag, asks the peers. Then a learner raises its format, and a member with a
//!    witness retires the record, so that the peer can no longer serve alone.
//! 3. One write to the log removes the peers and the witness. Applying it skips the revisions that may be lost.
//! 4. The member removes the marker and responds, before it serves anybody. The command waits until it does serve.
//!
//! After a crash the next start repeats the steps from 2 on. Once the write is durable, it finds a voter without a witness.
//!
//! Without a witness, the entry that skips removes one that never existed. A learner needs the format of a witness until a
//! checkpoint has that entry: each release that opens this format raises the revision too. Later members begin with a
//! snapshot.
//!
//! The flag often stays in the settings. `member/force-flag` shows that: a start with the flag writes it, and one without
//! removes it.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, Result};
use base::files;
use features::witness;
use replication::{LogOpener, MarkerFile, MembershipChange, MembershipKind};
use state::cluster::{Membership, Witness};
use state::data_dir::DataDir;
use state::recovery::{self, Revisions};
use state::storage::StorageError;
use tracing::{error, info, warn};

use super::force_check::{
    Cause, ForceOptions, ProbedPeer, Verdict, decide_start, describe, members_after, probe_peers,
};
use crate::config::Config;
use crate::logging::error_chain;

/// Forcing takes this much longer if a lost peer drops packets.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const RETIRE_TIMEOUT: Duration = Duration::from_secs(15);
/// Begins the first line of the marker, which has the options. The other lines are for the operator.
const OPTIONS_LINE: &str = "options ";

const FLAG_FILE: &str = "force-flag";

/// Whether this start may make the member a cluster of its own.
pub(super) fn is_requested(config: &Config) -> bool {
    config.cluster.force_new || files::force::marker(&config.storage.data_dir).exists()
}

/// Exists while `--force-new-cluster` has stayed since the member was forced or created. Such a flag forces no member:
/// the peers may only be late, as after a power cut, and have later writes.
pub(crate) struct FlagFile(PathBuf);

impl FlagFile {
    pub(crate) fn in_dir(member: &Path) -> FlagFile {
        FlagFile(member.join(FLAG_FILE))
    }

    fn of(data_dir: &DataDir) -> Result<FlagFile> {
        Ok(FlagFile::in_dir(&data_dir.locked(data_dir.member().path())?))
    }

    /// What the flag means at this start, if it has one.
    pub(crate) fn cause(&self, has_flag: bool, is_restart: bool) -> Option<Cause> {
        if !has_flag {
            // The file rarely exists. One that stays only makes the next flag more careful.
            let _ = fs::remove_file(&self.0).and_then(|()| files::sync_parent(&self.0));
            return None;
        }
        if !is_restart {
            self.set_used();
        }
        Some(if is_restart && !self.0.exists() { Cause::Flag } else { Cause::LeftFlag })
    }

    /// A full disk must not prevent a recovery.
    pub(crate) fn set_used(&self) {
        if let Err(error) = files::write_atomic(&self.0, b"") {
            warn!(%error, "cannot write member/{FLAG_FILE}; remove --force-new-cluster before the next start");
        }
    }
}

/// The paths of the files, valid while the directory is locked.
pub(super) struct ForceFiles {
    pub(super) request: PathBuf,
    pub(super) dry_run: PathBuf,
    pub(super) marker: PathBuf,
    pub(super) status: PathBuf,
    response: PathBuf,
}

impl ForceFiles {
    pub(super) fn of(config: &Config, data_dir: &DataDir) -> Result<ForceFiles> {
        let path = &config.storage.data_dir;
        Ok(ForceFiles {
            request: data_dir.locked(&files::force::request(path))?,
            dry_run: data_dir.locked(&files::force::dry_run(path))?,
            marker: data_dir.locked(&files::force::marker(path))?,
            status: data_dir.locked(&files::force::status(path))?,
            response: data_dir.locked(&files::force::response(path))?,
        })
    }

    pub(super) fn write_marker(&self, options: &ForceOptions, loss: &str) -> io::Result<()> {
        let options = serde_json::to_string(options)?;
        files::write_atomic(&self.marker, format!("{OPTIONS_LINE}{options}\n{loss}").as_bytes())
    }

    /// Returns the options, and the lines for the operator. The marker of an older release has no options.
    fn read_marker(&self) -> io::Result<(ForceOptions, String)> {
        let text = String::from_utf8_lossy(&fs::read(&self.marker)?).into_owned();
        Ok(match text.strip_prefix(OPTIONS_LINE).and_then(|rest| rest.split_once('\n')) {
            Some((options, loss)) => (serde_json::from_str(options).unwrap_or_default(), loss.to_owned()),
            None => (ForceOptions::default(), text),
        })
    }

    pub(super) fn remove_marker(&self) -> io::Result<()> {
        fs::remove_file(&self.marker).and_then(|()| files::sync_parent(&self.marker))
    }

    pub(super) fn refuse(&self, reason: &str) {
        warn!(reason, "the member was not forced");
        self.respond(&format!("refused\n{reason}"));
    }

    pub(super) fn respond(&self, text: &str) {
        if let Err(error) = files::write_atomic(&self.response, text.as_bytes()) {
            warn!(%error, "cannot respond to gravenutl force");
        }
    }
}

/// The members that the state and the rest of the log have.
pub(crate) fn members(store: &engine::Store, changes: Vec<replication::LoggedChange>) -> Result<Membership> {
    Ok(members_after(Membership::load(store.contents())?, changes))
}

/// The revision at which the member `id` continues when it is forced, unless it has all writes.
pub(crate) fn next_revision(
    (store, membership): (&engine::Store, &Membership),
    id: u64,
    has_lost_data: bool,
    now: Duration,
) -> Result<Option<u64>> {
    let voters = membership.voters().map(|voter| voter.id).filter(|_| !has_lost_data);
    Ok(match Revisions::of_member(id, voters) {
        Revisions::Kept => None,
        Revisions::Skipped => Some(recovery::unused_revision(store.revision(), now)?.cast_unsigned()),
    })
}

/// Step 2, before anything else is changed. Returns whether the member is forced, and sets that in `replication`. If it is
/// refused, a start with the flag fails, and one with the marker removes that.
pub(super) fn begin(
    config: &Config,
    (data_dir, is_restart): (&DataDir, bool),
    (store, opener): (&engine::Store, &LogOpener),
    client: &peers::Client,
    replication: &mut replication::Config,
) -> Result<bool> {
    let (force, flag) = (ForceFiles::of(config, data_dir)?, FlagFile::of(data_dir)?);
    let of_flag = flag.cause(config.cluster.force_new, is_restart);
    let cause = if is_restart && force.marker.exists() { Some(Cause::Command) } else { of_flag };
    let Some(cause) = cause else { return Ok(false) };
    let changes = opener.read_membership_changes().map_err(|error| StorageError::of_log(error, data_dir))?;
    let (membership, id) = (members(store, changes)?, opener.identity().member_id);
    let is_learner = membership.member(id).is_some_and(|own| own.is_learner);
    let peers = match cause {
        Cause::LeftFlag => Vec::new(),
        _ => probe_peers(client, opener.identity(), &membership, PEER_TIMEOUT)?,
    };
    // Without its options the check is only stricter about lost peers. Step 4 reports a marker that cannot be read.
    let options = match cause {
        Cause::Command => force.read_marker().map(|(options, _)| options).unwrap_or_default(),
        _ => options_of_flag(&peers),
    };
    let found = describe(&peers, &options);
    if !peers.is_empty() {
        info!(peers = found, "probed the peers before forcing");
    }
    match decide_start(cause, !is_learner, &peers, &options) {
        Ok(Verdict::Force) => {}
        Ok(Verdict::Ignore) => {
            warn!(
                "ignoring --force-new-cluster, which has been set since the member was forced or created. Remove it from \
                 the settings. To force the member again, run `gravenutl force`, or first delete member/{FLAG_FILE}"
            );
            return Ok(false);
        }
        Err(reason) if cause == Cause::Command => {
            force.remove_marker().context("cannot remove member/force")?;
            force.refuse(&format!("{reason}\n{found}"));
            return Ok(false);
        }
        Err(reason) => {
            return Err(reason)
                .context("cannot use --force-new-cluster on this member; start it without the flag");
        }
    }
    let is_marked = |marker: MarkerFile| data_dir.wal_dir().join(marker.name()).exists();
    let has_lost_data = is_marked(MarkerFile::Recovering) || is_marked(MarkerFile::Diverged);
    replication.revision_after_forcing =
        next_revision((store, &membership), id, has_lost_data, base::text::since_epoch())?;
    replication.force_new_cluster = Some(state::cluster::promotion_context(id));
    if is_learner {
        data_dir.set_witness_format(true)?;
    }
    Ok(true)
}

/// The flag cannot name lost peers, and a lost site takes its names with it.
fn options_of_flag(peers: &[ProbedPeer]) -> ForceOptions {
    let mut options = ForceOptions::default();
    for peer in peers.iter().filter(|peer| peer.is_unknown_host()) {
        warn!(
            peer = peer.name,
            error = %peer.probe,
            "--force-new-cluster assumes that a peer whose name does not resolve is lost. Keep it off: it could serve \
             its own data"
        );
        options.assumed_lost.push(peer.id);
    }
    options
}

/// The last witness that the state or the rest of the log has. The replay at a start applies no membership change.
/// An addition beside a witness that has not been removed is invalid, and does not count.
pub(super) fn last_witness(
    mut last: Option<Witness>,
    changes: impl Iterator<Item = MembershipChange>,
) -> Option<Witness> {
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
        tokio::time::timeout(RETIRE_TIMEOUT, witness::retire(&*store, identity, base::text::since_epoch()))
            .await
    });
    retired?.map(drop).map_err(failed)
}

/// Step 4. `retired` is the result of step 2, if that has found a witness.
pub(super) fn finish(
    config: &Config,
    data_dir: &DataDir,
    is_forced: bool,
    retired: Option<&str>,
) -> Result<()> {
    if is_forced && config.cluster.force_new {
        FlagFile::of(data_dir)?.set_used();
    }
    let force = ForceFiles::of(config, data_dir)?;
    let (_, loss) = match force.read_marker() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        data => data.context("cannot read member/force")?,
    };
    // With the marker, a later start would remove the members that are added from now on.
    force.remove_marker().context("cannot remove member/force")?;
    let retired = retired.unwrap_or("Keep the other members off: they could serve their own data.\n");
    force.respond(&format!("{}\n{loss}{retired}", files::force::FORCED));
    Ok(())
}

/// Tells a command that waits for the restart that the forced member serves.
pub(super) fn report_serving(data_dir: &Path) {
    // Without a command there is no file.
    let _ = fs::remove_file(files::force::status(data_dir));
}

/// Tells a command that waits for the restart why it has failed. Creates no file.
pub(super) fn report_failed_start(data_dir: &Path, error: &str) {
    let path = files::force::status(data_dir);
    if path.is_file() && !path.is_symlink() {
        // The log has the error too.
        let file = fs::File::options().write(true).truncate(true).open(path);
        let _ = file.and_then(|mut file| file.write_all(error.as_bytes()));
    }
}

#[cfg(test)]
mod tests {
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
            assert_eq!(
                last_witness(applied.cloned(), logged.iter().cloned()).as_ref(),
                expected,
                "{logged:?}"
            );
        }
    }
}
