//! `snapshot`: what is in a file that `snapshot save` has written, and a member made of it. Files of etcd's members and of
//! Graven's are the same to both.

mod cluster;
pub(super) mod destination;
mod restore;
mod status;
mod summary;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};

use sha2::{Digest as _, Sha256};

use crate::cli::tree::{Action, Command};

pub(super) static SNAPSHOT: Command = Command {
    usage: "snapshot <subcommand>",
    short: "Manages snapshots of etcd's and Graven's members",
    subcommands: &[&restore::RESTORE, &status::STATUS],
    action: Action::Overview,
    ..Command::EMPTY
};

/// Bytes of the hash that `snapshot save` leaves behind the database.
const HASH_BYTES: u64 = 32;
/// Databases end with a page, and pages are no shorter.
const LEAST_PAGE_BYTES: u64 = 512;

type Hash = [u8; HASH_BYTES as usize];

/// The hash in a snapshot, and the one of what is before it. `None` in a file without one: a copy of a member's database.
fn hashes(file: &mut File) -> io::Result<Option<(Hash, Hash)>> {
    let length = file.metadata()?.len();
    if length % LEAST_PAGE_BYTES != HASH_BYTES {
        return Ok(None);
    }
    file.seek(SeekFrom::Start(0))?;
    let (mut left, mut piece, mut hash) = (length - HASH_BYTES, vec![0; 1 << 20], Sha256::new());
    while left > 0 {
        let next = usize::try_from(left).map_or(piece.len(), |left| left.min(piece.len()));
        file.read_exact(&mut piece[..next])?;
        hash.update(&piece[..next]);
        left -= next as u64;
    }
    let mut stored = Hash::default();
    file.read_exact(&mut stored)?;
    Ok(Some((stored, hash.finalize().into())))
}
