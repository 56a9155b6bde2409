//! What a member may do to its process.
//!
//! The program `graven` exits after a storage failure, and re-executes itself for a repair. A member inside another
//! program does neither. It stops acknowledging, records the failure, and wakes the thread that stops it (`embedded/`).

use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use base::files;
use base::threads::lock;
use engine::OsFile;
use state::data_dir::DataDir;
use tracing::{error, warn};

use super::duplicate::DuplicateError;
use super::embedded::EmbeddedError;
use super::periodic_thread::DirectoryGone;
use super::{diagnostic_record, repair};
use crate::Member;
use crate::apply::FailStop;
use crate::config::Config;
use crate::logging::error_chain;

/// How long a stop waits for hashes and snapshots that still read the database.
const READERS_TIMEOUT: Duration = Duration::from_secs(60);
const READERS_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// `EX_NOINPUT`, after which `graven.service` does not restart: a sole member would begin an empty store at the old path.
const NO_RESTART_STATUS: i32 = 66;

/// Whether the member has its own process or is embedded.
#[derive(Clone, Default)]
pub(super) enum Hosting {
    /// Its own.
    #[default]
    Standalone,
    /// Another program's.
    Embedded(Arc<EmbeddedState>),
}

/// An embedded member must stop, and gives up its start.
#[derive(Debug, thiserror::Error)]
#[error("the member was stopped during its start")]
pub(super) struct Interrupted;

impl Hosting {
    fn embedded(&self) -> Option<&Arc<EmbeddedState>> {
        match self {
            Hosting::Standalone => None,
            Hosting::Embedded(state) => Some(state),
        }
    }

    pub(super) fn is_embedded(&self) -> bool {
        self.embedded().is_some()
    }

    /// The function to call after a storage failure, because nothing more may be acknowledged.
    pub(super) fn fail_stop(&self) -> FailStop {
        let Some(state) = self.embedded().cloned() else { return Arc::new(|error| exit(error)) };
        let users = Arc::clone(&state.storage_users);
        Arc::new(move |error| {
            let _counted = &users;
            state.fail(error, EmbeddedError::Storage);
        })
    }

    /// Like [`Hosting::fail_stop`], but a directory that is gone takes the place of any error. A repair would begin in
    /// whichever directory has its path.
    pub(super) fn fail_stop_in(&self, data_dir: &DataDir) -> FailStop {
        let (directory, fail_stop) = (Arc::clone(data_dir.member()), self.fail_stop());
        Arc::new(move |error| match directory.check() {
            Ok(()) => fail_stop(error),
            Err(gone) => fail_stop(&DirectoryGone(gone)),
        })
    }

    pub(super) fn has_failed(&self) -> bool {
        self.embedded().is_some_and(|state| state.has_failed())
    }

    /// Call this in every long wait of a start.
    pub(super) fn check(&self) -> Result<(), Interrupted> {
        self.embedded().and_then(|state| state.must_stop.get()).map_or(Ok(()), |()| Err(Interrupted))
    }

    /// Returns a function that tells whether [`Hosting::check`] fails. It keeps none of the member's resources.
    pub(super) fn interruption(&self) -> impl Fn() -> bool + Send + use<> {
        let state = self.embedded().map(Arc::downgrade).unwrap_or_default();
        move || state.upgrade().is_some_and(|state| state.must_stop.get().is_some())
    }

    pub(super) fn on_removed(&self) {
        self.embedded().inspect(|state| state.request_stop());
    }

    /// Configures a database file, opened or received. Another program's signals are not the member's to handle.
    pub(super) fn file_setup(&self, config: &Config) -> fn(OsFile) -> OsFile {
        match (self.is_embedded(), config.storage.lock_memory) {
            (false, false) => |file| with_cache_checks(file).reserving_at_once(),
            (false, true) => OsFile::locked,
            (true, false) => |file| with_cache_checks(file).without_signal_handler(),
            (true, true) => |file| file.locked().without_signal_handler(),
        }
    }

    /// Registers a part of the member for [`EmbeddedState::release`].
    pub(super) fn register(&self, add: impl FnOnce(&mut Resources)) {
        self.embedded().inspect(|state| add(&mut lock(&state.resources)));
    }
}

