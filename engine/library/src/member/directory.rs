//! Locks the data directory, waits for that lock, and rejects those that only the server can use. Systems on which a
//! store would not be safe are rejected before any file is created.
//!
//! The directory must belong to a sole member. A write to any other would make it differ from its peers.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::graven::MemberRecord;
use base::files;
use engine::LockQueue;
use entries::{LoggedChange, MarkerFile};
use rustix::io::Errno;
use state::cluster;
use state::cluster::{Effect, Membership};
use state::data_dir::{DataDir, DataDirError, ID_FILE, Ownership, Writers};

use super::failures::{Paths, corrupt, io_error, unusable};
use super::{Error, Settings};

/// The entries of `member/` that exist while the server moves files.
const UNFINISHED: [(&str, &str); 2] = [
    (
        "converting",
        "a conversion from or to etcd's format is not finished; start graven on the directory once",
    ),
    ("repair", SELF_REPAIR),
];

const SELF_REPAIR: &str =
    "a self-repair is not finished; start graven on the directory, with its peers running";

/// Creates the directory if the options allow that. A rejected directory is unchanged.
pub(super) fn lock(paths: &Paths, options: &Settings) -> Result<DataDir, Error> {
    check_platform(&paths.dir, options.is_read_only)?;
    let wal_dir = options.wal_dir.as_deref();
    if let Some(wal_dir) = wal_dir {
        check_platform(wal_dir, options.is_read_only)?;
    }

    if options.is_shared {
        check_local(&files::member(&paths.dir))?;
    }
    // The plan must see which directories do not exist yet. An attempt that fails may have created some.
    let ownership = (!options.is_read_only).then(|| Ownership::plan(&paths.dir, wal_dir));
    if ownership.as_ref().is_some_and(|ownership| ownership.locks_owner_out(&paths.dir, options.file_mode)) {
        let reason = "it belongs to another user, who could not open the files that this process would create; run as \
                      that user, or as root with CAP_CHOWN and CAP_DAC_OVERRIDE";
        return Err(unusable(files::member(&paths.dir), reason));
    }
    let data_dir = wait_for_lock(&paths.dir, options, || try_lock(paths, options))?;
    if wal_dir.is_some() {
        reject_log_of_other_store(paths)?;
    }
    // The directories get their owner before the log creates a file in them.
    if let Some(ownership) = ownership {
        ownership.apply();
    }
    let data_dir = data_dir.for_library(options.file_mode).map_err(|cause| error(paths, cause))?;

    let recovering = MarkerFile::Recovering.name();
    let log_files = options.wal_io.list(&paths.log).map_err(io_error(&paths.log))?;
    if log_files.contains(&recovering) {
        return Err(unusable(paths.log.join(recovering), SELF_REPAIR));
    }
    Ok(data_dir)
}

fn try_lock(paths: &Paths, options: &Settings) -> Result<DataDir, Error> {
    let member = files::member(&paths.dir);
    for (name, reason) in UNFINISHED {
        if exists(&member.join(name)) {
            return Err(unusable(member.join(name), reason));
        }
    }
    // Locking would create a file in a wrong log directory. It rejects an unfinished restore before that.
    if exists(&paths.database) && !may_have_log(paths, options) && !exists(&member.join(files::UNFINISHED)) {
        return Err(no_log(paths));
    }
    if (options.is_read_only || !options.creates) && !has_member(paths, options) {
        return Err(Error::NotFound { path: paths.dir.clone() });
    }

    let wal_dir = options.wal_dir.as_deref();
    let locked = if options.is_read_only {
        let writers = if options.is_shared { Writers::NotSharing } else { Writers::All };
        DataDir::open_read_only(&paths.dir, wal_dir, writers)
    } else {
        let open = if options.is_shared { DataDir::open_shared } else { DataDir::open_on };
        open(Arc::clone(&options.disk), &paths.dir, wal_dir)
    };
    locked.map_err(|cause| error(paths, cause))
}

