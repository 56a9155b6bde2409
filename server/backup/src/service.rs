//! A running backup: two threads, and what they share. Neither is ever waited for by the member.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::keeper::Keeper;
use crate::remote::Remote;
use crate::shipper::Shipper;
use crate::{Error, Key, Location, Mark, Tap};

/// How often the threads look whether something is due.
const GLANCE: Duration = Duration::from_millis(25);
/// How long a stopping member waits for its last entries to be stored.
const FAREWELL: Duration = Duration::from_secs(5);
/// A failure that lasts is logged so often.
const REMINDER: Duration = Duration::from_secs(60);
/// Checkpoints give way to requests.
const KEEPER_NICENESS: i32 = 5;

/// What the operator has chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Where the backup lies.
    pub location: Location,
    /// How far it may be behind. The log is sent twice within this time.
    pub max_lag: Duration,
    /// Between two checkpoints at most.
    pub checkpoint_interval: Duration,
    /// How far back every moment is kept.
    pub retention: Duration,
}

/// The member whose store is backed up.
pub struct Member {
    /// Its cluster.
    pub cluster_id: u64,
    /// Its id.
    pub member_id: u64,
    /// A file of its data directory, for the name of its history.
    pub history_file: PathBuf,
    /// A leader that was replaced has learned of it within this time.
    pub doubt: Duration,
    /// What it is right now.
    pub role: Box<dyn Fn() -> Role + Send + Sync>,
}

/// The leader writes; the others read along, to be able to take over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The member's term.
    pub term: u64,
    /// Whether it believes that it leads.
    pub leads: bool,
}

/// How the backup is doing. Counters are of this process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Health {
    /// The newest state that can be restored, whichever member has written it.
    pub restorable: Option<Mark>,
    /// That state is recent, and this member's last requests to the store succeeded.
    pub is_healthy: bool,
    /// This member writes.
    pub is_writer: bool,
    /// In memory, and not known to be stored.
    pub buffered_bytes: usize,
    /// Sent, after compression.
    pub written_bytes: u64,
    /// Checkpoints completed.
    pub checkpoints: u64,
    /// Rounds that ended with an error.
    pub failures: u64,
    /// Times that entries could not be stored any more.
    pub gaps: u64,
}

/// A backup whose settings can be used, and that has touched nothing yet.
pub struct Prepared {
    options: Options,
    encrypted: bool,
    for_log: Remote,
    for_checkpoints: Remote,
}

/// Sends what is left when it is dropped, for a few seconds at most.
pub struct Backup {
    shared: Arc<Shared>,
    ended: Receiver<()>,
}

pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) member: Member,
    pub(crate) tap: Tap,
    is_stopping: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// While this member writes.
    pub(crate) tenure: Option<Tenure>,
    pub(crate) health: Health,
    /// For each task that fails, when that was last logged.
    failing: [Option<Instant>; 2],
}

/// A stretch of the log that this member writes without a gap.
#[derive(Clone, Debug)]
pub(crate) struct Tenure {
    pub(crate) history: String,
    pub(crate) term: u64,
    /// Tells it from the next.
    pub(crate) begun: Instant,
    /// The log is stored up to here.
    pub(crate) stored: Mark,
    /// The keeper has seen a checkpoint that leads there.
    pub(crate) is_founded: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    Log,
    Checkpoints,
}

impl Prepared {
    /// Fails for settings only, never for a store that can't be reached.
    pub fn new(options: Options, key: Option<Key>) -> Result<Prepared, Error> {
        let remote = || Remote::new(options.location.clone(), key.clone());
        Ok(Prepared { for_log: remote()?, for_checkpoints: remote()?, encrypted: key.is_some(), options })
    }

    /// Once the member has replayed its log.
    pub fn start(self, member: Member, tap: Tap) -> Result<Backup, Error> {
        let Prepared { options, encrypted, for_log, for_checkpoints } = self;
        info!(url = %options.location, encrypted, max_lag = ?options.max_lag, "continuous backup is on; this member writes it only while it leads");
        let shared = Arc::new(Shared::new(options, member, tap));
        let (running, ended) = channel();
        let backup = Backup { shared: Arc::clone(&shared), ended };
        let mut shipper = Shipper::new(Arc::clone(&shared), for_log);
        let mut keeper = Keeper::new(Arc::clone(&shared), for_checkpoints);
        let shipping = thread::Builder::new().name("graven-backup".into()).spawn(move || {
            while !shared.is_stopping.load(Ordering::Relaxed) {
                shipper.glance();
                thread::park_timeout(GLANCE);
            }
            shared.report(Task::Log, shipper.finish().err().as_ref());
        })?;
        thread::Builder::new().name("graven-archive".into()).spawn(move || {
            let _running = running;
            // Where that is not permitted, it runs as it is.
            let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), KEEPER_NICENESS);
            while !shipping.is_finished() {
                keeper.glance();
                thread::park_timeout(GLANCE);
            }
            keeper.glance();
        })?;
        Ok(backup)
    }
}

impl Backup {
    /// Tells the health whenever it is called.
    pub fn gauge(&self) -> impl Fn() -> Health + Send + Sync + use<> {
        let shared = Arc::clone(&self.shared);
        move || shared.health()
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        if self.ended.recv_timeout(FAREWELL) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            warn!(waited = ?FAREWELL, "stopping before the backup has finished writing");
        }
    }
}

impl Tenure {
    pub(crate) fn new(history: String, term: u64, stored: Mark) -> Tenure {
        Tenure { history, term, begun: Instant::now(), stored, is_founded: false }
    }
}

impl Shared {
    pub(crate) fn new(options: Options, member: Member, tap: Tap) -> Shared {
        tap.go_live();
        Shared { options, member, tap, is_stopping: AtomicBool::new(false), state: Mutex::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn tenure(&self) -> Option<Tenure> {
        self.state().tenure.clone()
    }

    /// Changes a tenure, unless it is over.
    pub(crate) fn amend(&self, tenure: &Tenure, change: impl FnOnce(&mut Tenure)) {
        self.state().tenure.as_mut().filter(|now| now.begun == tenure.begun).map(change);
    }

    pub(crate) fn put(&self, remote: &Remote, name: &str, contents: &[u8]) -> Result<(), Error> {
        let bytes = remote.put(name, contents)?;
        self.state().health.written_bytes += bytes;
        Ok(())
    }

    /// Counts and logs how a round has ended.
    pub(crate) fn report(&self, task: Task, error: Option<&Error>) {
        let mut state = self.state();
        state.health.failures += u64::from(error.is_some());
        let told = &mut state.failing[task as usize];
        match error {
            Some(error) if told.is_none_or(|told| told.elapsed() >= REMINDER) => {
                *told = Some(Instant::now());
                warn!(?task, %error, "backup failed; the member goes on and tries again");
            }
            None if told.is_some() => {
                *told = None;
                info!(?task, "backup no longer fails");
            }
            _ => {}
        }
    }

    pub(crate) fn health(&self) -> Health {
        let buffered_bytes = self.tap.recent().bytes;
        let state = self.state();
        let is_writer = state.tenure.is_some();
        // The others learn of it a round later.
        let most = self.options.max_lag * if is_writer { 1 } else { 2 };
        let is_recent = state.health.restorable.is_some_and(|mark| mark.time.age() <= most);
        Health {
            is_healthy: is_recent && state.failing == [None; 2],
            is_writer,
            buffered_bytes,
            ..state.health
        }
    }
}