fn with_cache_checks(file: OsFile) -> OsFile {
    let file = if files::OptionalCall::IoUring.is_safe() { file.with_io_uring() } else { file };
    if files::OptionalCall::Mincore.is_safe() { file.with_cache_checks(state::memory::bytes()) } else { file }
}

fn exit(error: &(dyn Error + 'static)) -> ! {
    diagnostic_record::end_process(&error_chain(error));
    repair::attempt(error);
    let cause = match error.downcast_ref() {
        Some(replication::Error::Diverged { .. }) => "the data is from another history than the leader's",
        Some(replication::Error::SafetyViolation { .. }) => "a check failed",
        _ if error.is::<DuplicateError>() => "another process has this member's id",
        _ => "storage failed",
    };
    error!(error = error_chain(error), "{cause}; the member stops");
    crate::logging::queue::flush();
    let is_service = std::env::var_os("NOTIFY_SOCKET").is_some_and(|name| !name.is_empty());
    std::process::exit(if is_service && error.is::<DirectoryGone>() { NO_RESTART_STATUS } else { 1 });
}

/// The parts of a member that other threads may still use after it has stopped. The end of a process would release them.
#[derive(Default)]
pub(super) struct Resources {
    pub(super) client: Option<peers::Client>,
    pub(super) member: Option<Arc<Member>>,
    pub(super) data_dir: Option<Arc<DataDir>>,
    pub(super) pools: Vec<base::threads::Hold>,
}

/// The state that an embedded member shares with the thread that starts and stops it.
#[derive(Default)]
pub(super) struct EmbeddedState {
    /// The directory `member`, unless a repair is not allowed.
    repair_dir: Option<PathBuf>,
    must_stop: OnceLock<()>,
    has_failed: AtomicBool,
    /// Set shortly after `has_failed`.
    failure: OnceLock<EmbeddedError>,
    resources: Mutex<Resources>,
    /// Every component that reads storage has a [`FailStop`], and each of those has a clone of this.
    storage_users: Arc<()>,
}

impl EmbeddedState {
    pub(super) fn new(repair_dir: Option<PathBuf>) -> EmbeddedState {
        EmbeddedState { repair_dir, ..EmbeddedState::default() }
    }

    pub(super) fn member(&self) -> Option<Arc<Member>> {
        lock(&self.resources).member.clone()
    }

    pub(super) fn request_stop(&self) {
        self.must_stop.get_or_init(|| ());
    }

    /// Blocks until the member is told to stop, is removed, or fails.
    pub(super) fn wait(&self) {
        self.must_stop.wait();
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Acquire)
    }

    /// The first failure.
    pub(super) fn failure(&self) -> Option<EmbeddedError> {
        self.has_failed().then(|| self.failure.wait().clone())
    }

    /// Records the first failure as `kind`, unless it is corruption that the next start repairs.
    pub(super) fn fail(&self, error: &(dyn Error + 'static), kind: fn(String) -> EmbeddedError) {
        if self.has_failed.swap(true, Ordering::AcqRel) {
            return;
        }
        if let Some(member) = self.member() {
            // Fails the proposals and linearizable reads in progress, and all later ones.
            member.writes.proposer.report_removal();
        }
        let reason = error_chain(error);
        error!(error = reason, "the member has failed, and stops");
        let is_repairable = self.repair_dir.as_deref().is_some_and(|dir| repair::schedule(dir, error));
        self.failure.get_or_init(|| if is_repairable { EmbeddedError::Repair(reason) } else { kind(reason) });
        self.request_stop();
    }

    /// Ends the remaining threads of a member that has stopped, and then unlocks its directory: the next member there
    /// may truncate the database, which these threads have mapped.
    pub(super) fn release(&self) {
        let Resources { client, member, data_dir, pools } = std::mem::take(&mut *lock(&self.resources));
        client.inspect(peers::Client::stop);
        let deadline = Instant::now() + READERS_TIMEOUT;
        if let Some(member) = member {
            member.join_threads();
        }
        while Arc::strong_count(&self.storage_users) > 1 && Instant::now() < deadline {
            std::thread::sleep(READERS_POLL_INTERVAL);
        }
        if Arc::strong_count(&self.storage_users) > 1 {
            warn!(waited = ?READERS_TIMEOUT, "a thread of the stopped member still reads the database");
        }
        drop((pools, data_dir));
    }
}
