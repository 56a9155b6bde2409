//! The `snapshot status` command.

use std::collections::HashSet;
use std::collections::hash_map::RandomState;
use std::fs::File;
use std::hash::BuildHasher as _;

use api::mvccpb::KeyValue;
use base::text::{self, byte_size};
use prost::Message as _;
use serde::Serialize;
use state::bolt::{self, Bucket, Entry, Error, Reader};

use super::{check_stored_hash, check_whole_snapshot, ends_within_hash};
use crate::cli::table::draw;
use crate::cli::{Action, Code, Command, Exit, Invocation, Mode, write_out};
use crate::utl::data_dir::{opened, path_of};
use crate::utl::lock::{LockTimeout, SHARED, lock_member_of};

pub(super) static STATUS: Command = Command {
    usage: "status <filename>",
    short: "Gets backend snapshot status of a given file",
    long: "When --write-out is set to simple, this command prints out comma-separated status lists for each endpoint.
The items in the lists are hash, revision, total keys, total size.
",
    action: Action::Run(run),
    ..Command::EMPTY
};

const HEAD: [&str; 5] = ["hash", "revision", "total keys", "total size", "version"];

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let [path] = invocation.args.as_slice() else {
        return Err(Exit::bad_args("snapshot status requires exactly one argument"));
    };

    let path = path_of(path);
    let file = opened("stat", &path).map_err(Exit::error)?;
    let print = printer(invocation.flags.text("write-out"))?;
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
    write_out(print(&summary).as_bytes());
    Ok(())
}

fn printer(format: &str) -> Result<fn(&Summary) -> String, Exit> {
    Ok(match format {
        "simple" => |summary| cells(summary).join(", ") + "\n",
        "json" => |summary| serde_json::to_string(summary).expect("plain data always serializes") + "\n",
        "table" => |summary| draw(&HEAD, &[cells(summary)]),
        "fields" => |summary| {
            let Summary { hash, revision, total_key, total_size, version } = summary;
            format!(
                "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_key}\n\"Size\" : {total_size}\n\"Version\" : {version}\n"
            )
        },
        "protobuf" => return Err(Exit::new(Code::BadFeature, "protobuf not supported as output format")),
        _ => return Err(Exit::new(Code::BadFeature, "unsupported output format")),
    })
}

fn cells(summary: &Summary) -> Vec<String> {
    vec![
        format!("{:x}", summary.hash),
        summary.revision.to_string(),
        summary.total_key.to_string(),
        byte_size(summary.total_size),
        summary.version.clone(),
    ]
}

// Computes the output of `snapshot status`.

/// The fields have etcdutl's names and order.
#[derive(Debug, Default, Serialize)]
pub(super) struct Summary {
    /// The CRC-32C of the names, keys and values of all buckets.
    pub(super) hash: u32,
    pub(super) revision: i64,
    #[serde(rename = "totalKey")]
    pub(super) total_key: usize,
    #[serde(rename = "totalSize")]
    pub(super) total_size: u64,
    /// etcd's storage version. Empty before 3.6.
    pub(super) version: String,
}

/// The live keys. Each is identified by two hashes, which saves memory if keys are long.
#[derive(Default)]
struct Keys {
    seen: HashSet<(u64, u64)>,
    hashers: (RandomState, RandomState),
}

impl Keys {
    fn note(&mut self, key: &[u8], deleted: bool) {
        let hashes = (self.hashers.0.hash_one(key), self.hashers.1.hash_one(key));
        if deleted {
            self.seen.remove(&hashes);
        } else {
            self.seen.insert(hashes);
        }
    }
}

/// Reads the file twice: first to check its integrity, then to summarize it.
fn summary(reader: &Reader<File>) -> Result<Summary, String> {
    reader
        .check()
        .map_err(|error| format!("snapshot file integrity check failed. 1 errors found.\n{error}"))?;
    let mut summary =
        Summary { total_size: reader.pages() * u64::from(reader.page_bytes()), ..Summary::default() };
    let mut keys = Keys::default();
    let mut names = reader.cursor(reader.root()).map_err(|error| error.to_string())?;
    while let Some(entry) = names.next().map_err(|error| error.to_string())? {
        let Entry::Bucket { name, bucket } = entry else { continue };
        summary.hash = crc32c::crc32c_append(summary.hash, name);
        summary.add(reader, name, bucket, &mut keys)?;
    }
    summary.total_key = keys.seen.len();
    Ok(summary)
}

impl Summary {
    fn add(
        &mut self,
        reader: &Reader<File>,
        name: &[u8],
        bucket: Bucket,
        keys: &mut Keys,
    ) -> Result<(), String> {
        let text = |error: Error| error.to_string();
        let mut records = reader.cursor(bucket).map_err(text)?;
        while let Some(entry) = records.next().map_err(text)? {
            // etcdutl hashes only the name of a nested bucket.
            let (key, value) = match entry {
                Entry::Record { key, value } => (key, value),
                Entry::Bucket { name, .. } => (name, &[][..]),
            };
            self.hash = crc32c::crc32c_append(crc32c::crc32c_append(self.hash, key), value);
            match name {
                b"key" => self.add_record(key, value, keys)?,
                b"meta" if key == b"storageVersion" => {
                    self.version = String::from_utf8_lossy(value).into_owned()
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn add_record(&mut self, revision: &[u8], value: &[u8], keys: &mut Keys) -> Result<(), String> {
        let main = revision.first_chunk().filter(|_| matches!(revision.len(), 17 | 18));
        let main = main.ok_or_else(|| format!("cannot parse revision key: {}", text::quote(revision)))?;
        self.revision = i64::from_be_bytes(*main);
        let record = KeyValue::decode(value).map_err(|error| {
            format!("cannot unmarshal value, key: {} err: {error}", text::quote(revision))
        })?;
        keys.note(&record.key, revision.len() == 18);
        Ok(())
    }
}
