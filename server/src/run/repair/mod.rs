//! Self-repair: a member whose database or log is corrupt quarantines both, and gets the state from its peers.
//!
//! ```text
//!   member/peers      this member's identity and its peers, stored outside both      peers.rs
//!   member/repairs    one line per detected corruption: time and cause               here
//!   member/two-copies marker: the cluster has a witness, and this member is not alone
//!   member/repair     marker: a repair has begun, and not all files are moved yet
//!   member/damaged/   the corrupt files, by time of repair; never read again         quarantine.rs
//!                     deleted if the disk needs their space                          reclaimer.rs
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

mod peers;
mod quarantine;
mod reclaimer;
mod reserve;
mod restart;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{env, fs, io};

use anyhow::{Context as _, Result, bail, ensure};
use base::files::{self, Disk, OsDisk};
use base::text::since_epoch;
use base::threads::lock;
use quarantine::Quarantine;
use reclaimer::Reclaimer;
pub(super) use reclaimer::size_of_files;
pub(super) use restart::{check_executable, exec, open_pipe, read_flags};
use rustix::io::Errno;
use state::data_dir::{DataDir, has_wal};
use state::storage::StorageError;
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
    *lock(&PROCESS) = directory(config);
}

/// The `member` directory, if the member may be repaired. With `--force-new-cluster` there is no other copy of the data.
pub(super) fn directory(config: &Config) -> Option<PathBuf> {
    (!config.cluster.force_new).then(|| config.storage.data_dir.join("member"))
}

/// Re-executes the process for a repair. Returns only if the failure is not corruption, or the cluster cannot repair
/// it.
pub(super) fn attempt(failure: &(dyn Error + 'static)) {
    let process = lock(&PROCESS);
    if process.as_deref().is_some_and(|dir| schedule(dir, failure)) {
        let reason = logging::error_chain(failure);
        error!(error = reason, "storage is damaged; the member restarts to take the state of its peers");
        let error = restart::exec(|| {});
        error!(%error, "cannot restart; the next start repairs the member");
    }
}

/// Makes the next start repair the member. False if the failure is not corruption, or the cluster cannot repair it.
pub(super) fn schedule(dir: &Path, failure: &(dyn Error + 'static)) -> bool {
    if !is_corruption(failure) {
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
    reserve::release_reserve(dir);
    History::read(dir).add(now, reason)?;
    let decided = dir.join(REPAIR_MARKER);
    files::write_atomic(&decided, b"").with_context(|| format!("cannot write {}", decided.display()))?;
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
        return files::write_synced(&marker, b"").and_then(|()| files::sync_dir(dir));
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
    let Some(dir) = lock(&PROCESS).clone().filter(|_| !hosting.is_embedded()) else {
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

/// Decides which errors mean that stored bytes are wrong or missing. A new state would not fix a failed write, a full
/// disk, a newer format, another member's files or an undecodable entry.
fn is_corruption(failure: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(failure), |error| (*error).source()).any(|error| {
        error.downcast_ref().is_some_and(of_storage)
            || error.downcast_ref().is_some_and(of_engine)
            || error.downcast_ref().is_some_and(of_log)
            || error.downcast_ref().is_some_and(of_replication)
    })
}

fn of_storage(error: &StorageError) -> bool {
    match error {
        StorageError::Log(error) => of_replication(error),
        other => matches!(other, StorageError::DataLost { .. }),
    }
}

/// An inconsistency between intact pages may be a bug that every member hits at the same entry, so it triggers no
/// repair.
fn of_engine(error: &engine::Error) -> bool {
    use engine::Error::{Damaged, Foreign, Io};
    match error {
        Io { operation, source, .. } => is_unreadable(operation, source),
        other => matches!(other, Damaged { .. } | Foreign(_)),
    }
}

fn of_log(error: &wal::Error) -> bool {
    use wal::Error::{Damaged, Io, Misplaced, MissingSegment};
    match error {
        Io { operation, source, .. } => is_unreadable(operation, source),
        other => matches!(other, Damaged(_) | MissingSegment { .. } | Misplaced { .. }),
    }
}

fn of_replication(error: &replication::Error) -> bool {
    use replication::Error::{LogBehindCommit, LogBehindState, StateBehindLog, TermMismatch, Wal};
    match error {
        Wal(error) => of_log(error),
        other => matches!(
            other,
            LogBehindCommit { .. } | LogBehindState { .. } | StateBehindLog { .. } | TermMismatch { .. }
        ),
    }
}

/// A bad sector, a file system checksum error, or a truncated file.
fn is_unreadable(operation: &str, error: &io::Error) -> bool {
    let is_bad = matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::NODATA));
    operation == "read" && (is_bad || error.kind() == io::ErrorKind::UnexpectedEof)
}

/// Each repair costs the cluster an election and a snapshot.
const MAX_REPAIRS_PER_HOUR: usize = 3;
const HOUR_SECONDS: u64 = 3600;

/// `member/repairs` has one line for each repair: its Unix time and its reason. Other lines are ignored.
struct History {
    path: PathBuf,
    text: String,
}

impl History {
    fn read(dir: &Path) -> History {
        let path = dir.join("repairs");
        History { text: String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned(), path }
    }

    /// The time of the last repair, or 0.
    fn latest(&self) -> u64 {
        self.times().max().unwrap_or(0)
    }

    /// The times name directories, so they increase even if the clock goes back.
    fn add(&self, now: u64, reason: &str) -> Result<()> {
        let (recent, path) = (
            self.times().filter(|time| now.saturating_sub(*time) < HOUR_SECONDS).count(),
            self.path.display(),
        );
        ensure!(
            recent < MAX_REPAIRS_PER_HOUR,
            "it has done so {recent} times within an hour: check the disk, then delete {path}"
        );
        let line = format!("{} {}\n", now.max(self.latest().saturating_add(1)), reason.replace('\n', " "));
        let lines: Vec<_> = self.text.lines().chain([line.as_str()]).collect();
        base::files::write_atomic(&self.path, lines.join("\n").as_bytes())
            .with_context(|| format!("cannot write {path}"))
    }

    fn times(&self) -> impl Iterator<Item = u64> {
        self.text.lines().filter_map(|line| line.split_once(' ')?.0.parse().ok())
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
        reserve::keep_reserve(dir.path());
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
                    files::write_atomic_on(&*disk, &decided, b"")?;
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

    #[test]
    fn only_wrong_or_missing_bytes_are_corruption() {
        let io = |operation, errno: Errno| engine::Error::Io {
            file: String::new(),
            operation,
            offset: 0,
            source: errno.into(),
        };
        let cases: [(anyhow::Error, bool); 7] = [
            (io("read", Errno::IO).into(), true),
            (replication::Error::StateBehindLog { applied: 0, first: 9 }.into(), true),
            (io("read", Errno::NOMEM).into(), false),
            (engine::Error::Inconsistent { file: String::new(), reason: String::new() }.into(), false),
            (io("write", Errno::IO).into(), false),
            (engine::Error::NewerFormat { found: 9, supported: 1 }.into(), false),
            (replication::Error::Wiped { member: 1 }.into(), false),
        ];
        for (error, expected) in cases {
            let error = error.context("cannot open");
            assert_eq!(is_corruption(error.as_ref()), expected, "{error:#}");
        }
    }
}
