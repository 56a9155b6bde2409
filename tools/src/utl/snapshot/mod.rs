//! The `snapshot` commands: inspect or restore a file from `snapshot save`, which etcd and Graven write alike.

pub(super) mod destination;
mod restore;
mod status;

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use base::text::quote;
use engine::Store;
pub(super) use restore::ETCD_MAP_SIZE;
use sha2::{Digest as _, Sha256};
use state::bolt::{self, Entry, Reader};
use state::snapshot::Compacted;

use crate::cli::Command;
use crate::utl::data_dir::opened;
use crate::utl::lock::{LockTimeout, lock_member_of};

pub(super) static SNAPSHOT: Command = Command {
    usage: "snapshot <subcommand>",
    short: "Manages etcd node snapshots",
    subcommands: &[&restore::RESTORE, &status::STATUS],
    ..Command::EMPTY
};

/// The length of the hash that `snapshot save` appends to the database.
const HASH_BYTES: u64 = 32;
/// The length of a database is always a multiple of this.
const MIN_PAGE_BYTES: u64 = 512;

type Hash = [u8; HASH_BYTES as usize];

/// Small enough to stay in the CPU cache between reading and hashing.
const CHUNK_BYTES: usize = 256 << 10;

/// The key of a record in etcd's `key` bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RevisionKey {
    pub(super) main: i64,
    sub: [u8; 8],
    pub(super) is_tombstone: bool,
}

impl RevisionKey {
    pub(super) fn parse(key: &[u8]) -> Result<RevisionKey, String> {
        let parts =
            key.first_chunk().zip(key.get(9..).and_then(<[u8]>::first_chunk)).filter(|_| key.len() <= 18);
        let (main, sub) = parts.ok_or_else(|| format!("cannot parse revision key: {}", quote(key)))?;
        Ok(RevisionKey { main: i64::from_be_bytes(*main), sub: *sub, is_tombstone: key.len() == 18 })
    }
}

/// Identifies a key by two hashes, which saves memory if keys are long.
#[derive(Default)]
pub(super) struct KeyHasher(RandomState, RandomState);

impl KeyHasher {
    pub(super) fn hash(&self, key: &[u8]) -> (u64, u64) {
        (self.0.hash_one(key), self.1.hash_one(key))
    }
}

/// `None` if the file has no hash, as in a copy of a member's database.
fn hash_offset(file: &File) -> io::Result<Option<u64>> {
    let length = file.metadata()?.len();
    Ok((length % MIN_PAGE_BYTES == HASH_BYTES).then(|| length - HASH_BYTES))
}

/// Whether the file has a part of a hash after its last page.
fn ends_within_hash(file: &File) -> bool {
    file.metadata().is_ok_and(|file| (1..HASH_BYTES).contains(&(file.len() % MIN_PAGE_BYTES)))
}

/// Returns the stored and the computed hash if they differ, and `None` if they match or the file has no hash.
fn hash_mismatch(file: &File) -> io::Result<Option<(Hash, Hash)>> {
    let Some(end) = hash_offset(file)? else { return Ok(None) };
    let (mut chunk, mut hash) = (vec![0; CHUNK_BYTES], Sha256::new());
    for offset in (0..end).step_by(CHUNK_BYTES) {
        chunk.truncate(usize::try_from(end - offset).unwrap_or(CHUNK_BYTES));
        file.read_exact_at(&mut chunk, offset)?;
        hash.update(&chunk);
    }
    let (mut stored, found) = (Hash::default(), Hash::from(hash.finalize()));
    file.read_exact_at(&mut stored, end)?;
    Ok((stored != found).then_some((stored, found)))
}

/// Fails if the file has a hash that does not match.
pub(super) fn check_stored_hash(file: &File) -> Result<(), String> {
    match hash_mismatch(file).map_err(|error| error.to_string())? {
        Some(_) => Err("the snapshot is corrupt: its SHA-256 does not match the stored hash".into()),
        None => Ok(()),
    }
}

