//! `member/peers`: the identity and peers that a member needs after losing its database and log. A single-member
//! cluster has no such file.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use anyhow::{Result, ensure};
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

/// Rewrites the file after each membership change, on a thread that runs only meanwhile, until this is dropped.
pub(in crate::run) struct PeersFileWriter(Arc<Mutex<State>>);

type Store = Arc<dyn Fn(Vec<MemberRecord>) + Send + Sync>;

#[derive(Default)]
struct State {
    /// `None` after the writer is dropped.
    store: Option<Store>,
    /// The newest members, until the thread takes them.
    next: Option<Vec<MemberRecord>>,
    /// The thread clears this as its last step.
    is_running: bool,
    thread: Option<JoinHandle<()>>,
}

impl PeersFileWriter {
    pub(in crate::run) fn start(
        data_dir: &DataDir,
        identity: Identity,
        members: &Members,
    ) -> PeersFileWriter {
        let (path, directory) = (data_dir.engine_file().with_file_name(FILE), Arc::clone(data_dir.member()));
        let writer = PeersFileWriter::new(Arc::new(move |members| {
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
                super::reserve::keep(dir);
            }
        }));
        let state = Arc::clone(&writer.0);
        members.on_change(move |membership| {
            // Before it has published its URLs, the member applies old entries, or may still be rejected as wiped.
            if membership.member(identity.member_id).is_some_and(|own| !own.client_urls.is_empty()) {
                write(&state, membership.members.clone());
            }
        });
        writer
    }

    fn new(store: Store) -> PeersFileWriter {
        PeersFileWriter(Arc::new(Mutex::new(State { store: Some(store), ..State::default() })))
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Does not wait for the disk.
fn write(shared: &Arc<Mutex<State>>, members: Vec<MemberRecord>) {
    let mut state = lock(shared);
    state.next = Some(members);
    let Some(store) = state.store.clone().filter(|_| !state.is_running) else { return };
    let shared = Arc::clone(shared);
    let take = move || {
        let mut state = lock(&shared);
        state.is_running = state.next.is_some();
        state.next.take()
    };
    let run = move || {
        while let Some(members) = take() {
            store(members);
        }
    };
    match thread::Builder::new().name("graven-peerfile".into()).spawn(run) {
        Ok(thread) => {
            state.is_running = true;
            state.thread = Some(thread);
        }
        Err(error) => tracing::warn!(%error, "cannot note the peers for a repair"),
    }
}

impl Drop for PeersFileWriter {
    fn drop(&mut self) {
        let mut state = lock(&self.0);
        state.store = None;
        let thread = state.thread.take();
        drop(state);
        // The thread has already reported its panic.
        let _ = thread.map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    /// Each change comes while the previous thread is about to end, or has ended.
    #[test]
    fn no_change_is_lost_when_the_thread_ends() {
        let (sender, stored) = channel();
        let writer = PeersFileWriter::new(Arc::new(move |members| sender.send(members.len()).unwrap()));
        for count in 0..200 {
            write(&writer.0, vec![MemberRecord::default(); count]);
            assert_eq!(stored.recv_timeout(std::time::Duration::from_secs(120)), Ok(count));
        }
        let state = Arc::clone(&writer.0);
        drop(writer);
        write(&state, Vec::new());
        assert!(stored.try_recv().is_err());
    }
}
