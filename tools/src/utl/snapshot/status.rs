//! The `snapshot status` command.

use std::collections::HashSet;
use std::fs::File;

use api::mvccpb::KeyValue;
use base::text::{byte_size, quote};
use prost::Message as _;
use serde::Serialize;
use state::bolt::{self, Entry, Error, Reader};

use super::{KeyHasher, RevisionKey, check_stored_hash, check_whole_snapshot, ends_within_hash};
use crate::cli::{Command, Exit, Invocation, Mode, write_out};
use crate::utl::data_dir::{opened, path_of};
use crate::utl::lock::{LockTimeout, SHARED, lock_member_of};
use crate::utl::print::{row, row_format};

pub(super) static STATUS: Command = Command {
    usage: "status <filename>",
    short: "Gets backend snapshot status of a given file",
    long: "When --write-out is set to simple, this command prints out comma-separated status lists for each endpoint.
The items in the lists are hash, revision, total keys, total size.
",
    ..Command::running(run)
};

const HEAD: [&str; 5] = ["hash", "revision", "total keys", "total size", "version"];

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let [path] = invocation.arguments("snapshot status requires exactly one argument")?;
    let path = path_of(&path);
    let file = opened("stat", &path).map_err(Exit::error)?;
    let format = row_format(&invocation)?;
    let timeout = LockTimeout::of(&invocation);
    let _locks = lock_member_of(&path, timeout).map_err(Exit::error)?;
    timeout.lock(&path, &file, &path, SHARED).map_err(Exit::error)?;
    check_whole_snapshot(&path, &file).map_err(Exit::error)?;
    check_stored_hash(&file).map_err(Exit::error)?;
    let is_truncated = ends_within_hash(&file);
    let reader = bolt::Reader::open(file).map_err(|error| match (error, invocation.mode()) {
        (bolt::Error::Foreign(_), Mode::Etcd) => Exit::error("invalid database"),
        (error, _) => Exit::error(error),
    })?;
    if invocation.mode() == Mode::Native && is_truncated {
        let path = path.display();
        return Err(Exit::error(format!(
            "{path} is truncated within its hash: save or copy the snapshot again"
        )));
    }
    let summary = summary(&reader).map_err(Exit::error)?;
    let Summary { hash, revision, total_key, total_size, version } = &summary;
    let (revision, keys) = (revision.to_string(), total_key.to_string());
    let cells =
        vec![format!("{hash:x}"), revision.clone(), keys.clone(), byte_size(*total_size), version.clone()];
    let values = [hash.to_string(), revision, keys, total_size.to_string(), version.clone()];
    let fields = ["Hash", "Revision", "Keys", "Size", "Version"].into_iter().zip(values);
    write_out(row(format, &summary, &HEAD, cells, fields));
    Ok(())
}

/// The fields have etcdutl's names and order.
#[derive(Debug, Default, Serialize)]
struct Summary {
    /// The CRC-32C of the names, keys and values of all buckets.
    hash: u32,
    revision: i64,
    #[serde(rename = "totalKey")]
    total_key: usize,
    #[serde(rename = "totalSize")]
    total_size: u64,
    /// etcd's storage version. Empty before 3.6.
    version: String,
}

/// Reads the file twice: first to check its integrity, then to summarize it.
fn summary(reader: &Reader<File>) -> Result<Summary, String> {
    reader
        .check()
        .map_err(|error| format!("snapshot file integrity check failed. 1 errors found.\n{error}"))?;
    let mut summary =
        Summary { total_size: reader.pages() * u64::from(reader.page_bytes()), ..Summary::default() };
    let (mut live, hasher) = (HashSet::new(), KeyHasher::default());
    let text = |error: Error| error.to_string();
    let mut names = reader.cursor(reader.root()).map_err(text)?;
    while let Some(entry) = names.next().map_err(text)? {
        let Entry::Bucket { name, bucket } = entry else { continue };
        summary.hash = crc32c::crc32c_append(summary.hash, name);
        let mut records = reader.cursor(bucket).map_err(text)?;
        while let Some(entry) = records.next().map_err(text)? {
            // etcdutl hashes only the name of a nested bucket.
            let (key, value) = match entry {
                Entry::Record { key, value } => (key, value),
                Entry::Bucket { name, .. } => (name, &[][..]),
            };
            summary.hash = crc32c::crc32c_append(crc32c::crc32c_append(summary.hash, key), value);
            if name == b"key" {
                let revision = RevisionKey::parse(key)?;
                let record = KeyValue::decode(value)
                    .map_err(|error| format!("cannot unmarshal value, key: {} err: {error}", quote(key)))?;
                let hashes = hasher.hash(&record.key);
                if revision.is_tombstone {
                    live.remove(&hashes);
                } else {
                    live.insert(hashes);
                }
                summary.revision = revision.main;
            } else if name == b"meta" && key == b"storageVersion" {
                summary.version = String::from_utf8_lossy(value).into_owned();
            }
        }
    }
    Ok(Summary { total_key: live.len(), ..summary })
}
