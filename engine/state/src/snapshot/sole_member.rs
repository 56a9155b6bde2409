//! Restores a snapshot file as the only member of a new cluster, with the defaults of the server's flags.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use api::graven::MemberRecord;
use engine::Store;
use entries::{Identity, InitialMember};
use sha2::{Digest as _, Sha256};

use crate::bolt;
use crate::snapshot::leases::saved_deadlines;
use crate::snapshot::{
    Compacted, Error, InitialLog, NewMember, cluster_id, encode_member, member_id, restore,
};

const NAME: &str = "default";
const PEER_URL: &str = "http://localhost:2380";
const CLUSTER_TOKEN: &str = "etcd-cluster";

const HASH_BYTES: usize = 32;
const READ_BYTES: usize = 1 << 20;
/// The length of a database is a multiple of this.
const MIN_PAGE_BYTES: u64 = 512;

/// The ids of a server with the default flags.
pub fn default_identity() -> Identity {
    let member_id = member_id(&[PEER_URL.to_owned()], CLUSTER_TOKEN, None);
    Identity { cluster_id: cluster_id(&[member_id]), member_id }
}

/// A member with the name and the peer URL of the default flags.
pub fn default_member(id: u64) -> InitialMember {
    let peer_urls = vec![PEER_URL.to_owned()];
    let member = MemberRecord { id, name: NAME.to_owned(), peer_urls, ..MemberRecord::default() };
    InitialMember { id, context: encode_member(&member) }
}

/// Verifies the SHA-256 at the end of `file`, and creates a data directory from it. Returns the newest revision. After
/// an error no member's files remain.
///
/// `store_deadlines` gets the records that the library has saved, if any, before the directory is complete. It must make
/// its changes durable.
pub fn restore_sole_member(
    file: File,
    data_dir: &Path,
    wal_dir: Option<&Path>,
    store_deadlines: impl FnOnce(&mut Store, &[Vec<u8>]) -> Result<(), Error>,
) -> Result<i64, Error> {
    check_hash(&file)?;
    let reader = bolt::Reader::open(file)?;
    let mut new = NewMember::begin(data_dir, wal_dir)?;
    restore(&reader, new.store(), Compacted::AsSaved)?;
    let identity = default_identity();
    let log =
        InitialLog { identity, members: vec![default_member(identity.member_id)], requests: Vec::new() };
    new.complete_with(log, |store| store_deadlines(store, &saved_deadlines(&reader)?))
}

fn check_hash(mut file: &File) -> Result<(), Error> {
    let failed = |offset| move |source: io::Error| bolt::Error::Read { offset, source };
    let length = file.metadata().map_err(failed(0))?.len();
    if length % MIN_PAGE_BYTES != HASH_BYTES as u64 {
        return Err(Error::Foreign("it does not end with a hash, so it may be truncated".into()));
    }
    let end = length - HASH_BYTES as u64;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    for offset in (0..end).step_by(READ_BYTES) {
        let chunk = &mut buffer[..(end - offset).min(READ_BYTES as u64) as usize];
        file.read_exact(chunk).map_err(failed(offset))?;
        hash.update(chunk);
    }
    let mut stored = [0; HASH_BYTES];
    file.read_exact(&mut stored).map_err(failed(end))?;
    if hash.finalize()[..] != stored {
        return Err(Error::Foreign("its hash does not match its contents".into()));
    }
    Ok(())
}
