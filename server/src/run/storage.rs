//! Opens the data directory, the log and the database, and checks that they belong together.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use replication::{Identity, Limits, LogOpener};
use tracing::{error, info, warn};

use super::bootstrap::{self, InitialPeers, Origin};
use super::repair::{self, DataLost};
use super::start_log;
use crate::config::{Config, MemberSource, StartOptions};
use crate::data_dir::{self, DataDir};
use crate::limits::batch_bytes;
use crate::logging;
use crate::memory;
use crate::metrics::Metrics;
use crate::wal_method;

/// A member's log and database. The log is not replayed yet.
pub(super) struct Opened {
    pub(super) data_dir: DataDir,
    pub(super) io: Arc<dyn wal::Io>,
    pub(super) replication: replication::Config,
    pub(super) store: engine::Store,
    pub(super) opener: LogOpener,
    pub(super) first: InitialPeers,
}

/// Locks the data directory, and bootstraps a member if it is new. `entered` is the result of `--auto-join`.
pub(super) fn open(
    config: &Config,
    options: StartOptions,
    client: &peers::Client,
    metrics: &Metrics,
    entered: Option<InitialPeers>,
) -> Result<Opened> {
    let is_restart = has_log(config);
    let is_forced = config.cluster.force_new && is_restart;
    let (data_dir, mut first) = lock_directory(config, options, client, entered)?;
    let io: Arc<dyn wal::Io> = Arc::new(wal::OsIo::new());
    let mut replication = replication_config(config, &first, &data_dir);
    let stored = Stored::find(&data_dir, &*io)?;
    replication.wal.method = wal_method::choose(
        &config.storage.wal_method,
        data_dir.wal_dir(),
        &data_dir.wal_method_file(),
        &*io,
        &metrics.wal_probe_median_seconds,
        Instant::now,
    );
    let (store, opener) =
        open_log_and_database(&replication, Arc::clone(&io), &data_dir, &stored, config.storage.lock_memory)?;
    let Identity { cluster_id, member_id } = opener.identity();
    let opener = reject_foreign_database(&store, opener, first.origin, &data_dir)?;
    first.adopt(opener.identity());
    if is_forced {
        first.confirm(&data_dir.first_peers_file())?;
        replication.force_new_cluster = Some(crate::cluster::promotion_context(member_id));
        warn!("forcing a new cluster of this member alone; start it without --force-new-cluster from now on");
    }
    if first.origin != Origin::Unconfirmed && lists_member(&store, member_id)? {
        InitialPeers::forget(&data_dir.first_peers_file())?;
    }
    if let Some(reason) = store.open_info().fell_back {
        warn!(
            path = %data_dir.engine_file().display(),
            generation = store.open_info().generation,
            reason,
            "one of the two states in the database can't be read; opened the other"
        );
    }
    info!(
        member_id = %format_args!("{member_id:x}"),
        cluster_id = %format_args!("{cluster_id:x}"),
        applied_index = store.applied().index,
        revision = store.revision(),
        "opened data directory"
    );
    start_log::local_member(config, opener.identity(), is_restart);
    Ok(Opened { data_dir, io, replication, store, opener, first })
}

fn has_log(config: &Config) -> bool {
    data_dir::has_wal(&config.storage.data_dir, config.storage.wal_dir.as_deref())
}

