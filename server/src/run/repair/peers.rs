//! The file from which a repair reads the member's identity and peers. A single-member cluster has no such file.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use base::threads::JobQueue;
use replication::Identity;
use state::cluster::Members;
use state::data_dir::DataDir;

use super::reserve::keep_reserve;
use crate::run::bootstrap::{InitialPeers, Origin, record_release};

pub(super) const FILE: &str = "peers";

pub(super) fn read(dir: &Path) -> Result<Option<InitialPeers>> {
    // Ignore the stored origin: with any other, the member would vote.
    Ok(InitialPeers::read(&dir.join(FILE))?.map(|known| InitialPeers { origin: Origin::Recovering, ..known }))
}

/// Also `None` if the file is corrupt. It is rewritten later.
pub(in crate::run) fn known_peers(data_dir: &DataDir) -> Option<InitialPeers> {
    read(data_dir.engine_file().parent()?).ok()?
}

/// Call this when a new member starts in the directory.
pub(in crate::run) fn remove_peers_file(data_dir: &DataDir) -> Result<()> {
    InitialPeers::forget(&data_dir.locked(&data_dir.engine_file().with_file_name(FILE))?)
}

/// Another member's log mismatches the database just as a corrupt one does, but must not be quarantined.
pub(in crate::run) fn check_identity(data_dir: &DataDir, of_log: Identity) -> Result<()> {
    let path = data_dir.engine_file().with_file_name(FILE);
    let Some(InitialPeers { identity, .. }) = known_peers(data_dir) else { return Ok(()) };
    ensure!(
        identity == of_log,
        "{} is of member {:x}, the log in {} of member {:x}: they do not belong together",
        path.display(),
        identity.member_id,
        data_dir.wal_dir().display(),
        of_log.member_id
    );
    Ok(())
}

/// Rewrites the file after each membership change, on another thread, until this is dropped.
pub(in crate::run) struct PeersFileWriter(JobQueue);

impl PeersFileWriter {
    pub(in crate::run) fn start(
        data_dir: &DataDir,
        identity: Identity,
        members: &Members,
    ) -> PeersFileWriter {
        let (path, directory) =
            (data_dir.engine_file().with_file_name(FILE), Arc::downgrade(data_dir.member()));
        let store = move |members| {
            let Some(directory) = directory.upgrade() else { return };
            let Ok(path) = directory.resolve(&path) else { return };
            let known = InitialPeers { identity, origin: Origin::Recovering, members };
            let is_stored = InitialPeers::read(&path).is_ok_and(|kept| kept.as_ref() == Some(&known));
            if !is_stored && let Err(error) = known.keep(&path) {
                tracing::warn!(
                    path = %directory.path().display(),
                    error = crate::logging::error_chain(error.as_ref()),
                    "cannot note the peers for a repair"
                );
            }
            if let Some(dir) = path.parent().filter(|_| known.members.len() > 1) {
                record_release(dir);
                keep_reserve(dir);
            }
        };
        let writes = JobQueue::new(base::threads::io(), 1);
        let writer = PeersFileWriter(writes.clone());
        members.on_change(move |membership| {
            // Before it has published its URLs, the member applies old entries, or may still be rejected as wiped.
            if membership.member(identity.member_id).is_some_and(|own| !own.client_urls.is_empty()) {
                let (store, members) = (store.clone(), membership.members.clone());
                writes.clear();
                writes.run(move || store(members));
            }
        });
        writer
    }
}

impl Drop for PeersFileWriter {
    fn drop(&mut self) {
        self.0.join();
    }
}
