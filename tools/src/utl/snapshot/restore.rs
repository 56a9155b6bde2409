//! The `snapshot restore` command.

use std::cell::RefCell;
use std::fs::File;
use std::io::BufWriter;
use std::path::Path;
use std::thread;
use std::time::Instant;

use base::files;
use base::text::Progress;
use engine::{OsFile, View};
use etcd_store::convert::CountedFile;
use replication::InitialMember;
use serde_json::Value;
use state::bolt::{Reader, Source};
use state::lease::ClockReading;
use state::snapshot::{self, Compacted, NewMember, SnapshotWriter};

use super::destination::{self, Destination};
use super::{check_whole_snapshot, ends_within_hash, hash_mismatch, hash_offset};
use crate::cli::{Command, Exit, Flag, Invocation, Kind, switch, write_err};
use crate::utl::data_dir::{opened, path_error, path_of};
use crate::utl::database::{SKIP_LOG, SourceLog, wal_dir_flag};
use crate::utl::lock::{LockTimeout, lock_member_of};
use crate::utl::log;

pub(in crate::utl) const ETCD_MAP_SIZE: &str = "Initial memory map size of the database in bytes. It uses the default value if not defined or defined to 0";

const SOURCE_WAL_DIR: Flag = wal_dir_flag("source-wal-dir");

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
        switch(
            "skip-hash-check",
            "Ignore snapshot integrity hash value (required if copied from data directory)",
        ),
        SKIP_LOG,
        SOURCE_WAL_DIR,
        Flag::new("initial-memory-map-size", Kind::Uint(10 << 30), ETCD_MAP_SIZE),
        destination::BUMP,
        destination::MARK_COMPACTED,
        destination::COMPRESSION,
        destination::UNCOMPRESSED_PREFIXES,
    ],
    native_flags: &[
        SKIP_LOG.name,
        SOURCE_WAL_DIR.name,
        destination::COMPRESSION.name,
        destination::UNCOMPRESSED_PREFIXES.name,
    ],
    ..Command::running(run)
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let [snapshot] = invocation.arguments("snapshot restore requires exactly one argument")?;
    let destination = Destination::of(&invocation)?;
    let (data_dir, compacted) = (destination.data_dir.clone(), destination.compacted);
    let Destination { wal_dir, beginning, .. } = &destination;
    let snapshot = path_of(&snapshot);
    let _locks = lock_member_of(&snapshot, LockTimeout::of(&invocation)).map_err(Exit::error)?;
    let text = |path: &Path| Value::from(path.to_string_lossy());
    let fields = [
        ("path", text(&snapshot)),
        ("wal-dir", text(&wal_dir.clone().unwrap_or_else(|| files::wal(&data_dir)))),
        ("data-dir", text(&data_dir)),
        ("snap-dir", text(&files::member(&data_dir))),
        ("initial-memory-map-size", flags.uint("initial-memory-map-size").into()),
    ];
    log::info("restoring snapshot", &fields);
    let (members, source_log) = (beginning.members.clone(), SourceLog::of(&invocation, &SOURCE_WAL_DIR));
    let (revision, cluster_id) =
        restore(&snapshot, flags.bool("skip-hash-check"), &source_log, destination).map_err(Exit::error)?;
    log_changes(revision, compacted, cluster_id, &members);
    log::info("restored snapshot", &fields);
    write_err(&format!(
        "restored snapshot {} up to revision {revision} into {}\n",
        snapshot.display(),
        data_dir.display()
    ));
    Ok(())
}

fn log_changes(revision: i64, compacted: Compacted, cluster_id: u64, members: &[InitialMember]) {
    if let Compacted::AfterRaisingBy(amount) = compacted {
        let fields = [
            ("latest-revision", revision - amount),
            ("bump-amount", amount),
            ("new-latest-revision", revision),
        ];
        log::info("bumping latest revision", &fields.map(|(name, number)| (name, number.into())));
        log::info("marking revision compacted", &[("revision", revision.into())]);
    }
    for member in members.iter().filter_map(|member| snapshot::decode_member(&member.context)) {
        let fields = [
            ("cluster-id", format!("{cluster_id:x}").into()),
            ("local-member-id", "0".into()),
            ("added-peer-id", format!("{:x}", member.id).into()),
            ("added-peer-peer-urls", member.peer_urls.into()),
            ("added-peer-is-learner", member.is_learner.into()),
        ];
        log::info("added member", &fields);
    }
}

