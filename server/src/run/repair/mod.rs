//! Self-repair: a member whose database or log is corrupt quarantines both, and gets the state from its peers.
//!
//! ```text
//!   member/peers      this member's identity and its peers, stored outside both      peers.rs
//!   member/repairs    one line per detected corruption: time and cause               history.rs
//!   member/two-copies marker: the cluster has a witness, and this member is not alone
//!   member/repair     marker: a repair has begun, and not all files are moved yet
//!   member/damaged/   the corrupt files, by time of repair; never read again         quarantine.rs
//!                     deleted if the disk needs their space                          quarantine.rs
//!   member/damaged.N/ the same from before a forced cluster or a new member; never deleted
//! ```
//!
//! The thread that finds the corruption, at startup or later, writes `repair` and re-executes the process: its memory
//! cannot be trusted, and it must not acknowledge anything more. The next start moves the files, copies `peers` to the
//! initial peers, and removes `repair`. Each step can be repeated after a crash. The member then has no log, and
//! `replication` keeps it from voting until it has every entry that it may have acknowledged. A member inside another
//! program stops instead of re-executing it, and does not delete quarantined files to make space.
//!
//! A member that the quorum depends on is not repaired, because it may have the only copy of an entry. With a
//! witness, that is a member which runs alone.

mod corruption;
mod history;
mod peers;
mod quarantine;
mod reserve;
mod restart;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{env, fs, io};

use anyhow::{Context as _, Result, bail, ensure};
use base::files;
use base::files::{Disk, OsDisk};
use base::text::since_epoch;
use history::History;
pub(super) use quarantine::size_of_files;
use quarantine::{Quarantine, Reclaimer};
pub(super) use restart::{check_executable, exec, exec_after, open_pipe, read_flags};
use state::data_dir::{DataDir, has_wal};
use tracing::{error, warn};

pub(super) use self::peers::{PeersFileWriter, check_identity, known_peers, remove_peers_file};
use super::bootstrap::{InitialPeers, Origin};
use super::hosting::Hosting;
use super::replica_file;
use crate::config::Config;
use crate::logging;
use crate::metrics::Metrics;
use crate::systemd::{ServiceManager, WatchdogPings};

const REPAIR_MARKER: &str = "repair";
const TWO_COPIES_MARKER: &str = "two-copies";

/// The `member` directory of this process. The thread that decides a repair holds the lock.
static PROCESS: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Allows this process to re-execute itself when its member's storage is corrupt. Call it only from `main`.
pub fn allow_repair(config: &Config) {
    restart::restore_process_name();
    *PROCESS.lock().unwrap_or_else(PoisonError::into_inner) = directory(config);
}

/// The `member` directory, if the member may be repaired. With `--force-new-cluster` there is no other copy of the data.
pub(super) fn directory(config: &Config) -> Option<PathBuf> {
    (!config.cluster.force_new).then(|| config.storage.data_dir.join("member"))
}