/// A member without a log finds its cluster before it creates the directory, so that a failure leaves nothing behind.
/// An existing directory is locked first, so that no peer is contacted for a directory that is etcd's or in use.
fn lock_directory(
    config: &Config,
    options: StartOptions,
    client: &peers::Client,
    entered: Option<InitialPeers>,
) -> Result<(DataDir, InitialPeers)> {
    let (path, wal_dir) = (&config.storage.data_dir, config.storage.wal_dir.as_deref());
    let take = || DataDir::open(path, wal_dir);
    if has_log(config) {
        if matches!(config.cluster.bootstrap.source, MemberSource::Service(_)) {
            warn!("discovery token is ignored since cluster already initialized; valid logs are found");
        }
        let taken = take()?;
        let first = InitialPeers::read(&taken.first_peers_file());
        let first = first.or_else(|corrupt| repair::known_peers(&taken).map(Some).ok_or(corrupt))?;
        return Ok((taken, first.unwrap_or_else(|| bootstrap::single_member(config))));
    }
    let taken = path.join("member").exists().then(take).transpose()?;
    let first = taken
        .as_ref()
        .and_then(repair::in_progress)
        .or(entered)
        .map_or_else(|| bootstrap::begin(config, options, client), Ok)?;
    let taken = taken.map_or_else(take, Ok)?;
    if first.origin != Origin::Recovering && !taken.engine_file().exists() {
        repair::remove_peers_file(&taken)?;
    }
    first.keep(&taken.first_peers_file())?;
    Ok((taken, first))
}

/// The state of the files before the disk is measured (which creates a file) and the log is opened (which needs the
/// measurement).
struct Stored {
    applied: replication::Position,
    /// The data up to this revision came from a restore, and is not in the log.
    restored: Option<i64>,
}

impl Stored {
    /// Fails if the log is missing or the database is unreadable. Writes nothing.
    fn find(data_dir: &DataDir, io: &dyn wal::Io) -> Result<Stored> {
        let path = data_dir.engine_file();
        let cannot_open = || format!("cannot open {}", path.display());
        let has_log = wal::exists(data_dir.wal_dir(), io)
            .with_context(|| format!("cannot list {}", data_dir.wal_dir().display()))?;
        let restored = files::restored(data_dir.wal_dir())
            .with_context(|| format!("cannot read {}", data_dir.wal_dir().join(files::RESTORED).display()))?;
        let applied = match std::fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                check_restored(&path, 0, restored)?;
                if has_log {
                    warn!(path = %path.display(), "the database is missing; rebuilding it if the log is complete");
                }
                engine::Applied::default()
            }
            Err(error) => return Err(error).with_context(cannot_open),
            Ok(_) if !has_log => bail!(
                "{} is there, but {} holds no log: the member's state is incomplete; restore the log or start from an empty directory",
                path.display(),
                data_dir.wal_dir().display()
            ),
            Ok(_) => {
                let file = engine::OsFile::open_read_only(&path).with_context(cannot_open)?;
                engine::applied(&file).with_context(cannot_open)?
            }
        };
        let applied = replication::Position { index: applied.index, term: applied.term };
        Ok(Stored { applied, restored })
    }
}

fn check_restored(path: &Path, revision: i64, restored: Option<i64>) -> Result<()> {
    match restored {
        Some(restored) if revision < restored => bail!(DataLost(format!(
            "{} is gone or ends at revision {revision}, but the member was restored up to revision {restored}, which is not in \
             its log: restore it again, or put the database back",
            path.display()
        ))),
        _ => Ok(()),
    }
}

/// Opens the database and the log, or creates both. The log is created first, so a database without a log always means
/// that the log was lost, along with the writes acknowledged since the last checkpoint.
///
/// A rejected member's state and entries stay unchanged. Opening a database that has a state writes nothing, and
/// neither does the replay, so such a database is opened before the log is verified. Any other database file is touched
/// only afterward. An intact log may have its spare segments rearranged even if its state is rejected.
fn open_log_and_database(
    config: &replication::Config,
    io: Arc<dyn wal::Io>,
    data_dir: &DataDir,
    stored: &Stored,
    lock_memory: bool,
) -> Result<(engine::Store, LogOpener)> {
    let path = data_dir.engine_file();
    let cannot_open = || format!("cannot open {}", path.display());
    let mut opener = LogOpener::begin(config, io, stored.applied)?;
    repair::check_identity(data_dir, opener.identity())?;
    if stored.applied.index == 0 {
        opener = opener.verify().map_err(|error| add_paths(error, data_dir))?;
    }
    let mut file = engine::OsFile::open(&path).with_context(cannot_open)?;
    if lock_memory {
        file = file.locked();
    }
    data_dir.sync_entries()?;
    info!(path = %path.display(), direct_io = file.is_direct(), "opened the database's file");
    let store = engine::Store::open(Arc::new(file), engine::Options::default()).with_context(cannot_open)?;
    check_restored(&path, store.revision(), stored.restored)?;
    if files::is_of_another_restore(stored.applied.index, store.revision(), stored.restored) {
        bail!(
            "{} was restored, but the log in {} is from before: they do not belong together; move that log away, and \
             restore again with the member's --wal-dir",
            path.display(),
            data_dir.wal_dir().display()
        );
    }
    Ok((store, opener))
}

