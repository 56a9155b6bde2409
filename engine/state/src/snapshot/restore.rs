//! Restores a store from a snapshot file, or from another member's stored form, which has none of the costs of etcd's
//! format.

use std::fs::File;
use std::io;
use std::io::{BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;

use api::etcdserverpb::AlarmMember;
use api::{authpb, leasepb};
use engine::{EtcdRecord, ImportError, Revision, Store, StoredImport, SystemBucket, View};
use prost::Message as _;

use crate::bolt::{BucketStream, Reader, Source};
use crate::lost_revisions::MAX_RAISED_REVISION;
use crate::snapshot::restore_writer::{RestoreWriter, checkpoint_if_needed};
use crate::snapshot::{Error, Membership, each_record, invalid_record, name_key};

/// The newest minor version of etcd whose storage is supported.
const MAX_MINOR_VERSION: u64 = 7;
/// The length of a revision key. A tombstone's key has one more byte.
const REVISION_BYTES: usize = 17;
/// The offset of the `_` between the main and the sub revision.
const SEPARATOR_OFFSET: usize = 8;
const TOMBSTONE_MARK: &[u8] = b"t";

/// The oldest revision that can be read after a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compacted {
    /// As in the snapshot.
    AsSaved,
    /// Bump the revision by this amount and compact to it, so that no revision that clients saw after the snapshot is
    /// reused.
    AfterRaisingBy(i64),
}

/// Durably restores a snapshot's keys, history, leases, alarms, users and roles into an empty store, but not its
/// membership. After an error the store is unusable.
pub fn restore<S: Source>(
    snapshot: &Reader<S>,
    store: &mut Store,
    compacted: Compacted,
) -> Result<(), Error> {
    let compact_revision = check_meta(snapshot)?;
    let has_history = restore_history(store, |each| each_record(snapshot, "key", each))?;
    if !has_history {
        return Err(Error::Foreign("it has no bucket \"key\"".into()));
    }
    restore_rest(snapshot, store, compact_revision, compacted)
}

/// Restores everything but the history.
pub(crate) fn restore_rest<S: Source>(
    snapshot: &Reader<S>,
    store: &mut Store,
    compact_revision: i64,
    compacted: Compacted,
) -> Result<(), Error> {
    restore_bucket(snapshot, store, "lease", SystemBucket::Lease, is_lease)?;
    restore_bucket(snapshot, store, "alarm", SystemBucket::Alarm, |alarm, _| is_alarm(alarm))?;
    restore_bucket(snapshot, store, "auth", SystemBucket::Auth, |_, _| true)?;
    restore_bucket(snapshot, store, "authUsers", SystemBucket::AuthUsers, |name, user| {
        authpb::User::decode(user).is_ok_and(|user| user.name == name)
    })?;
    restore_bucket(snapshot, store, "authRoles", SystemBucket::AuthRoles, |name, role| {
        authpb::Role::decode(role).is_ok_and(|role| role.name == name)
    })?;
    each_record(snapshot, "meta", |key, value| {
        if super::is_library_key(key) {
            store.system_put(SystemBucket::Meta, key, value)?;
        }
        Ok(crate::feeds::restore(store, key)?)
    })?;
    compact(store, compact_revision, compacted)?;
    Ok(store.checkpoint_now()?)
}

/// Frees the compacted history of a store that has no maintenance yet.
pub fn sweep(store: &mut Store) -> Result<(), Error> {
    const SLICE_RECORDS: usize = 4096;
    while store.compaction_pending() {
        store.compact_slice(SLICE_RECORDS)?;
        checkpoint_if_needed(store)?;
    }
    Ok(())
}

/// Compacts a store during a restore: to `compact_revision` if it is not yet there, or as `compacted` specifies. The sweep
/// is left to the store's maintenance.
pub fn compact(store: &mut Store, compact_revision: i64, compacted: Compacted) -> Result<(), Error> {
    let compact_revision = match compacted {
        Compacted::AsSaved => compact_revision,
        Compacted::AfterRaisingBy(revisions) => {
            let raised = store.revision().max(compact_revision).checked_add(revisions);
            let Some(newest) = raised.filter(|newest| *newest <= MAX_RAISED_REVISION) else {
                return Err(Error::Target(format!(
                    "--bump-revision is too large: the revision may be raised to at most {MAX_RAISED_REVISION}"
                )));
            };
            store.bump_revision(newest)?;
            newest
        }
    };
    if compact_revision > store.compact_revision() {
        // Compaction may have removed the records of the last revisions.
        store.raise_revision(compact_revision);
        store.compact(compact_revision).expect("it is neither compacted nor in the future");
    }
    Ok(())
}