/// Returns the newest revision, and the id of the cluster.
fn restore(
    snapshot: &Path,
    skip_hash_check: bool,
    log: &SourceLog,
    mut destination: Destination,
) -> Result<(i64, u64), String> {
    let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", snapshot.display());
    let mut new = destination.begin().map_err(|error| error.to_string())?;
    let (data_dir, compacted) = (destination.data_dir.clone(), destination.compacted);
    let file = opened("open", snapshot)?;
    check_whole_snapshot(snapshot, &file)?;
    if !skip_hash_check && hash_offset(&file).map_err(|error| failed(&error))?.is_none() {
        return Err(missing_hash(snapshot, file));
    }
    let scratch = files::member(&data_dir);
    let (view, uncommitted) = if skip_hash_check { log.read(snapshot, &scratch)? } else { None }.unzip();
    destination.uncommitted = uncommitted.unwrap_or(0);
    let file = view.map_or(Ok(file), |view| snapshot_of(view, &scratch)).map_err(|error| failed(&error))?;
    // Hash and load in parallel. The reader validates its input anyway, and an incomplete directory is unusable.
    thread::scope(|scope| {
        let check = || if skip_hash_check { Ok(()) } else { check_hash(snapshot, &file) };
        let checked = thread::Builder::new().spawn_scoped(scope, check).map_err(|error| failed(&error))?;
        let progress =
            RefCell::new(Progress::new(file.metadata().map_or(0, |file| file.len()), Instant::now()));
        let on_progress = |done| {
            if let Some(report) = progress.borrow_mut().poll(done, Instant::now()) {
                write_err(&format!("restoring: {report}\n"));
            }
        };
        let reader =
            Reader::open(CountedFile::new(file.try_clone().map_err(|error| failed(&error))?, &on_progress));
        let loaded = reader.map_err(Into::into).and_then(|reader| load(&reader, &mut new, compacted));
        // Report a hash mismatch first, because it explains any other error.
        checked.join().expect("hashing does not panic")?;
        loaded.map_err(|error| format!("{} into {}: {error}", snapshot.display(), data_dir.display()))
    })?;
    Ok((new.store().revision(), destination.complete(new).map_err(|error| error.to_string())?))
}

/// A snapshot of the library keeps its deadlines, as in `Store::restore`.
fn load<S: Source>(
    reader: &Reader<S>,
    new: &mut NewMember,
    compacted: Compacted,
) -> Result<(), snapshot::Error> {
    snapshot::restore(reader, new.store(), compacted)?;
    if snapshot::is_of_library(reader)? { new.keep_deadlines(reader) } else { Ok(()) }
}

/// Mentions `--skip-hash-check` only for a file that can be restored with it.
fn missing_hash(path: &Path, file: File) -> String {
    let is_truncated = ends_within_hash(&file);
    let is_graven_database = || {
        let applied = OsFile::open_read_only(path).map(|file| engine::applied(&file));
        !matches!(applied, Err(_) | Ok(Err(engine::Error::Foreign(_) | engine::Error::Io { .. })))
    };
    match Reader::open(file) {
        Err(error) if !is_graven_database() => format!("{} is not a snapshot: {error}", path.display()),
        Ok(_) if is_truncated => format!(
            "{} is truncated within its hash: copy it again, or restore it unverified with --skip-hash-check",
            path.display()
        ),
        _ => "snapshot missing hash but --skip-hash-check=false".to_owned(),
    }
}

/// Converts a member's state to a snapshot in an unlinked file.
fn snapshot_of(view: View, scratch: &Path) -> Result<File, snapshot::Error> {
    let file = tempfile::tempfile_in(scratch)?;
    let reading = ClockReading::stored_until(view.contents(), view.applied().term)?;
    let writer = match reading.filter(|reading| reading.continues) {
        Some(reading) => {
            let deadlines =
                snapshot::save_deadlines(view.contents(), reading.clone(), |lease| lease.deadline(&reading))?;
            SnapshotWriter::with_deadlines(view, deadlines)?
        }
        None => SnapshotWriter::for_client(view, || true)?,
    };
    writer.write(BufWriter::new(&file))?;
    Ok(file)
}

fn check_hash(snapshot: &Path, file: &File) -> Result<(), String> {
    let Some((stored, found)) = hash_mismatch(file).map_err(|error| path_error(snapshot, &error))? else {
        return Ok(());
    };
    // Go's format for a byte slice.
    let numbers = |hash: [u8; 32]| hash.map(|byte| byte.to_string()).join(" ");
    Err(format!("expected sha256 [{}], got [{}]", numbers(stored), numbers(found)))
}
