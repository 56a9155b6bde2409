//! `snapshot`: what is in a file that `snapshot save` has written, and a member made of it. Files of etcd's members and of
//! Graven's are the same to both.

mod cluster;
pub(super) mod destination;
mod restore;
mod status;
mod summary;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use sha2::{Digest as _, Sha256};

use crate::cli::tree::{Action, Command};

pub(super) use restore::ETCDS_MAP_SIZE;

pub(super) static SNAPSHOT: Command = Command {
    usage: "snapshot <subcommand>",
    short: "Manages etcd node snapshots",
    subcommands: &[&restore::RESTORE, &status::STATUS],
    action: Action::Overview,
    ..Command::EMPTY
};

/// Bytes of the hash that `snapshot save` leaves behind the database.
const HASH_BYTES: u64 = 32;
/// Databases end with a page, and pages are no shorter.
const LEAST_PAGE_BYTES: u64 = 512;

type Hash = [u8; HASH_BYTES as usize];

/// Bytes that are hashed at once: they stay in the processor's cache between being read and that.
const PIECE_BYTES: usize = 256 << 10;

/// Where the hash is. `None` in a file without one: a copy of a member's database.
fn hash_offset(file: &File) -> io::Result<Option<u64>> {
    let length = file.metadata()?.len();
    Ok((length % LEAST_PAGE_BYTES == HASH_BYTES).then(|| length - HASH_BYTES))
}

/// The hash in a snapshot and the one of what is before it, if there is one and they differ.
fn wrong_hash(file: &File) -> io::Result<Option<(Hash, Hash)>> {
    let Some(end) = hash_offset(file)? else { return Ok(None) };
    let (mut piece, mut hash) = (vec![0; PIECE_BYTES], Sha256::new());
    for offset in (0..end).step_by(PIECE_BYTES) {
        piece.truncate(usize::try_from(end - offset).unwrap_or(PIECE_BYTES));
        file.read_exact_at(&mut piece, offset)?;
        hash.update(&piece);
    }
    let (mut stored, found) = (Hash::default(), Hash::from(hash.finalize()));
    file.read_exact_at(&mut stored, end)?;
    Ok((stored != found).then_some((stored, found)))
}
