//! The `hashkv` command.

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;

use api::mvccpb::KeyValue;
use prost::Message as _;
use serde::Serialize;
use state::bolt::{self, Entry, Reader};

use crate::cli::{Command, Exit, Flag, Invocation, Kind, Mode, usage_error, write_out};
use crate::utl::data_dir::{opened, path_of};
use crate::utl::database::{SKIP_LOG, SourceLog, wal_dir_flag};
use crate::utl::lock::{LockTimeout, SHARED, lock_member_of};
use crate::utl::print::{row, row_format};
use crate::utl::snapshot::{KeyHasher, RevisionKey, check_stored_hash, check_whole_snapshot};

const WAL_DIR: Flag = wal_dir_flag("wal-dir");

pub(super) static HASHKV: Command = Command {
    usage: "hashkv <filename>",
    short: "Prints the KV history hash of a given file",
    flags: &[
        Flag::new("rev", Kind::Int(0), "maximum revision to hash (default: latest revision)"),
        SKIP_LOG,
        WAL_DIR,
    ],
    native_flags: &[SKIP_LOG.name, WAL_DIR.name],
    ..Command::running(run)
};

const HEAD: [&str; 3] = ["hash", "hash revision", "compact revision"];

/// Matches the response of a running member to `endpoint hashkv` at the same revision.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct HashKv {
    hash: u32,
    #[serde(rename = "hashRevision")]
    hash_revision: i64,
    #[serde(rename = "compactRevision")]
    compact_revision: i64,
}

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let [path] = invocation.args.as_slice() else {
        let count = invocation.args.len();
        return Err(usage_error(invocation.path, &format!("accepts 1 arg(s), received {count}")));
    };
    let format = row_format(&invocation)?;
    let path = path_of(path);
    let (at, timeout) = (invocation.flags.int("rev"), LockTimeout::of(&invocation));
    let mut hash = hash(&path, at, timeout, &SourceLog::of(&invocation, &WAL_DIR)).map_err(Exit::error)?;
    if at < 0 && invocation.mode() == Mode::Etcd {
        // For a negative revision, etcdutl hashes no records.
        (hash.hash, hash.hash_revision) = (crc32c::crc32c(b"key"), at);
    }
    let cells =
        vec![hash.hash.to_string(), hash.hash_revision.to_string(), hash.compact_revision.to_string()];
    let fields = ["Hash", "Hash revision", "Compact revision"].into_iter().zip(cells.clone());
    write_out(row(format, &hash, &HEAD, cells, fields));
    Ok(())
}

fn hash(path: &Path, at: i64, timeout: LockTimeout, log: &SourceLog) -> Result<HashKv, String> {
    let file = opened("stat", path)?;
    let _locks = lock_member_of(path, timeout)?;
    check_whole_snapshot(path, &file)?;
    let Some((view, _)) = log.read(path, &std::env::temp_dir())? else {
        timeout.lock(path, &file, path, SHARED)?;
        check_stored_hash(&file)?;
        return hash_of_snapshot(path, file, at);
    };
    let compact_revision = view.compact_revision();
    let hash_revision = resolve_revision(at, compact_revision, view.revision())?;
    let hash = view.hash_kv(hash_revision).map_err(|error| error.to_string())?.hash;
    Ok(HashKv { hash, hash_revision, compact_revision })
}

fn resolve_revision(at: i64, oldest: i64, newest: i64) -> Result<i64, String> {
    match at {
        ..=0 => Ok(newest),
        _ if at > newest => Err("mvcc: required revision is a future revision".to_owned()),
        _ if at < oldest => Err("mvcc: required revision has been compacted".to_owned()),
        _ => Ok(at),
    }
}

/// Hashes the history up to revision `at`, or all of it if `at` is 0. Records that compaction will drop are excluded
/// even if they are still present. To identify them, a first pass finds the newest record of each key.
fn hash_of_snapshot(path: &Path, file: File, at: i64) -> Result<HashKv, String> {
    let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let reader = Reader::open(file).map_err(|error| failed(&error))?;
    let compact_revision = compacted(&reader).map_err(|error| failed(&error))?;
    let mut newest = Newest { revision: compact_revision.max(1), ..Newest::default() };
    each_record(&reader, |revision, _, value| newest.observe(revision, value, at))
        .map_err(|error| failed(&error))?;
    let hash_revision = resolve_revision(at, compact_revision, newest.revision)?;
    let any_alive = newest.by_key.values().any(|newest| !newest.is_tombstone);
    let mut hash = crc32c::crc32c(b"key");
    let add = |revision: RevisionKey, key: &[u8], value: &[u8]| {
        let counts = match revision.main {
            main if main > hash_revision => false,
            main if main > compact_revision => true,
            main if main == compact_revision && revision.is_tombstone => false,
            // As in etcd, if no key is live, all records that compaction has left are hashed.
            _ => !any_alive || newest.is(revision, value)?,
        };
        if counts {
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value);
        }
        Ok(())
    };
    each_record(&reader, add).map_err(|error| failed(&error))?;
    Ok(HashKv { hash, hash_revision, compact_revision })
}

/// The newest record of each key.
#[derive(Default)]
struct Newest {
    revision: i64,
    by_key: HashMap<(u64, u64), RevisionKey>,
    hasher: KeyHasher,
}

impl Newest {
    fn observe(&mut self, revision: RevisionKey, value: &[u8], at: i64) -> Result<(), String> {
        self.revision = self.revision.max(revision.main);
        if at <= 0 || revision.main <= at {
            self.by_key.insert(self.key(value)?, revision);
        }
        Ok(())
    }

    fn is(&self, revision: RevisionKey, value: &[u8]) -> Result<bool, String> {
        let newest = self.by_key.get(&self.key(value)?);
        Ok(!revision.is_tombstone && newest == Some(&revision))
    }

    fn key(&self, value: &[u8]) -> Result<(u64, u64), String> {
        let record = KeyValue::decode(value).map_err(|error| format!("a record is corrupt: {error}"))?;
        Ok(self.hasher.hash(&record.key))
    }
}

fn each_record(
    reader: &Reader<File>,
    mut each: impl FnMut(RevisionKey, &[u8], &[u8]) -> Result<(), String>,
) -> Result<(), String> {
    let text = |error: bolt::Error| error.to_string();
    let keys = reader.bucket(b"key").map_err(text)?.ok_or("it has no bucket \"key\"")?;
    let mut cursor = reader.cursor(keys).map_err(text)?;
    while let Some(entry) = cursor.next().map_err(text)? {
        let Entry::Record { key, value } = entry else { continue };
        each(RevisionKey::parse(key)?, key, value)?;
    }
    Ok(())
}

/// The finished or scheduled compact revision, or -1 if there is none.
fn compacted(reader: &Reader<File>) -> Result<i64, String> {
    let text = |error: bolt::Error| error.to_string();
    let mut compacted = -1;
    let Some(meta) = reader.bucket(b"meta").map_err(text)? else { return Ok(compacted) };
    let mut cursor = reader.cursor(meta).map_err(text)?;
    while let Some(entry) = cursor.next().map_err(text)? {
        if let Entry::Record { key: b"scheduledCompactRev" | b"finishedCompactRev", value } = entry
            && let Some(main) = value.first_chunk()
        {
            compacted = compacted.max(i64::from_be_bytes(*main));
        }
    }
    Ok(compacted)
}
