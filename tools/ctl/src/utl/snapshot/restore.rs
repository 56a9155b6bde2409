//! The `snapshot restore` command.

use std::ffi::OsString;
use std::fs::File;
use std::io::BufWriter;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use bolt::Reader;
use engine::{OsFile, Store};
use snapshot::{Compacted, InitialLog, NewMember, SnapshotWriter};

use super::destination::{self, Destination};
use super::{hash_mismatch, hash_offset};
use crate::cli::exit::Exit;
use crate::cli::flags::{Flag, Kind};
use crate::cli::output::write_err;
use crate::cli::tree::{Action, Command, Invocation};
use crate::utl::data_dir::{lock_database, opened, path_error};
use crate::utl::lock::LockTimeout;

pub(in crate::utl) const ETCD_MAP_SIZE: &str = "Initial memory map size of the database in bytes. It uses the default value if not defined or defined to 0";

pub(super) static RESTORE: Command = Command {
    usage: "restore <filename> --data-dir {output dir} [options]",
    short: "Restores an etcd member snapshot to an etcd directory",
    flags: &[
        destination::DATA_DIR,
        destination::WAL_DIR,
        destination::CLUSTER,
        destination::TOKEN,
        destination::PEER_URLS,
        destination::NAME,
        Flag::new(
            "skip-hash-check",
            Kind::Bool(false),
            "Ignore snapshot integrity hash value (required if copied from data directory)",
        ),
        Flag::new("initial-memory-map-size", Kind::Uint(10 << 30), ETCD_MAP_SIZE),
        destination::BUMP,
        destination::MARK_COMPACTED,
    ],
    action: Action::Run(run),
    ..Command::EMPTY
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let [snapshot] = invocation.args.as_slice() else {
        return Err(Exit::bad_args("snapshot restore requires exactly one argument"));
    };
    let Destination { data_dir, wal_dir, beginning, compacted } = Destination::of(&invocation)?;
    let snapshot = PathBuf::from(OsString::from_vec(snapshot.clone()));
    // A running member overwrites the pages of its older checkpoints.
    let _lock = lock_database(&snapshot, LockTimeout::of(&invocation)).map_err(Exit::error)?;
    let skip_hash_check = flags.bool("skip-hash-check");
    let restored = restore(&snapshot, skip_hash_check, &data_dir, wal_dir.as_deref(), beginning, compacted);
    let revision = restored.map_err(Exit::error)?;
    write_err(&format!(
        "restored snapshot {} up to revision {revision} into {}\n",
        snapshot.display(),
        data_dir.display()
    ));
    Ok(())
}

/// Returns the newest revision.
fn restore(
    snapshot: &Path,
    skip_hash_check: bool,
    data_dir: &Path,
    wal_dir: Option<&Path>,
    beginning: InitialLog,
    compacted: Compacted,
) -> Result<i64, String> {
    let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", snapshot.display());
    let mut new = NewMember::begin(data_dir, wal_dir).map_err(|error| error.to_string())?;
    let file = opened("open", snapshot)?;
    if !skip_hash_check && hash_offset(&file).map_err(|error| failed(&error))?.is_none() {
        return Err("snapshot missing hash but --skip-hash-check=false".to_owned());
    }
    let converted = if skip_hash_check { snapshot_of_database(snapshot, data_dir) } else { Ok(None) };
    let file = converted.map_err(|error| failed(&error))?.unwrap_or(file);
    // Hash and load in parallel. The reader validates its input anyway, and an incomplete directory is unusable.
    thread::scope(|scope| {
        let check = || if skip_hash_check { Ok(()) } else { check_hash(snapshot, &file) };
        let checked = thread::Builder::new().spawn_scoped(scope, check).map_err(|error| failed(&error))?;
        let reader = Reader::open(file.try_clone().map_err(|error| failed(&error))?);
        let loaded =
            reader.map_err(Into::into).and_then(|reader| snapshot::restore(&reader, new.store(), compacted));
        // Report a hash mismatch first, because it explains any other error.
        checked.join().expect("hashing does not panic")?;
        loaded.map_err(|error| format!("{} into {}: {error}", snapshot.display(), data_dir.display()))
    })?;
    new.complete(beginning).map_err(|error| error.to_string())
}

/// If `path` is a Graven database, converts it to a snapshot in an unlinked file.
fn snapshot_of_database(path: &Path, scratch: &Path) -> Result<Option<File>, snapshot::Error> {
    let database = OsFile::open_read_only(path)?;
    let applied = match engine::applied(&database) {
        Err(engine::Error::Foreign(_) | engine::Error::Io { .. }) => return Ok(None),
        applied => applied?,
    };
    let store = match Store::open(Arc::new(database), engine::Options::default()) {
        // The file is empty, and the engine failed to initialize it because it is read-only.
        Err(engine::Error::Io { .. }) if applied.index == 0 => return Ok(None),
        store => store?,
    };
    if store.open_info().generation == 0 {
        return Err(snapshot::Error::Foreign("a member's database before its first checkpoint".into()));
    }
    write_err(&format!(
        "{} is a member's database, which ends at its last checkpoint. Later writes are only in that member's log: to keep \
         them, start the member with --force-new-cluster instead\n",
        path.display()
    ));
    let name = scratch.join("snapshot");
    let file = File::create_new(&name)?;
    std::fs::remove_file(name)?;
    SnapshotWriter::for_client(store.reader().view(), || true)?.write(BufWriter::new(&file))?;
    Ok(Some(file))
}

fn check_hash(snapshot: &Path, file: &File) -> Result<(), String> {
    let Some((stored, found)) = hash_mismatch(file).map_err(|error| path_error(snapshot, &error))? else {
        return Ok(());
    };
    // Go's format for a byte slice.
    let numbers = |hash: [u8; 32]| hash.map(|byte| byte.to_string()).join(" ");
    Err(format!("expected sha256 [{}], got [{}]", numbers(stored), numbers(found)))
}
