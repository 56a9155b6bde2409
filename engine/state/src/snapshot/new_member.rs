//! Creates a member's data directory atomically. [`restore_sole_member`] does so from a snapshot file, for the only
//! member of a new cluster, with the defaults of the server's flags.

use std::fs::File;
use std::io;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use api::graven::MemberRecord;
use bytes::Bytes;
use engine::{Options, OsFile, Store};
use entries::{Bootstrap, Config, FailStop, Identity, InitialMember, LogOpener, Position};
use sha2::{Digest as _, Sha256};

use super::deadlines::{restore_deadlines, saved_deadlines};
use super::{Compacted, Membership, VERSION_KEY, cluster_id, each_record, encode_member, member_id, restore};
use crate::bolt;
use crate::bolt::{Reader, Source};
use crate::snapshot::new_directory::{NewDirectory, at};
use crate::snapshot::{Error, leases};

/// A data directory being created. Dropping it before [`NewMember::complete`] removes the files. If the process is
/// killed instead, [`base::files::UNFINISHED`] remains, so no member starts on the directory.
pub struct NewMember {
    // Declared first, so that it is closed before its file is removed.
    store: Store,
    directory: NewDirectory,
    /// The records of [`NewMember::keep_deadlines`].
    deadlines: Vec<Vec<u8>>,
}

/// The initial contents of the member's log.
#[derive(Debug)]
pub struct InitialLog {
    /// The cluster and member ids.
    pub identity: Identity,
    /// The cluster's members.
    pub members: Vec<InitialMember>,
    /// Encoded `InternalRaftRequest`s that the member applies at its first start.
    pub requests: Vec<Bytes>,
}

impl NewMember {
    /// Creates the directories and an empty store. Rejects a directory that already holds a member's files.
    pub fn begin(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, Error> {
        let directory = NewDirectory::create(data_dir, wal_dir)?;
        directory.raise_format()?;
        let database = base::files::database(data_dir);
        // Creates the file as a member does, but writes it through the page cache, because there is no log yet to
        // stall.
        let failed = |error| at(&database, error);
        let created = OsFile::open(&database).map_err(failed)?;
        let file = base::files::open_above_stdio(|| File::options().read(true).write(true).open(&database))
            .map_err(failed)?;
        drop(created);
        let store = Store::open(Arc::new(OsFile::new(file)), Options::default())?;
        Ok(Self { store, directory, deadlines: Vec::new() })
    }

    /// Compresses values while they are restored. Otherwise the member does that after its start.
    pub fn compress(&mut self, settings: engine::Compression) {
        self.store.set_compression(Some(settings));
    }

    /// The member's store.
    pub fn store(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Lets the leases keep the deadlines that the library has saved in the snapshot, instead of their full TTL.
    pub fn keep_deadlines<S: Source>(&mut self, snapshot: &Reader<S>) -> Result<(), Error> {
        self.deadlines = saved_deadlines(snapshot)?;
        Ok(())
    }

    /// Writes the store and the log, after which a member can start. Returns the newest revision.
    pub fn complete(self, initial: InitialLog) -> Result<i64, Error> {
        let Self { mut store, directory, deadlines } = self;
        leases::renew_all(&mut store)?;
        restore_deadlines(&mut store, &deadlines)?;
        store.checkpoint_now()?;
        let revision = store.revision();
        drop(store);
        begin_log(directory.claim_wal_dir()?, initial)?;
        directory.complete(revision)?;
        Ok(revision)
    }
}

/// Creates the log of a member that has not started yet.
fn begin_log(wal_dir: &Path, initial: InitialLog) -> Result<(), Error> {
    let InitialLog { identity, members, requests } = initial;
    let seed = base::text::since_epoch().as_nanos() as u64;
    // Errors are returned, and nothing else is running that would need to stop.
    let fail_stop: FailStop = Arc::new(|_| ());
    let bootstrap = Bootstrap::Restored { members, requests };
    let config = Config::new(identity, bootstrap, wal_dir.to_owned(), seed, fail_stop);
    LogOpener::begin(&config, Arc::new(wal::OsIo::new()), Position::default())?;
    Ok(())
}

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
/// `prepare` gets the restored store and its log, and learns whether a server has run on the data.
pub fn restore_sole_member(
    file: File,
    data_dir: &Path,
    wal_dir: Option<&Path>,
    prepare: impl FnOnce(&mut Store, &mut InitialLog, bool) -> Result<(), Error>,
) -> Result<i64, Error> {
    check_hash(&file)?;
    let reader = Reader::open(file)?;
    let mut new = NewMember::begin(data_dir, wal_dir)?;
    new.keep_deadlines(&reader)?;
    restore(&reader, new.store(), Compacted::AsSaved)?;

    let mut is_servers = false;
    each_record(&reader, "cluster", |key, _| {
        is_servers |= key == VERSION_KEY;
        Ok(())
    })?;
    let identity = default_identity();
    let mut log =
        InitialLog { identity, members: vec![default_member(identity.member_id)], requests: Vec::new() };
    prepare(new.store(), &mut log, is_servers)?;
    new.complete(log)
}

/// Whether the library has saved this snapshot.
pub fn is_of_library<S: Source>(snapshot: &Reader<S>) -> Result<bool, Error> {
    // Up to 0.6.0 the library saved no record without leases. Only a server sets the version, and publishes client URLs.
    let is_unserved = |found: Membership| {
        let is_default =
            |own: &MemberRecord| own.id == default_identity().member_id && own.client_urls.is_empty();
        found.version().is_none() && matches!(&found.members[..], [own] if is_default(own))
    };
    Ok(!saved_deadlines(snapshot)?.is_empty() || Membership::read(snapshot).is_ok_and(is_unserved))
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