/// The library compares the ids before it waits for the lock. Another store may have created its log meanwhile.
pub(super) fn reject_log_of_other_store(paths: &Paths) -> Result<(), Error> {
    let Ok(log_id) = std::fs::read(paths.log.join(ID_FILE)) else { return Ok(()) };
    let is_own = match std::fs::read(files::member(&paths.dir).join(ID_FILE)) {
        Ok(own_id) => own_id == log_id,
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    };
    if is_own {
        return Ok(());
    }
    let log = paths.log.display();
    let reason = format!("{log} holds the log of another store; give each store its own log directory");
    Err(unusable(&paths.dir, reason))
}

/// Only the lock on `member/` keeps out a second sharing writer. NFS and others grant the lock on a directory without
/// asking their server, so a writer on another machine would get it too.
fn check_local(member: &Path) -> Result<(), Error> {
    let nearest = member.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let opened = std::fs::File::open(nearest).map_err(io_error(nearest))?;
    if engine::OsFile::is_local(&opened) {
        return Ok(());
    }
    let reason = "a store can be shared only on ext4, XFS, btrfs, F2FS, bcachefs, ZFS, tmpfs or overlayfs";
    Err(unusable(nearest, reason))
}

/// A member exists once it has a log. Also true for what locking rejects with a better reason, such as etcd's data.
fn has_member(paths: &Paths, options: &Settings) -> bool {
    if may_have_log(paths, options) {
        return true;
    }
    let contents = files::Contents::of(&paths.dir, options.wal_dir.as_deref());
    matches!(contents, Ok(files::Contents::Etcd { .. } | files::Contents::Unusable(_)))
}

/// Also true after an error, which the opening then reports.
fn may_have_log(paths: &Paths, options: &Settings) -> bool {
    wal::exists(&paths.log, &*options.wal_io).unwrap_or(true)
}

pub(super) fn error(paths: &Paths, error: DataDirError) -> Error {
    match error {
        DataDirError::Locked { path, .. } => Error::Locked { path, timeout: Duration::ZERO },
        DataDirError::NotADirectory { path } => unusable(path, "it is not a directory"),
        DataDirError::Foreign { path, found, owner } => {
            let remedy = "convert it by starting graven once with --adopt-etcd-data";
            unusable(path.join(found), format!("the directory belongs to {owner}; {remedy}"))
        }
        DataDirError::DamagedMarker { ref file, .. } => corrupt(file, &error),
        DataDirError::Newer { ref path, .. } => unusable(files::marker(path), &error),
        DataDirError::NoLog { .. } => no_log(paths),
        DataDirError::Io { path, source, .. } if source.kind() == std::io::ErrorKind::InvalidData => {
            unusable(path, source)
        }
        DataDirError::Io { ref path, .. } => Error::io(path.clone(), &error),
    }
}

/// Rejects a member that is joining a cluster. Such a member stores its peers before it creates its log.
pub(super) fn reject_joiner(paths: &Paths) -> Result<(), Error> {
    match peer_files(paths).find(|file| exists(file)) {
        Some(file) => Err(in_cluster(&paths.dir, &listed_in(&file))),
        None => Ok(()),
    }
}

/// Whether the member has had peers. It may have removed them since.
pub(super) fn has_peer_file(paths: &Paths) -> bool {
    peer_files(paths).any(|file| exists(&file))
}

pub(super) fn peer_files(paths: &Paths) -> impl Iterator<Item = PathBuf> {
    [files::first_peers(&paths.dir), files::member(&paths.dir).join("peers")].into_iter()
}

