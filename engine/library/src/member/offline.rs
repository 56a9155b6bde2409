//! Applies the log of a stopped member, which may have peers, for `gravenutl`.

use std::path::Path;
use std::sync::Arc;

use engine::OsFile;
use entries::Identity;
use state::apply::StateMachine;
use state::cluster::json;
use state::data_dir::{DataDir, Writers};
use state::maintenance::ErasureFailure;
use state::storage::{self, DatabaseFile, StorageError, Stored};

use super::failures::Paths;
use super::machine::Machine;
use super::open::log_config;
use super::settings::BLOCK_BYTES;
use super::{Error, Settings, StoredOptions, directory, read_only};

/// The state after the last entry of the log, committed or not. Changes no file of the member. The entries are applied
/// in memory, which may fail with [`Error::OutOfMemory`], or else to `copy`, a copy of the database.
pub fn read_to_end(
    dir: &Path,
    wal_dir: Option<&Path>,
    copy: Option<std::fs::File>,
) -> Result<Box<StateMachine>, Error> {
    let paths = Paths::new(dir, wal_dir);
    let data_dir = DataDir::open_read_only(dir, wal_dir, Writers::All);
    let data_dir = Arc::new(data_dir.map_err(|error| directory::error(&paths, error))?);
    if wal_dir.is_some() {
        directory::reject_log_of_other_store(&paths)?;
    }
    let options =
        Settings { is_read_only: true, auto_defragment: false, scrub_interval: None, ..Settings::new() };
    let has_copy = copy.is_some();
    let file = match copy {
        Some(copy) => Arc::new(OsFile::new(copy).named(&paths.database)),
        None => read_only::database(&paths, &data_dir, &options)?,
    };

    let failed = |error| paths.of_storage(error);
    let stored =
        Stored::find(&data_dir, Arc::clone(&options.wal_io), DatabaseFile::Given(file)).map_err(failed)?;
    if !stored.has_log {
        return Err(directory::no_log(&paths));
    }
    let opener = stored.begin_log(&offline_config(&paths, &data_dir, &options)).map_err(failed)?;
    let member_id = opener.identity().member_id;
    reject_foreign_log(&paths, opener.identity())?;
    let store = stored.open_database_unverified().map_err(failed)?;
    let is_own = store.applied().index == 0
        || directory::has_peer_file(&paths)
        || storage::lists_member(&store, member_id).map_err(|error| paths.of_engine(error))?;
    if !is_own {
        let (database, log) = (paths.database.clone(), paths.log.clone());
        return Err(failed(StorageError::ForeignDatabase { database, member_id, log }));
    }

    let (mut machine, _worker) = Machine::new(store, paths, &data_dir, &options)?;
    if has_copy {
        machine.allow_writes();
    }
    read_only::replay(opener, &mut machine)?;
    if has_copy {
        checkpoint_all(&mut machine)?;
    }
    Ok(machine.state)
}