/// Adds both paths to an error if the log and the database do not match, or one of them is malformed.
pub(super) fn add_paths(error: replication::Error, data_dir: &DataDir) -> anyhow::Error {
    use replication::Error::{LogBehindCommit, LogBehindState, Malformed, StateBehindLog, TermMismatch};
    let disagree = matches!(
        error,
        LogBehindCommit { .. }
            | LogBehindState { .. }
            | Malformed { .. }
            | StateBehindLog { .. }
            | TermMismatch { .. }
    );
    let error = anyhow::Error::from(error);
    match disagree {
        true => error.context(format!(
            "{} and {}",
            data_dir.engine_file().display(),
            data_dir.wal_dir().display()
        )),
        false => error,
    }
}

/// Whether the database lists the member as current or removed.
fn lists_member(store: &engine::Store, member_id: u64) -> Result<bool> {
    let has = |bucket| store.system_get(bucket, &member_id.to_be_bytes()).map(|found| found.is_some());
    Ok(has(engine::SystemBucket::Members)? || has(engine::SystemBucket::MembersRemoved)?)
}

/// The log and the database must belong to the same member. The database lists the member after the first applied
/// entry, unless the member joined and is still applying older entries.
fn reject_foreign_database(
    store: &engine::Store,
    opener: LogOpener,
    origin: Origin,
    data_dir: &DataDir,
) -> Result<LogOpener> {
    let member_id = opener.identity().member_id;
    if store.applied().index > 0
        && !matches!(origin, Origin::Joiner | Origin::Recovering)
        && !lists_member(store, member_id)?
    {
        // A log that contains a foreign segment is reported as corrupt instead.
        opener.verify().map_err(|error| add_paths(error, data_dir))?;
        bail!(
            "{} does not know member {member_id:x}, whose log is in {}: they do not belong together",
            data_dir.engine_file().display(),
            data_dir.wal_dir().display()
        );
    }
    Ok(opener)
}

/// Exits the process after a storage failure, because nothing more may be acknowledged.
pub(super) fn fail(error: &(dyn std::error::Error + 'static)) -> ! {
    repair::attempt(error);
    error!(error = logging::error_chain(error), "storage failed; the member stops");
    std::process::exit(1);
}

pub(super) fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn replication_config(config: &Config, first: &InitialPeers, data_dir: &DataDir) -> replication::Config {
    let (cluster, storage) = (&config.cluster, &config.storage);
    let log_failed: replication::FailStop = Arc::new(|error| fail(error));
    let mut replicated = replication::Config::new(
        first.identity,
        first.bootstrap(),
        data_dir.wal_dir().to_owned(),
        since_epoch().as_nanos() as u64,
        log_failed,
    );
    replicated.tick = cluster.heartbeat;
    replicated.election_ticks =
        (cluster.election.as_millis() / cluster.heartbeat.as_millis()).max(2) as usize;
    replicated.advance_election = cluster.advance_first_election;
    replicated.limits = Limits::for_memory(memory::bytes());
    replicated.limits.proposal_bytes = config.clients.max_request_bytes;
    replicated.limits.catch_up_entries = cluster.catch_up_entries;
    replicated.limits.batch_bytes = batch_bytes(storage.segment_bytes);
    replicated.wal.segment_bytes = storage.segment_bytes;
    replicated
}
