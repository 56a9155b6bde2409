//! A member of a cluster whose database or log is damaged gives up both, and takes the state of the others.
//!
//! ```text
//!   member/peers      who it is and who the others are, kept outside both              peers.rs
//!   member/repairs    a line for each time that damage was found: when, and what       history.rs
//!   member/repair     a repair was decided, and the files are not all aside yet
//!   member/damaged/   the files, under the time of the repair; never read again        aside.rs
//! ```
//!
//! Whoever finds the damage, on any thread or during the start, writes `repair` and has the process begin anew: nothing in its
//! memory can be trusted, and nothing may be acknowledged any more. The start then moves the files, makes `peers` the member's
//! first peers, and removes `repair`; each step can be repeated after a crash. From there it is a member without a log, which
//! `replication` keeps from voting until it has all that it may ever have acknowledged.
//!
//! A member without which there is no quorum is not repaired: it may have the only copy of something.

mod aside;
mod damage;
mod history;
mod peers;

use std::error::Error;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use tracing::{error, warn};

use super::bootstrap::{FirstPeers, Standing};
use super::storage::since_epoch;
use super::whole_file::write_whole;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::logging;
use crate::metrics::Metrics;

pub(super) use self::peers::{PeersKeeper, check_identity, forget_peers, known_peers};
use aside::Aside;
pub(super) use damage::Lost;
use history::History;

const DECIDED: &str = "repair";

/// The folder `member` of the one member that this process is. Held by whoever decides a repair.
static PROCESS: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Lets this process replace itself with a new run of its program when its member's storage is damaged. For a `main` only.
pub fn allow_repair(config: &Config) {
    // Who forces a new cluster has no other copy.
    let folder = (!config.cluster.force_new).then(|| config.storage.data_dir.join("member"));
    *PROCESS.lock().unwrap_or_else(PoisonError::into_inner) = folder;
}

/// Returns only if this is no damage, or none that the cluster can make up for.
pub(super) fn attempt(failure: &(dyn Error + 'static)) {
    let process = PROCESS.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(folder) = process.as_deref().filter(|_| damage::is_damage(failure)) else { return };
    let reason = logging::reasons(failure);
    match decide(folder, &reason, since_epoch().as_secs()) {
        Ok(false) => {}
        Ok(true) => {
            error!(error = reason, "storage is damaged; the member restarts to take the state of its peers");
            let mut words = env::args_os();
            let name = words.next().unwrap_or_default();
            let run = |program| Command::new(program).arg0(name).args(words).exec();
            let error = env::current_exe().map_or_else(|error| error, run);
            error!(%error, "cannot restart; the next start repairs the member");
        }
        Err(why) => error!(error = logging::reasons(why.as_ref()), "the member cannot repair itself"),
    }
}

/// False for a member that is alone.
fn decide(folder: &Path, reason: &str, now: u64) -> Result<bool> {
    let Some(known) = peers::read(folder)? else { return Ok(false) };
    ensure!(has_quorum_without(&known), "the other members are no quorum without it");
    History::read(folder).add(now, reason)?;
    let decided = folder.join(DECIDED);
    write_whole(&decided, 0o600, "").with_context(|| format!("cannot write {}", decided.display()))?;
    Ok(true)
}

fn has_quorum_without(known: &FirstPeers) -> bool {
    let voters = || known.members.iter().filter(|member| !member.is_learner);
    voters().filter(|voter| voter.id != known.identity.member_id).count() > voters().count() / 2
}

/// Carries out a repair that was decided, before anything is opened.
pub(super) fn carry_out(config: &Config, metrics: &Metrics) -> Result<()> {
    let (path, wal_dir) = (&config.storage.data_dir, config.storage.wal_dir.as_deref());
    let folder = path.join("member");
    let (decided, latest) = (folder.join(DECIDED), History::read(&folder).latest());
    metrics.last_repair_seconds.set(i64::try_from(latest).unwrap_or(i64::MAX));
    if !decided.exists() {
        return Ok(());
    }
    let data_dir = DataDir::open(path, wal_dir)?;
    let known = peers::read(&folder)?
        .with_context(|| format!("{} is there, but no peers are known", decided.display()))?;
    let aside = Aside::of(&config.storage, latest);
    aside.take(&data_dir).context("cannot put the damaged files aside")?;
    data_dir.sync_entries()?;
    known.keep(&data_dir.first_peers_file())?;
    fs::remove_file(&decided).with_context(|| format!("cannot remove {}", decided.display()))?;
    data_dir.sync_entries()?;
    warn!(path = %aside.database.display(), "put the damaged files aside; the member does not vote until it has caught up");
    Ok(())
}

/// The first peers of a member whose files are aside, and that has no new log yet.
pub(super) fn under_way(data_dir: &DataDir) -> Option<FirstPeers> {
    FirstPeers::read(&data_dir.first_peers_file())
        .ok()?
        .filter(|first| first.standing == Standing::Recovering)
}

/// Once the member has caught up, only the files of its last repair are kept.
pub(super) fn tidy(config: &Config) {
    let latest = History::read(&config.storage.data_dir.join("member")).latest();
    Aside::of(&config.storage, latest).remove_older();
}

#[cfg(test)]
mod tests {
    use api::graven::MemberRecord;
    use replication::Identity;

    use super::*;

    /// The folder of member 1, among voters and learners by their letters.
    fn among(letters: &str) -> tempfile::TempDir {
        let member = |(id, letter)| MemberRecord {
            id,
            is_learner: letter == 'L',
            peer_urls: vec![format!("unix://{id}")],
            ..MemberRecord::default()
        };
        let (identity, members) =
            (Identity { cluster_id: 7, member_id: 1 }, (1..).zip(letters.chars()).map(member).collect());
        let folder = tempfile::tempdir().unwrap();
        FirstPeers { identity, standing: Standing::Recovering, members }
            .keep(&folder.path().join(peers::FILE))
            .unwrap();
        folder
    }

    #[test]
    fn only_a_member_that_the_quorum_can_spare_gives_up_its_files() {
        for (letters, repairs) in
            [("V", false), ("VV", false), ("VLL", false), ("VVL", false), ("LV", true), ("VVV", true)]
        {
            let folder = among(letters);
            assert_eq!(decide(folder.path(), "a page", 1).unwrap_or(false), repairs, "{letters}");
            assert_eq!(folder.path().join(DECIDED).exists(), repairs, "{letters}");
        }
    }

    #[test]
    fn a_disk_that_fails_again_and_again_is_left_to_the_operator() {
        let folder = among("VVV");
        let decided = [10_000, 10_000, 10_001, 10_100, 13_599, 13_600]
            .map(|now| decide(folder.path(), "a\npage", now).is_ok());
        assert_eq!(decided, [true, true, true, false, false, true]);
        assert_eq!(History::read(folder.path()).latest(), 13_600);
    }
}