/// Loads a snapshot file into a scratch store, for `gravenctl undo`.
///
/// Verifies the file's hash and fills the empty store. Returns the IDs of the members that the file names.
pub(crate) fn load_snapshot(path: &Path, store: &mut Store) -> Result<Vec<u64>, String> {
    let file = opened("open", path)?;
    let _locks = lock_member_of(path, LockTimeout::NONE)?;
    check_whole_snapshot(path, &file)?;
    let load = || -> Result<Vec<u64>, Box<dyn std::error::Error>> {
        if hash_offset(&file)?.is_none() {
            return Err("it does not end in a hash, so it is not a file of `snapshot save`".into());
        }
        check_stored_hash(&file)?;
        let (reader, mut members) = (Reader::open(file)?, Vec::new());
        state::snapshot::restore(&reader, store, Compacted::AsSaved)?;
        if let Some(bucket) = reader.bucket(b"members")? {
            let mut cursor = reader.cursor(bucket)?;
            while let Some(Entry::Record { key, .. }) = cursor.next()? {
                members.extend(u64::from_str_radix(&String::from_utf8_lossy(key), 16).ok());
            }
        }
        Ok(members)
    };
    load().map_err(|error| format!("{}: {error}", path.display()))
}

/// The offset and bytes of a file type's magic number, the type, and what to do about it.
const TYPES: &[(usize, &[u8], &str, &str)] = &[
    (0, b"PK\x03\x04", "a zip archive", "extract it first (unzip)"),
    (0, b"\x1f\x8b", "compressed with gzip", "decompress it first (gunzip)"),
    (0, b"\x28\xb5\x2f\xfd", "compressed with zstd", "decompress it first (unzstd)"),
    (0, b"\xfd7zXZ\0", "compressed with xz", "decompress it first (unxz)"),
    (0, b"BZh", "compressed with bzip2", "decompress it first (bunzip2)"),
    (0, b"\x04\x22\x4d\x18", "compressed with lz4", "decompress it first (unlz4)"),
    (0, b"\x1f\x9d", "compressed with compress", "decompress it first (uncompress)"),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive", "extract it first (7z x)"),
    (257, b"ustar", "a tar archive", "extract it first (tar -xf)"),
    (0, b"age-encryption.org/", "encrypted with age", "decrypt it first"),
    (0, b"-----BEGIN AGE", "encrypted with age", "decrypt it first"),
    (0, b"-----BEGIN PGP", "encrypted with PGP", "decrypt it first"),
    (0, b"Salted__", "encrypted with OpenSSL", "decrypt it first"),
    (0, b"<", "an HTML or XML document", "if a download returned an error page, repeat it"),
    (0, b"{", "a JSON document", "use a file of `snapshot save`"),
];

/// The bytes to read for the magic numbers.
const HEAD_BYTES: usize = 512;

/// Says what a file is that was given as a snapshot but is none: an archive, a part of a snapshot, or something else.
///
/// Fails if the file is empty, truncated or of a known other type. Other errors are left to the reader.
pub(super) fn check_whole_snapshot(path: &Path, file: &File) -> Result<(), String> {
    let mut head = [0; HEAD_BYTES];
    let Ok(length) = file.read_at(&mut head, 0) else { return Ok(()) };
    let (path, head) = (path.display(), &head[..length]);
    if head.is_empty() {
        return Err(format!("{path} is empty: save or copy the snapshot again"));
    }
    let matches = |at: usize, magic: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(magic));
    if let Some((_, _, kind, advice)) = TYPES.iter().find(|(at, magic, ..)| matches(*at, magic)) {
        return Err(format!("{path} is not a snapshot, it is {kind}: {advice}"));
    }
    match file.try_clone().map(bolt::Reader::open) {
        // Opening reads only the meta pages, and reports a page as corrupt only if the file ends too early.
        Ok(Err(bolt::Error::Damaged { reason, .. })) => {
            Err(format!("{path} is truncated: {reason}; save or copy the snapshot again"))
        }
        _ => Ok(()),
    }
}
