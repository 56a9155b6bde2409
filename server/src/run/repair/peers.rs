//! `member/peers`: the identity and peers that a member needs after losing its database and log. A single-member
//! cluster has no such file.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};

use anyhow::{Context as _, Result, ensure};
use api::graven::MemberRecord;
use replication::Identity;
use state::cluster::Members;
use state::data_dir::DataDir;

use crate::run::bootstrap::{InitialPeers, Origin};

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

/// A thread that rewrites the file after each membership change, until this is dropped.
pub(in crate::run) struct PeersFileWriter {
    changes: Sender<Option<Vec<MemberRecord>>>,
    thread: Option<JoinHandle<()>>,
}

impl PeersFileWriter {
    pub(in crate::run) fn start(
        data_dir: &DataDir,
        identity: Identity,
        members: &Members,
    ) -> Result<PeersFileWriter> {
        let (path, (changes, changed)) = (data_dir.engine_file().with_file_name(FILE), channel());
        let directory = Arc::clone(data_dir.member());
        let keep = move || {
            while let Ok(Some(members)) = changed.recv()
                && let Ok(path) = directory.resolve(&path)
            {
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
                    super::reserve::keep(dir);
                }
            }
        };
        let thread = thread::Builder::new()
            .name("graven-peerfile".into())
            .spawn(keep)
            .context("cannot start the thread that records the peers")?;
        let sender = changes.clone();
        members.on_change(move |membership| {
            // Before it has published its URLs, the member applies old entries, or may still be rejected as wiped.
            if membership.member(identity.member_id).is_some_and(|own| !own.client_urls.is_empty()) {
                let _ = sender.send(Some(membership.members.clone()));
            }
        });
        Ok(PeersFileWriter { changes, thread: Some(thread) })
    }
}

impl Drop for PeersFileWriter {
    fn drop(&mut self) {
        let _ = self.changes.send(None);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