/// Re-executes the process for a repair. Returns only if the failure is not corruption, or the cluster cannot repair
/// it.
pub(super) fn attempt(failure: &(dyn Error + 'static)) {
    let process = PROCESS.lock().unwrap_or_else(PoisonError::into_inner);
    if process.as_deref().is_some_and(|dir| schedule(dir, failure)) {
        let reason = logging::error_chain(failure);
        error!(error = reason, "storage is damaged; the member restarts to take the state of its peers");
        let error = restart::exec();
        error!(%error, "cannot restart; the next start repairs the member");
    }
}

/// Makes the next start repair the member. False if the failure is not corruption, or the cluster cannot repair it.
pub(super) fn schedule(dir: &Path, failure: &(dyn Error + 'static)) -> bool {
    if !corruption::is_corruption(failure) {
        return false;
    }
    match decide(dir, &logging::error_chain(failure), since_epoch().as_secs()) {
        Ok(true) => return true,
        Ok(false) => {
            error!("there is no peer to repair from: see `gravenutl check`, and restore from a backup")
        }
        Err(why) => error!(error = logging::error_chain(why.as_ref()), "the member cannot repair itself"),
    }
    false
}

/// Records the decision to repair. False for a single-member cluster.
fn decide(dir: &Path, reason: &str, now: u64) -> Result<bool> {
    let Some(known) = peers::read(dir)? else { return Ok(false) };
    let is_forced = dir.parent().is_some_and(|data_dir| files::force::marker(data_dir).exists());
    ensure!(!is_forced, "it is being forced, so no peer has its data");
    let is_learner = known.members.iter().any(|own| own.id == known.identity.member_id && own.is_learner);
    ensure!(
        !(is_learner && dir.join(replica_file::NAME).exists()),
        "it is a replica, and a repair causes an election. Replace it, or delete member/replica to allow the repair. \
         If its voters are lost, restore a backup"
    );
    let is_dispensable = || has_quorum_without(&known, dir.join(TWO_COPIES_MARKER).exists());
    ensure!(is_dispensable(), "the other members have no quorum without it");
    reserve::release(dir);
    History::read(dir).add(now, reason)?;
    let decided = dir.join(REPAIR_MARKER);
    files::write_atomic(&decided, 0o600, b"")
        .with_context(|| format!("cannot write {}", decided.display()))?;
    // Of this and `set_two_copies`, at least one sees the other's marker.
    if !is_dispensable() {
        fs::remove_file(&decided).and_then(|()| files::sync_dir(dir))?;
        bail!("it has gone alone meanwhile");
    }
    Ok(true)
}

/// A witness counts only if the peer has every committed entry.
fn has_quorum_without(known: &InitialPeers, has_two_copies: bool) -> bool {
    let voters = || known.members.iter().filter(|member| !member.is_learner);
    let witnesses = usize::from(has_two_copies);
    let others = voters().filter(|voter| voter.id != known.identity.member_id).count();
    others + witnesses > (voters().count() + witnesses) / 2
}

/// Call this with `false` before the member goes alone. That fails if a repair has been decided.
pub(super) fn set_two_copies(dir: &Path, has_two_copies: bool) -> io::Result<()> {
    let marker = dir.join(TWO_COPIES_MARKER);
    if has_two_copies {
        return files::write_synced(&marker, 0o600, b"").and_then(|()| files::sync_dir(dir));
    }
    if marker.try_exists()? {
        fs::remove_file(marker)?;
    }
    files::sync_dir(dir)?;
    match dir.join(REPAIR_MARKER).try_exists()? {
        true => Err(io::Error::other("the member is about to repair itself")),
        false => Ok(()),
    }
}

/// Carries out a pending repair, and makes disk space for it. Call it before storage is opened, and keep the result
/// until the member is ready.
pub(super) fn run_pending(
    config: &Config,
    client: &::peers::Client,
    metrics: &Metrics,
    hosting: &Hosting,
) -> Result<Option<WatchdogPings>> {
    let storage = &config.storage;
    let Some(dir) =
        PROCESS.lock().unwrap_or_else(PoisonError::into_inner).clone().filter(|_| !hosting.is_embedded())
    else {
        return quarantine_if_decided(config, metrics).map(|()| None);
    };
    // systemd's watchdog keeps running when a member that was ready re-executes itself.
    let pings = match dir.join(REPAIR_MARKER).exists() {
        true => ServiceManager::from_environment(|name| env::var_os(name)).ping_until_dropped(client),
        false => None,
    };
    quarantine_if_decided(config, metrics)?;
    let mut reclaimer = Reclaimer::new(storage, client);
    let first = InitialPeers::read(&files::first_peers(&storage.data_dir)).ok().flatten();
    let is_recovering = first.is_some_and(|first| first.origin == Origin::Recovering);
    if is_recovering && !has_wal(&storage.data_dir, storage.wal_dir.as_deref()) {
        reclaimer.make_space();
    }
    reclaimer.monitor().context("cannot start the thread that checks the free disk space")?;
    Ok(pings)
}

/// Whether [`run_pending`] will find corrupt files, whose disk a thread then monitors.
pub(super) fn has_corrupt_files(config: &Config) -> bool {
    files::member(&config.storage.data_dir).join(REPAIR_MARKER).exists()
        || Quarantine::roots(&config.storage).into_iter().any(|root| size_of_files(&root) > 0)
}

fn quarantine_if_decided(config: &Config, metrics: &Metrics) -> Result<()> {
    let (path, wal_dir) = (&config.storage.data_dir, config.storage.wal_dir.as_deref());
    let latest = History::read(&files::member(path)).latest();
    metrics.last_repair_seconds.set(i64::try_from(latest).unwrap_or(i64::MAX));
    quarantine(path, wal_dir)
}

/// Carries out the latest repair, unless it is complete.
pub(super) fn quarantine(path: &Path, wal_dir: Option<&Path>) -> Result<()> {
    quarantine_on(Arc::new(OsDisk), path, wal_dir, History::read(&files::member(path)).latest())
}

/// Carries out the repair that was decided at `time`, unless it is complete.
fn quarantine_on(disk: Arc<dyn Disk>, path: &Path, wal_dir: Option<&Path>, time: u64) -> Result<()> {
    let dir = files::member(path);
    let decided = dir.join(REPAIR_MARKER);
    if !decided.exists() {
        return Ok(());
    }
    let data_dir = DataDir::open_on(Arc::clone(&disk), path, wal_dir)?;
    let known = peers::read(&dir)?
        .with_context(|| format!("{} is there, but no peers are known", decided.display()))?;
    // The marker must be durable before a file is moved, and its writer may have been killed before the sync.
    data_dir.sync_entries()?;
    let quarantine = Quarantine::of(path, wal_dir, time);
    quarantine.take(&*disk, &data_dir).context("cannot quarantine the corrupt files")?;
    data_dir.sync_entries()?;
    known.keep_on(&*disk, &data_dir.first_peers_file())?;
    disk.remove(&decided).with_context(|| format!("cannot remove {}", decided.display()))?;
    data_dir.sync_entries()?;
    warn!(path = %quarantine.database.display(), "put the damaged files aside; the member does not vote until it has caught up");
    Ok(())
}

/// The initial peers of a member that has quarantined its files and has no new log yet.
pub(super) fn in_progress(data_dir: &DataDir) -> Option<InitialPeers> {
    InitialPeers::read(&data_dir.first_peers_file()).ok()?.filter(|first| first.origin == Origin::Recovering)
}

/// Call this before the member forces a new cluster, or starts as a new member. Its quorum then no longer proves that
/// the cluster has the data of quarantined files.
pub(super) fn keep_quarantines(data_dir: &DataDir) -> Result<()> {
    Quarantine::keep_all(&Quarantine::locked_roots(data_dir)?)
}

/// After the member has caught up, only the files of the last repair are kept.
pub(super) fn remove_old_quarantines(data_dir: &DataDir) {
    // An error means that the directory is gone, which stops the member.
    if let (Ok(member), Ok(roots)) =
        (data_dir.locked(data_dir.member().path()), Quarantine::locked_roots(data_dir))
    {
        Quarantine::remove_older(&roots, History::read(&member).latest());
    }
}

#[cfg(test)]
mod tests {
    use api::graven::MemberRecord;
    use harness::fake_disk::directory::{self, Tree};
    use replication::Identity;

    use super::*;

    /// The directory of member 1, in a cluster with one letter for each voter or learner.
    fn among(letters: &str) -> tempfile::TempDir {
        let member = |(id, letter)| MemberRecord {
            id,
            is_learner: letter == 'L',
            peer_urls: vec![format!("unix://{id}")],
            ..MemberRecord::default()
        };
        let (identity, members) =
            (Identity { cluster_id: 7, member_id: 1 }, (1..).zip(letters.chars()).map(member).collect());
        let dir = tempfile::tempdir().unwrap();
        InitialPeers { identity, origin: Origin::Recovering, members }
            .keep(&dir.path().join(peers::FILE))
            .unwrap();
        dir
    }

    #[test]
    fn repairs_only_if_the_others_have_a_quorum() {
        for (letters, repairs) in
            [("V", false), ("VV", false), ("VLL", false), ("VVL", false), ("LV", true), ("VVV", true)]
        {
            let dir = among(letters);
            assert_eq!(decide(dir.path(), "a page", 1).unwrap_or(false), repairs, "{letters}");
            assert_eq!(dir.path().join(REPAIR_MARKER).exists(), repairs, "{letters}");
        }
    }

    #[test]
    fn a_replica_repairs_itself_only_after_its_promotion() {
        for (letters, repairs) in [("LVV", false), ("VVV", true)] {
            let dir = among(letters);
            fs::write(dir.path().join(replica_file::NAME), "{}").unwrap();
            assert_eq!(decide(dir.path(), "a page", 1).is_ok(), repairs, "{letters}");
        }
    }

    #[test]
    fn one_of_two_voters_keeps_its_corrupt_files() {
        let corruption = replication::Error::StateBehindLog { applied: 0, first: 9 };
        assert!(schedule(among("VVV").path(), &corruption));
        let dir = among("VV");
        assert!(!schedule(dir.path(), &corruption) && !dir.path().join(REPAIR_MARKER).exists());
        assert!(decide(dir.path(), "a page", 1).unwrap_err().to_string().contains("no quorum without it"));
    }

    #[test]
    fn with_a_witness_only_a_member_that_is_not_alone_repairs_itself() {
        for (letters, has_two_copies, repairs) in
            [("VV", true, true), ("VV", false, false), ("VL", true, false)]
        {
            let dir = among(letters);
            set_two_copies(dir.path(), true).unwrap();
            set_two_copies(dir.path(), has_two_copies).unwrap();
            assert_eq!(decide(dir.path(), "a page", 1).is_ok(), repairs, "{letters} {has_two_copies}");
            assert_eq!(set_two_copies(dir.path(), false).is_err(), repairs, "it must not go alone anymore");
        }
    }

    #[test]
    fn a_member_that_is_being_forced_keeps_its_corrupt_files() {
        let data_dir = tempfile::tempdir().unwrap();
        let dir = files::member(data_dir.path());
        fs::create_dir(&dir).unwrap();
        fs::copy(among("VV").path().join(peers::FILE), dir.join(peers::FILE)).unwrap();
        set_two_copies(&dir, true).unwrap();
        fs::write(files::force::marker(data_dir.path()), "").unwrap();
        assert!(decide(&dir, "a page", 1).unwrap_err().to_string().contains("being forced"));
    }

    #[test]
    fn a_repair_releases_the_reserved_space() {
        let dir = among("VVV");
        reserve::keep(dir.path());
        let file = dir.path().join("repair-reserve");
        assert_eq!(fs::metadata(&file).unwrap().len(), 64 << 10);
        assert!(decide(dir.path(), "a page", 1).unwrap() && !file.exists());
    }

    #[test]
    fn a_quarantine_survives_a_power_cut_at_any_point() {
        let peers = fs::read_to_string(among("VVV").path().join(peers::FILE)).unwrap();
        let marker = files::new_marker();
        for (wal_dir, log, moved) in
            [(None, "member/wal", "member/damaged/5/wal"), (Some("log"), "log", "log/damaged/5/wal")]
        {
            let tree = |db: &str, log: &str, (other, text): (&str, &str)| {
                let mut tree = directory::tree(&[
                    ("member/GRAVEN", &marker),
                    ("member/peers", &peers),
                    (db, "database"),
                    (other, text),
                ]);
                let log_files = ["0000000000000001.wal", "0000000000000002.wal", files::RESTORED];
                tree.extend(log_files.map(|name| (format!("{log}/{name}"), name.to_owned())));
                tree
            };
            let old = tree("member/db", log, (&format!("{log}/0000000000000003.spare"), "spare"));
            let new = tree("member/damaged/5/db", moved, ("member/first-peers", &peers));
            let start = |disk, root: &Path| {
                quarantine_on(disk, root, wal_dir.map(|dir| root.join(dir)).as_deref(), 5)
            };
            let repair = |disk: Arc<dyn Disk>, root: &Path| {
                let decided = files::member(root).join(REPAIR_MARKER);
                if files::database(root).exists() && !decided.exists() {
                    files::write_atomic_on(&*disk, &decided, 0o600, b"")?;
                }
                start(disk, root)
            };
            directory::at_every_operation(&old, repair, |disk, root, is_complete| {
                start(disk, root).unwrap();
                let mut found: Tree = directory::read(root);
                found.retain(|name, _| !["member/repair.new", "log/LOCK"].contains(&name.as_str()));
                assert!(found == new || (found == old && !is_complete), "{found:#?}");
            });
        }
    }

    #[test]
    fn limits_repairs_per_hour() {
        let dir = among("VVV");
        let decided = [10_000, 10_000, 10_001, 10_100, 13_599, 13_600]
            .map(|now| decide(dir.path(), "a\npage", now).is_ok());
        assert_eq!(decided, [true, true, true, false, false, true]);
        assert_eq!(History::read(dir.path()).latest(), 13_600);
    }
}