/// Stores the committed entries that the database lacks, and then erases them and all earlier ones from the log.
/// Returns the number of entries that remain, because only the cluster knows whether they are committed. The directory
/// must have a log.
pub fn erase_log(dir: &Path, wal_dir: Option<&Path>) -> Result<usize, Error> {
    let paths = Paths::new(dir, wal_dir);
    let data_dir = Arc::new(DataDir::open(dir, wal_dir).map_err(|error| directory::error(&paths, error))?);
    let options = Settings { auto_defragment: false, scrub_interval: None, ..Settings::new() };
    let options = Settings { wal_io: data_dir.log_io(Arc::clone(&options.wal_io)), ..options };

    let failed = |error| paths.of_storage(error);
    let file = DatabaseFile::InDirectory(std::convert::identity);
    let stored = Stored::find(&data_dir, Arc::clone(&options.wal_io), file).map_err(failed)?;
    let config = offline_config(&paths, &data_dir, &options);
    stored.recover_unsynced(&config.wal).map_err(failed)?;
    let opener = stored.begin_log(&config).map_err(failed)?;
    reject_foreign_log(&paths, opener.identity())?;
    let (store, mut opener) = stored.open_database(opener).map_err(failed)?;
    if !directory::has_peer_file(&paths) {
        opener = storage::reject_foreign_database(&store, opener, &data_dir).map_err(failed)?;
    }

    let has_state = store.applied().index > 0;
    let follow_file_mode = |store: &engine::Store| {
        let stored = StoredOptions::load(store.contents()).map_err(|error| paths.of_engine(error))?;
        data_dir.set_file_mode(stored.and_then(|stored| stored.file_mode()));
        Ok::<(), Error>(())
    };
    follow_file_mode(&store)?;

    let (mut machine, _worker) = Machine::new(store, paths.clone(), &data_dir, &options)?;
    let log = opener.replay(&mut machine);
    let log = machine.checked(log)?;
    if !has_state && !log.has_later_term() {
        return Ok(0);
    }
    data_dir.raise_format().map_err(|error| directory::error(&paths, error))?;
    let applied = log.apply_committed(&config, &mut machine);
    machine.checked(applied)?;
    follow_file_mode(machine.state.store())?;

    let checkpointed = checkpoint_all(&mut machine)?;
    let (erasure, remaining) = log.erase(checkpointed).map_err(|error| machine.shared.replay_error(error))?;
    if let wal::Erasure::Failed(reason) = erasure {
        return Err(Error::io(paths.log.clone(), &ErasureFailure::Log(reason)));
    }
    Ok(remaining)
}

fn offline_config(paths: &Paths, data_dir: &DataDir, options: &Settings) -> entries::Config {
    // An existing log has its own identity.
    let unused_identity = Identity { cluster_id: 1, member_id: 1 };
    let mut config = log_config(paths, data_dir, options, unused_identity);
    config.bootstrap = entries::Bootstrap::Join;
    config.wal.segment_bytes = segment_bytes(&paths.log);
    config.wal.upkeep = wal::Maintenance::Inline;
    config.wal.fill = wal::Fill::Allocate;
    config
}

/// Writes all applied entries to the database, and returns the index of the last one.
fn checkpoint_all(machine: &mut Machine) -> Result<u64, Error> {
    let (state, paths) = (&mut machine.state, &machine.shared.paths);
    // Every applied entry was read from the log.
    state.maintainer_mut().log_durable(u64::MAX);
    state.checkpoint_before_stop().map_err(|error| paths.of_engine(error))?;

    // That call also succeeds on a full disk.
    let checkpointed = state.store().durable_applied();
    if checkpointed != state.store().applied() {
        return Err(Error::NoSpace { path: paths.database.clone() });
    }
    Ok(checkpointed.index)
}

/// The log of a peer continues this database too, and that peer still needs its entries.
fn reject_foreign_log(paths: &Paths, of_log: Identity) -> Result<(), Error> {
    let identity_in = |file: &Path| {
        let text = std::fs::read(file).ok()?;
        Some(Identity {
            cluster_id: json::field(&text, "cluster_id")?,
            member_id: json::field(&text, "member_id")?,
        })
    };
    for path in directory::peer_files(paths) {
        if let Some(own) = identity_in(&path)
            && own != of_log
        {
            let reason = format!(
                "it is of member {:x}, and the log in {} of member {:x}; give this member's own --wal-dir",
                own.member_id,
                paths.log.display(),
                of_log.member_id
            );
            return Err(Error::Unusable { path, reason });
        }
    }
    Ok(())
}

/// The length of the log's segments, so that the member finds its next one preallocated. A single one may be longer.
fn segment_bytes(log: &Path) -> u64 {
    let lengths =
        base::files::log_files(log).into_iter().filter_map(|file| Some(file.metadata().ok()?.len()));
    let valid =
        lengths.filter(|bytes| *bytes >= wal::SMALL_SEGMENT_BYTES && bytes.is_multiple_of(BLOCK_BYTES));
    valid.min().unwrap_or(wal::SMALL_SEGMENT_BYTES)
}