pub(super) fn no_log(paths: &Paths) -> Error {
    let reason = format!(
        "{} holds no log, so the state is incomplete; name the log's directory if it is elsewhere, or restore the log",
        paths.log.display()
    );
    unusable(&paths.database, reason)
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// The pause of the first waiter. The lock is unused for half of it, on average.
const FIRST_PAUSE: Duration = Duration::from_micros(50);
/// The further pause for each earlier waiter. Opening and closing a store takes longer than this.
const PAUSE_PER_WAITER: Duration = Duration::from_micros(500);
/// It must be far below the time after which [`LockQueue`] takes a waiter for stopped.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// While the queue does not move, the pause grows to this fraction of that time, up to [`MAX_BACKOFF`].
const BACKOFF_DIVISOR: u32 = 64;
const MAX_BACKOFF: Duration = Duration::from_millis(10);

/// Repeats `try_lock` while it fails with [`Error::Locked`], in turn with the other waiters for `dir`.
fn wait_for_lock<T>(
    dir: &Path,
    options: &Settings,
    try_lock: impl Fn() -> Result<T, Error>,
) -> Result<T, Error> {
    if options.lock_timeout.is_zero() {
        return try_lock();
    }
    // A sharing reader must not wait behind writers that only wait for each other.
    if options.is_shared && options.is_read_only {
        match try_lock() {
            Err(Error::Locked { .. }) => {}
            result => return result,
        }
    }

    let started = Instant::now();
    let mut queue = None;
    let mut last_position = 0;
    let mut last_move = started;
    loop {
        let now = (options.wall_clock)();
        // A directory that does not exist yet has no queue, and no holder either.
        if queue.is_none() {
            queue = LockQueue::join(dir, now).ok();
        }
        let position = queue.as_mut().map_or(0, |queue| queue.poll(now));
        let time_left = options.lock_timeout.saturating_sub(started.elapsed());

        // The last attempt ignores the queue, so the error always means that the lock was held.
        if position == 0 || time_left.is_zero() {
            match try_lock() {
                Err(Error::Locked { .. }) if !time_left.is_zero() => {}
                result => return result,
            }
        }

        if position != last_position {
            last_position = position;
            last_move = Instant::now();
        }
        std::thread::sleep(pause(position, last_move.elapsed()).min(time_left));
    }
}

fn pause(position: usize, since_last_move: Duration) -> Duration {
    let for_waiters = PAUSE_PER_WAITER.saturating_mul(u32::try_from(position).unwrap_or(u32::MAX));
    let backoff = (since_last_move / BACKOFF_DIVISOR).min(MAX_BACKOFF);
    (FIRST_PAUSE + for_waiters).max(backoff).min(MAX_PAUSE)
}

/// Fails if this system cannot keep a store in `dir`, which need not exist. On Linux it makes no system call.
pub(crate) fn check_platform(dir: &Path, is_read_only: bool) -> Result<(), Error> {
    let open_nearest = || {
        let nearest = dir.ancestors().find(|dir| dir.is_dir());
        File::open(nearest.unwrap_or(Path::new(".")))
    };
    let sync = || open_nearest()?.sync_all();
    let lock = || match open_nearest()?.try_lock_shared() {
        Err(TryLockError::Error(error)) => Err(error),
        Ok(()) | Err(TryLockError::WouldBlock) => Ok(()),
    };
    match problem(std::env::consts::OS, is_read_only, sync, lock) {
        Some(reason) => Err(Error::Unusable { path: dir.to_owned(), reason: reason.to_owned() }),
        None => Ok(()),
    }
}

/// Why `system` cannot keep a store, if it cannot. Other errors of `sync` and `lock` are left to the opening.
fn problem(
    system: &str,
    is_read_only: bool,
    sync: impl Fn() -> io::Result<()>,
    lock: impl Fn() -> io::Result<()>,
) -> Option<&'static str> {
    let writes = !is_read_only;
    match system {
        "openbsd" if writes => Some(
            "on OpenBSD a memory map may not show what is written to its file, so a store can only be opened read-only",
        ),
        "macos" | "ios" if writes && sync().is_err_and(|error| is_unsupported(&error)) => Some(
            "its file system rejects F_FULLFSYNC, as SMB does, so no write would be durable; use a local disk",
        ),
        "android" if lock().is_err_and(|error| is_unsupported(&error)) => Some(
            "files cannot be locked on Android with this version of Rust or this file system, so a second process \
             could corrupt the store",
        ),
        _ => None,
    }
}

fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported || Errno::from_io_error(error) == Some(Errno::NOTSUP)
}

/// Whether `id` is the only member, and a voter.
pub(super) fn is_sole(membership: &Membership, id: u64) -> bool {
    matches!(&membership.members[..], [member] if member.id == id && !member.is_learner)
}

/// Fails unless `id` is the only member once it has applied the changes in its log.
pub(super) fn check_sole(
    paths: &Paths,
    stored: Membership,
    changes: &[LoggedChange],
    id: u64,
) -> Result<(), Error> {
    let membership = after_changes(stored, changes, id);
    if is_sole(&membership, id) { Ok(()) } else { Err(in_cluster(&paths.dir, &membership.members)) }
}

/// Like [`check_sole`], for a store that has applied the whole log.
pub(super) fn check_replayed(paths: &Paths, store: &engine::Store, id: u64) -> Result<(), Error> {
    // A crash right after the log was created has left no entry, and no member.
    if store.applied().index == 0 {
        return Ok(());
    }
    let members = Membership::load(store.contents()).map_err(|error| paths.of_engine(error))?;
    check_sole(paths, members, &[], id)
}

/// The membership that `id` reaches from its own log, without a peer.
fn after_changes(mut membership: Membership, changes: &[LoggedChange], id: u64) -> Membership {
    for logged in changes {
        // The only voter commits its whole log.
        let is_only_voter = membership.voters().map(|voter| voter.id).eq([id]);
        if !logged.is_committed && !is_only_voter {
            break;
        }
        match cluster::validate(&membership, &logged.change, usize::MAX) {
            Ok(Effect::Upsert(member)) => {
                membership.members.retain(|other| other.id != member.id);
                membership.members.push(member);
            }
            Ok(Effect::Remove(removed)) => {
                membership.members.retain(|other| other.id != removed);
                membership.removed.push(removed);
            }
            // An invalid change has no effect.
            Err(_) => {}
        }
    }
    membership
}

fn in_cluster(dir: &Path, members: &[MemberRecord]) -> Error {
    let describe = |member: &MemberRecord| {
        let role = if member.is_learner { "learner " } else { "" };
        match member.name.as_str() {
            "" => format!("{role}{:x}", member.id),
            name => format!("{role}{name}={:x}", member.id),
        }
    };
    Error::InCluster { path: dir.to_owned(), members: members.iter().map(describe).collect() }
}

/// The members in `member/first-peers` or `member/peers`. Empty if the file is unreadable: they only serve a message.
fn listed_in(file: &Path) -> Vec<MemberRecord> {
    let read = || {
        let text = std::fs::read(file).ok()?;
        let members: nojson::RawJsonOwned = cluster::json::field(&text, "members")?;
        cluster::members_from_json(members.text().as_bytes())
    };
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_system_that_lacks_a_call_is_rejected_with_the_reason() {
        for (system, is_read_only, errno, expected) in [
            ("openbsd", false, None, Some("memory map")),
            ("openbsd", true, None, None),
            ("macos", false, Some(Errno::NOTSUP), Some("F_FULLFSYNC")),
            ("macos", true, Some(Errno::NOTSUP), None),
            ("macos", false, Some(Errno::ACCESS), None),
            ("android", true, Some(Errno::NOSYS), Some("locked")),
            ("android", false, None, None),
            ("linux", false, Some(Errno::NOTSUP), None),
        ] {
            let call = || errno.map_or(Ok(()), |errno| Err(errno.into()));
            let found = problem(system, is_read_only, call, call);
            let names_it =
                found.zip(expected).map_or(found == expected, |(found, word)| found.contains(word));
            assert!(names_it, "{system} {is_read_only} {errno:?}: {found:?}");
        }
    }
}
