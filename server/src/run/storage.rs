//! Opens the data directory, the log and the database, and checks that they belong together.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use base::text::since_epoch;
use replication::{Identity, Limits, LogOpener, Position};
use state::data_dir::DataDir;
use state::library_records::{self, FileOptions};
use state::storage::{DatabaseFile, StorageError, Stored, lists_member, reject_foreign_database};
use tracing::{info, warn};

use super::bootstrap::{self, InitialPeers, Origin};
use super::hosting::Hosting;
use super::wal_method::choose_wal_method;
use super::{force, has_log, repair, start_log};
use crate::config::{Config, MemberSource};
use crate::limits::batch_bytes;
use crate::memory;
use crate::metrics::Metrics;

/// A member's log and database. The log is not replayed yet.
pub(super) struct Opened {
    pub(super) data_dir: DataDir,
    pub(super) io: Arc<dyn wal::Io>,
    pub(super) replication: replication::Config,
    pub(super) store: engine::Store,
    pub(super) opener: LogOpener,
    pub(super) first: InitialPeers,
    pub(super) is_forced: bool,
}

impl Opened {
    /// Applies the options that the library has stored, and returns `config` with them.
    pub(super) fn follow_stored_options(&mut self, config: &Config) -> Result<Config> {
        let stored = FileOptions::load(self.store.contents())?;
        let mut config = config.clone();
        let compression = stored.restrict(config.storage.compression.clone());
        if compression != config.storage.compression {
            self.store.set_compression(compression.of_database());
            config.storage.compression = compression;
        }
        self.data_dir.set_file_mode(library_records::file_mode(stored.file_mode));
        Ok(config)
    }
}

/// Locks the data directory, and bootstraps a member if it is new. `entered` is the result of `--auto-join`.
pub(super) fn open(
    config: &Config,
    client: &peers::Client,
    metrics: &Metrics,
    entered: Option<InitialPeers>,
    hosting: &Hosting,
) -> Result<Opened> {
    let is_restart = has_log(config);
    let (data_dir, mut first) = lock_directory(config, client, entered, hosting)?;
    // Before anything can write a checkpoint, or find corruption and begin a repair that later deletes the files.
    let marker = data_dir.wal_dir().join(replication::MarkerFile::Diverged.name());
    if !(is_restart && force::is_requested(config)) && marker.exists() {
        return Err(replication::Error::MarkedDiverged { marker }.into());
    }
    let io = data_dir.log_io(Arc::new(state::wal_method::os_io()));
    let mut replication = replication_config(config, &first, &data_dir, hosting);
    let file = DatabaseFile::InDirectory(hosting.file_setup(config));
    // Before the disk is measured, which creates a file.
    let found = Stored::find(&data_dir, Arc::clone(&io), file);
    if matches!(found, Err(StorageError::Database { .. })) {
        check_log_before_repair(&data_dir, &replication, &io)?;
    }
    let mut stored = found?;
    stored.compression = config.storage.compression.clone();
    replication.wal.method = choose_wal_method(
        &config.storage.wal_method,
        data_dir.wal_dir(),
        &data_dir.locked(&data_dir.wal_method_file())?,
        &*io,
        &metrics.wal_probe_median_seconds,
        Instant::now,
    );
    stored.recover_unsynced(&replication.wal)?;
    let opener = stored.begin_log(&replication)?;
    repair::check_identity(&data_dir, opener.identity())?;
    let (mut store, mut opener) = stored.open_database(opener)?;
    store.set_cores(config.cores);
    if cfg!(debug_assertions) && std::env::var_os("GRAVEN_TEST_TINY_BASE").is_some() {
        store.set_base_shape(engine::BaseShape::TINY);
    }
    let Identity { cluster_id, member_id } = opener.identity();
    if !matches!(first.origin, Origin::Joiner | Origin::Recovering) {
        opener = reject_foreign_database(&store, opener, &data_dir)?;
    }
    first.adopt(opener.identity());
    let is_forced =
        force::begin(config, (&data_dir, is_restart), (&store, &opener), client, &mut replication)?;
    if !is_forced && marker.exists() {
        return Err(replication::Error::MarkedDiverged { marker }.into());
    }
    if is_forced {
        repair::keep_quarantines(&data_dir)?;
        first.confirm(&data_dir.locked(&data_dir.first_peers_file())?)?;
        let advice =
            if config.cluster.force_new { "; start it without --force-new-cluster from now on" } else { "" };
        warn!("forcing a new cluster of this member alone{advice}");
    }
    if first.origin != Origin::Unconfirmed && lists_member(&store, member_id)? {
        InitialPeers::forget(&data_dir.locked(&data_dir.first_peers_file())?)?;
    }
    info!(
        member_id = %format_args!("{member_id:x}"),
        cluster_id = %format_args!("{cluster_id:x}"),
        applied_index = store.applied().index,
        revision = store.revision(),
        "opened data directory"
    );
    start_log::local_member(config, opener.identity(), is_restart, is_forced);
    Ok(Opened { data_dir, io, replication, store, opener, first, is_forced })
}

