//! The `defrag` command: erases deleted data from the log and the database, and shrinks the database.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use base::{files, text};
use engine::{CheckpointPolicy, Defragment, Options, OsFile, Sizes, Store};
use serde_json::Value;
use state::data_dir::{old_copies, reject_log_of_other};
use state::maintenance::ErasureFailure;

use super::required;
use crate::cli::{Code, Command, Exit, Invocation, Mode, text_flag};
use crate::utl::data_dir::{ExclusiveDataDir, find_wal_dir, path_error};
use crate::utl::lock::LockTimeout;
use crate::utl::log;

pub(super) static DEFRAG: Command = Command {
    usage: "defrag",
    short: "Defragments the storage of the etcd",
    flags: &[
        text_flag("data-dir", "Required. Defragments a data directory not in use by etcd."),
        text_flag("wal-dir", "The directory of the member's log, if that has moved since its last start."),
    ],
    native_flags: &["wal-dir"],
    ..Command::running(run)
};

/// Pages to process before checking whether a checkpoint is needed.
const SLICE_PAGES: usize = 4096;

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    required(&invocation, &["data-dir"])?;
    let data_dir = invocation.flags.text("data-dir");
    let wal_dir = invocation.path_flag("wal-dir");
    let remaining = defragment(Path::new(data_dir), wal_dir.as_deref(), LockTimeout::of(&invocation))
        .map_err(|error| Exit::error(format!("Failed to defragment etcd data[{data_dir}] ({error})")))?;
    if remaining.is_empty() {
        return Ok(());
    }
    let remaining = remaining.join("; ");
    if invocation.mode() == Mode::Etcd {
        log::warn("deleted data may remain", &[("where", remaining.into())]);
        return Ok(());
    }
    Err(Exit::new(
        Code::Incomplete,
        format!("{data_dir} is defragmented, but deleted data may remain {remaining}"),
    ))
}

/// Every intermediate checkpoint is consistent, so the process may be killed at any time. Returns the places that it
/// could not erase, each with its remedy.
fn defragment(data_dir: &Path, wal_dir: Option<&Path>, timeout: LockTimeout) -> Result<Vec<String>, String> {
    let dir = ExclusiveDataDir::open(data_dir, timeout)?;
    // The result names a log that is not found.
    let wal_dir = find_wal_dir(data_dir, wal_dir).unwrap_or_default();
    let wal_dir = wal_dir.as_deref();
    let log_dir = wal_dir.map_or_else(|| files::wal(data_dir), Path::to_owned);
    reject_log_of_other(data_dir, &log_dir).map_err(|error| error.to_string())?;
    let has_log = !files::log_files(&log_dir).is_empty();
    if !has_log && wal_dir.is_some() {
        return Err(format!("{} holds no log: give the member's own --wal-dir", log_dir.display()));
    }
    let (started, before) = (Instant::now(), open(&dir.database)?.sizes());
    log::info("defragmenting", &size_fields(&dir.database, &before));
    // The log is first, because it may have deletions and compactions that the database lacks. It takes the locks
    // itself.
    let database = dir.database.clone();
    drop(dir);
    let erased_log = has_log.then(|| graven::erase_log(data_dir, wal_dir));
    for dir in [&files::member(data_dir), &log_dir].into_iter().filter(|_| has_log) {
        give_to_owner(dir, &database).map_err(|error| path_error(dir, &error))?;
    }
    if let Some(Err(error)) = &erased_log
        && !matches!(error, graven::Error::NoSpace { .. } | graven::Error::Io { .. })
    {
        return Err(error.to_string());
    }
    let dir = ExclusiveDataDir::open(data_dir, timeout)?;
    dir.raise_format()?;
    remove_received_snapshots(data_dir)?;
    let is_erased = match open(&dir.database)?.erase_offline(started) {
        Err(engine::Error::NoSpace { .. }) => false,
        result => result.map_err(|error| error.to_string())?,
    };
    // This also gives back the reserve that the erasure has used.
    let mut store = open(&dir.database)?;
    shrink(&mut store).map_err(|error| error.to_string())?;
    let after = store.sizes();
    let change = |after: u64, before: u64| Value::from(after.cast_signed() - before.cast_signed());
    let took = i64::try_from(started.elapsed().as_nanos()).unwrap_or(i64::MAX);
    let mut fields = size_fields(&dir.database, &after);
    fields.extend([
        ("current-db-size-bytes-diff", change(after.file_bytes, before.file_bytes)),
        ("current-db-size-in-use-bytes-diff", change(after.in_use_bytes, before.in_use_bytes)),
        ("took", text::format_duration(took).into()),
    ]);
    log::info("finished defragmenting directory", &fields);
    if !is_erased {
        return Err(ErasureFailure::Database.to_string());
    }
    let entries = erased_log.transpose().map_err(|error| error.to_string())?;
    Ok(remaining_data(data_dir, &log_dir, entries))
}

fn open(database: &Path) -> Result<Store, String> {
    let file = OsFile::open(database).map_err(|error| path_error(database, &error))?;
    Store::open(Arc::new(file), Options::default()).map_err(|error| error.to_string())
}

/// Gives root's files in `dir` to the owner of the database, so that a service's user can open the new segments.
fn give_to_owner(dir: &Path, database: &Path) -> std::io::Result<()> {
    let owner = std::fs::metadata(database)?;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if found.is_file() && found.uid() == 0 && owner.uid() != 0 && rustix::process::geteuid().is_root() {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

/// A member that was killed during a transfer has left them, and would remove them at its next start.
fn remove_received_snapshots(data_dir: &Path) -> Result<(), String> {
    let incoming = files::member(data_dir).join("incoming");
    match std::fs::remove_dir_all(&incoming).and_then(|()| files::sync_parent(&incoming)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(path_error(&incoming, &error)),
        _ => Ok(()),
    }
}

/// `entries` are those that remain in the log, if it was found.
fn remaining_data(data_dir: &Path, log_dir: &Path, entries: Option<usize>) -> Vec<String> {
    let log = log_dir.display();
    let in_log = match entries {
        None => Some(format!("in the log, which is not in {log}: give the member's --wal-dir")),
        Some(0) => None,
        Some(entries) => Some(format!(
            "in {entries} entries of {log} that may not be committed: defragment the running member"
        )),
    };
    let in_copy =
        |copy: PathBuf| format!("in the old copy {}: remove it if it is not needed", copy.display());
    in_log.into_iter().chain(old_copies(data_dir, log_dir).into_iter().map(in_copy)).collect()
}

fn shrink(store: &mut Store) -> Result<(), engine::Error> {
    let max_dirty_bytes = CheckpointPolicy::dirty_bytes_for(engine::process_memory());
    store.defragment_begin();
    loop {
        match store.defragment_slice(SLICE_PAGES)? {
            Defragment::More if store.checkpoint_backlog().dirty_bytes < max_dirty_bytes => store.publish(),
            Defragment::More | Defragment::NeedsCheckpoint => store.checkpoint_now()?,
            Defragment::Done => return store.checkpoint_now(),
        }
    }
}

fn size_fields(database: &Path, sizes: &Sizes) -> Vec<(&'static str, Value)> {
    let rounded = |bytes: u64| Value::from(text::byte_size(bytes));
    vec![
        ("path", database.to_string_lossy().into()),
        ("current-db-size-bytes", sizes.file_bytes.into()),
        ("current-db-size", rounded(sizes.file_bytes)),
        ("current-db-size-in-use-bytes", sizes.in_use_bytes.into()),
        ("current-db-size-in-use", rounded(sizes.in_use_bytes)),
    ]
}