/// Rejects an unsupported storage version. Returns the finished or scheduled compact revision, or -1.
pub(crate) fn check_meta<S: Source>(snapshot: &Reader<S>) -> Result<i64, Error> {
    let mut compact_revision = -1;
    each_record(snapshot, "meta", |key, value| {
        match key {
            b"scheduledCompactRev" | b"finishedCompactRev" => {
                let (revision, _) = revision_of(value).ok_or_else(|| invalid_record("meta", key))?;
                compact_revision = compact_revision.max(revision.main);
            }
            b"storageVersion" => check_storage_version(&String::from_utf8_lossy(value))?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(compact_revision)
}

fn check_storage_version(version: &str) -> Result<(), Error> {
    let mut numbers = version.split('.').map(str::parse::<u64>);
    let major = numbers.next();
    let minor = numbers.next();
    if major == Some(Ok(3)) && matches!(minor, Some(Ok(..=MAX_MINOR_VERSION))) {
        return Ok(());
    }
    Err(Error::Foreign(format!(
        "its storage has version {version}; up to 3.{MAX_MINOR_VERSION} is understood"
    )))
}

type Each<'e> = &'e mut dyn FnMut(&[u8], &[u8]) -> Result<(), Error>;

/// `records` iterates over the bucket `key`.
pub(crate) fn restore_history<T>(
    store: &mut Store,
    records: impl FnOnce(Each<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut previous = None;
    let mut writer = RestoreWriter::start();
    let imported = records(&mut |key, stored| {
        let (revision, tombstone) = revision_of(key).ok_or_else(|| invalid_record("key", key))?;
        if previous.is_some_and(|previous| revision <= previous) {
            return Err(invalid_record("key", key));
        }
        previous = Some(revision);
        store.import_record(EtcdRecord { revision, tombstone, stored })?;
        writer.after_change(store)
    });
    // Reports a failed write first, because it is the cause of the store's later errors.
    writer.wait(store)?;
    let imported = imported?;
    writer.finish(store)?;
    Ok(imported)
}

fn restore_bucket<S: Source>(
    snapshot: &Reader<S>,
    store: &mut Store,
    name: &str,
    bucket: SystemBucket,
    is_valid: impl Fn(&[u8], &[u8]) -> bool,
) -> Result<(), Error> {
    each_record(snapshot, name, |key, value| {
        if !is_valid(key, value) {
            return Err(invalid_record(name, key));
        }
        if bucket == SystemBucket::Auth && super::auth::is_implied(key, value) {
            return Ok(());
        }
        store.system_put(bucket, &name_key(key), value)?;
        checkpoint_if_needed(store)
    })?;
    Ok(())
}

/// Decodes a key into its revision and whether it is a tombstone.
fn revision_of(key: &[u8]) -> Option<(Revision, bool)> {
    let (revision, mark) = key.split_at_checked(REVISION_BYTES)?;
    let main = i64::from_be_bytes(*revision.first_chunk()?);
    let sub = i64::from_be_bytes(*revision.last_chunk()?);
    let is_tombstone = mark == TOMBSTONE_MARK;
    let is_well_formed = revision[SEPARATOR_OFFSET] == b'_' && (mark.is_empty() || is_tombstone);
    if !is_well_formed || main < 0 || sub < 0 {
        return None;
    }
    Some((Revision::new(main, sub), is_tombstone))
}

/// An alarm is stored as a key.
pub(crate) fn is_alarm(key: &[u8]) -> bool {
    AlarmMember::decode(key).is_ok()
}

pub(crate) fn is_lease(id: &[u8], lease: &[u8]) -> bool {
    leasepb::Lease::decode(lease).is_ok_and(|lease| lease.id.to_be_bytes() == id)
}

const WRITE_BYTES: usize = 1 << 20;

/// Like [`restore()`], for a member of the snapshot's cluster.
///
/// A bbolt file's pages can be in any order, so the stream is first written to `spool`. If the sender provides
/// [`SnapshotWriter::history_bytes`](crate::snapshot::SnapshotWriter::history_bytes), that range goes directly into the store.
/// Otherwise `history` is empty.
pub fn restore_stream(
    mut stream: impl Read,
    history: Range<u64>,
    mut spool: File,
    store: &mut Store,
) -> Result<Membership, Error> {
    if history.is_empty() {
        append(stream, &spool)?;
        let file = Reader::open(spool)?;
        restore(&file, store, Compacted::AsSaved)?;
        return Membership::read(&file);
    }

    // The spool gets the pages before and after the history, at their offsets, and a hole in between.
    append(stream.by_ref().take(history.start), &spool)?;
    let bucket_stream = BucketStream::new(&mut stream, history.clone())?;
    let streamed = restore_history(store, |each| bucket_stream.records(each))?;
    spool.seek(SeekFrom::Start(history.end))?;
    append(stream, &spool)?;

    // Only the root bucket, at the end of the file, confirms that the streamed pages were the history.
    let file = Reader::open(spool)?;
    let has_streamed_history = file.bucket(b"key")?.is_some_and(|bucket| streamed.is(&bucket));
    if !has_streamed_history {
        return Err(Error::Foreign(format!("its history is not at bytes {history:?}")));
    }
    let compact_revision = check_meta(&file)?;
    restore_rest(&file, store, compact_revision, Compacted::AsSaved)?;
    Membership::read(&file)
}

fn append(mut stream: impl Read, spool: &File) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(WRITE_BYTES, base::files::LimitedWriter::new(spool));
    io::copy(&mut stream, &mut writer)?;
    writer.flush()
}

/// Shorter than most extents, which then bypass the buffer.
const READ_BYTES: usize = 4 << 10;

/// Fills an empty store, including its membership and applied index. The caller then writes a checkpoint. A stream that
/// breaks off is an [`Error::Write`].
pub fn restore_stored(stream: impl Read, store: &mut Store) -> Result<(), Error> {
    let mut import = StoredImport::begin(BufReader::with_capacity(READ_BYTES, stream)).map_err(convert)?;
    let mut writer = RestoreWriter::for_sorted_keys();
    let imported = import_all(&mut import, store, &mut writer);
    // Reports a failed write first, because it is the cause of the store's later errors.
    writer.wait(store)?;
    imported?;
    import.finish(store).map_err(convert)?;
    check_system_buckets(&store.reader().view())
}

fn import_all(
    import: &mut StoredImport<impl Read>,
    store: &mut Store,
    writer: &mut RestoreWriter,
) -> Result<(), Error> {
    while import.import_next(store).map_err(convert)? {
        writer.after_change(store)?;
    }
    Ok(())
}

fn convert(error: ImportError) -> Error {
    match error {
        ImportError::Read(error) => Error::Write(error),
        ImportError::Store(error) => Error::Store(error),
        invalid => Error::Target(invalid.to_string()),
    }
}

/// The same checks as for a snapshot file.
fn check_system_buckets(view: &View) -> Result<(), Error> {
    check_bucket(view, SystemBucket::Lease, is_lease)?;
    check_bucket(view, SystemBucket::Alarm, |alarm, _| is_alarm(alarm))?;
    check_bucket(view, SystemBucket::AuthUsers, |key, user| {
        authpb::User::decode(user).is_ok_and(|user| name_key(&user.name) == key)
    })?;
    check_bucket(view, SystemBucket::AuthRoles, |key, role| {
        authpb::Role::decode(role).is_ok_and(|role| name_key(&role.name) == key)
    })
}

fn check_bucket(view: &View, bucket: SystemBucket, is_valid: fn(&[u8], &[u8]) -> bool) -> Result<(), Error> {
    view.system_entries(bucket, |key, value| {
        if !is_valid(key, value) {
            return Err(convert(ImportError::Invalid(format!("an entry of {bucket:?} is malformed"))));
        }
        Ok(())
    })
}