/// A corrupt database starts a repair, which also quarantines the log. So the log's errors come first, because only
/// corruption among them may start one. The log exists here, so this only reads.
fn check_log_before_repair(
    data_dir: &DataDir,
    config: &replication::Config,
    io: &Arc<dyn wal::Io>,
) -> Result<()> {
    let opener = LogOpener::begin(config, Arc::clone(io), Position::default()).map_err(StorageError::Log)?;
    repair::check_identity(data_dir, opener.identity())
}

/// A member without a log finds its cluster before it creates the directory, so that a failure leaves nothing behind.
/// An existing directory is locked first, so that no peer is contacted for a directory that is etcd's or in use.
fn lock_directory(
    config: &Config,
    client: &peers::Client,
    entered: Option<InitialPeers>,
    hosting: &Hosting,
) -> Result<(DataDir, InitialPeers)> {
    let (path, wal_dir) = (&config.storage.data_dir, config.storage.wal_dir.as_deref());
    let take = || DataDir::open(path, wal_dir);
    if has_log(config) {
        if matches!(config.cluster.bootstrap.source, MemberSource::Service(_)) {
            warn!("discovery token is ignored since cluster already initialized; valid logs are found");
        }
        let taken = take()?;
        let first = InitialPeers::read(&taken.locked(&taken.first_peers_file())?);
        let first = first.or_else(|corrupt| repair::known_peers(&taken).map(Some).ok_or(corrupt))?;
        // A forced member leaves its peers.
        if let Some(known) =
            repair::known_peers(&taken).or(first.clone()).filter(|_| !force::is_requested(config))
        {
            bootstrap::check_upgrade(&config.cluster, client, &taken, &known)?;
        }
        return Ok((taken, first.unwrap_or_else(|| bootstrap::single_member(config))));
    }
    let taken = path.join("member").exists().then(take).transpose()?;
    let first = taken
        .as_ref()
        .and_then(repair::in_progress)
        .or(entered)
        .map_or_else(|| bootstrap::begin(config, client, hosting), Ok)?;
    let taken = taken.map_or_else(take, Ok)?;
    // The search for the cluster may have taken long.
    taken.check()?;
    if first.origin != Origin::Recovering && !taken.engine_file().exists() {
        repair::remove_peers_file(&taken)?;
        repair::keep_quarantines(&taken)?;
    }
    first.keep(&taken.locked(&taken.first_peers_file())?)?;
    Ok((taken, first))
}

/// The replay of a long log writes checkpoints. So all that may refuse the start comes before it, and so does the format.
pub(super) fn prepare_replay(
    opener: LogOpener,
    data_dir: &DataDir,
    reject_duplicate: impl FnOnce() -> Result<()>,
) -> Result<LogOpener> {
    if !opener.is_long() {
        return Ok(opener);
    }
    reject_duplicate()?;
    let opener = opener.verify().map_err(|error| add_paths(error, data_dir))?;
    data_dir.raise_format()?;
    Ok(opener)
}

/// Adds both paths to an error if the log and the database do not match, or one of them is malformed.
pub(super) fn add_paths(error: replication::Error, data_dir: &DataDir) -> anyhow::Error {
    StorageError::of_log(error, data_dir).into()
}

fn replication_config(
    config: &Config,
    first: &InitialPeers,
    data_dir: &DataDir,
    hosting: &Hosting,
) -> replication::Config {
    let (cluster, storage) = (&config.cluster, &config.storage);
    let fail_stop = hosting.fail_stop_in(data_dir);
    let log_failed: replication::FailStop = Arc::new(move |error| fail_stop(error));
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
    replicated.limits =
        Limits::for_memory(memory::bytes()).with_proposal_bytes(config.clients.max_request_bytes);
    replicated.limits.catch_up_entries = cluster.catch_up_entries;
    replicated.limits.batch_bytes = batch_bytes(storage.segment_bytes);
    replicated.wal.segment_bytes = storage.segment_bytes;
    replicated
}

#[cfg(test)]
mod tests {
    use std::fs;

    use replication::Bootstrap;

    use super::*;

    #[test]
    fn a_long_replay_comes_after_the_check_for_a_duplicate_and_the_new_format() -> Result<()> {
        const OLD: &str = "graven data directory\nformat 1\n";
        let dir = harness::test_support::memory_dir();
        drop(DataDir::open(dir.path(), None)?);
        fs::write(base::files::marker(dir.path()), OLD)?;
        let data_dir = DataDir::open(dir.path(), None)?;
        let (identity, log) = (Identity { cluster_id: 7, member_id: 1 }, data_dir.wal_dir().to_owned());
        let mut config = replication::Config::new(identity, Bootstrap::Join, log, 1, Arc::new(|_| {}));
        config.limits = Limits::for_memory(0);
        config.wal.segment_bytes = 2 * config.limits.lag_bytes;
        config.wal.fill = wal::Fill::Allocate;
        let begin = || LogOpener::begin(&config, Arc::new(wal::OsIo::new()), Position::default());
        drop(begin()?);

        prepare_replay(begin()?, &data_dir, || anyhow::bail!("a duplicate")).map(drop).unwrap_err();
        assert_eq!(fs::read_to_string(base::files::marker(dir.path()))?, OLD);
        prepare_replay(begin()?, &data_dir, || Ok(()))?;
        assert_ne!(fs::read_to_string(base::files::marker(dir.path()))?, OLD);
        Ok(())
    }
}
