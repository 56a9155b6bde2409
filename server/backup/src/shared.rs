//! The settings and state that the log shipper and the checkpointer share.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::buffer::ChangeBuffer;
use crate::error::Error;
use crate::location::Location;
use crate::point::Point;
use crate::remote::Remote;

/// A persistent failure is logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The operator's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Where to store the backup.
    pub location: Location,
    /// How far the backup may lag. The log is uploaded twice in this time.
    pub max_lag: Duration,
    /// Maximum time between two checkpoints.
    pub checkpoint_interval: Duration,
    /// How far back every state stays restorable.
    pub retention: Duration,
}

/// The member whose store is backed up.
pub struct Member {
    /// Cluster ID.
    pub cluster_id: u64,
    /// Member ID.
    pub member_id: u64,
    /// The file in the data directory that stores the history's name.
    pub history_file: PathBuf,
    /// The time within which a deposed leader learns that it was deposed.
    pub doubt: Duration,
    /// Returns the current role.
    pub role: Box<dyn Fn() -> Role + Send + Sync>,
}

/// A member's raft role. The leader writes the backup; the others track it so that they can take over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The member's term.
    pub term: u64,
    /// Whether the member believes that it leads.
    pub leads: bool,
}

/// The backup's status. Counters cover only this process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Health {
    /// The newest restorable state, written by any member.
    pub restorable: Option<Point>,
    /// `restorable` is recent, and this member's last requests to the store succeeded.
    pub is_healthy: bool,
    /// Whether this member writes the backup.
    pub is_writer: bool,
    /// Bytes in memory that are not known to be stored.
    pub buffered_bytes: usize,
    /// Compressed bytes uploaded.
    pub written_bytes: u64,
    /// Checkpoints completed.
    pub checkpoints: u64,
    /// Rounds that failed.
    pub failures: u64,
    /// Gaps caused by entries that were lost before they could be stored.
    pub gaps: u64,
}

pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) member: Member,
    pub(crate) buffer: ChangeBuffer,
    pub(crate) is_stopping: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// Present while this member is the writer.
    pub(crate) session: Option<WriterSession>,
    pub(crate) health: Health,
    /// For each failing task, when the failure was last logged.
    failing: [Option<Instant>; 2],
}

/// A period in which this member writes the log without a gap.
#[derive(Clone, Debug)]
pub(crate) struct WriterSession {
    pub(crate) history: String,
    pub(crate) term: u64,
    /// Identifies the session.
    pub(crate) started: Instant,
    /// The log is stored up to this point.
    pub(crate) stored: Point,
    /// A checkpoint that reaches `stored` is known to exist.
    pub(crate) has_checkpoint: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    Log,
    Checkpoints,
}

impl WriterSession {
    pub(crate) fn new(history: String, term: u64, stored: Point) -> WriterSession {
        WriterSession { history, term, started: Instant::now(), stored, has_checkpoint: false }
    }
}

impl Shared {
    pub(crate) fn new(options: Options, member: Member, buffer: ChangeBuffer) -> Shared {
        buffer.go_live();
        Shared { options, member, buffer, is_stopping: AtomicBool::new(false), state: Mutex::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn session(&self) -> Option<WriterSession> {
        self.state().session.clone()
    }

    pub(crate) fn update_session(&self, session: &WriterSession, change: impl FnOnce(&mut WriterSession)) {
        self.state().session.as_mut().filter(|now| now.started == session.started).map(change);
    }

    pub(crate) fn put(&self, remote: &Remote, name: &str, contents: &[u8]) -> Result<(), Error> {
        let bytes = remote.put(name, contents)?;
        self.state().health.written_bytes += bytes;
        Ok(())
    }

    /// Counts and logs the result of a round.
    pub(crate) fn report(&self, task: Task, error: Option<&Error>) {
        let mut state = self.state();
        state.health.failures += u64::from(error.is_some());
        let last_logged = &mut state.failing[task as usize];
        match error {
            Some(error) if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= LOG_INTERVAL) => {
                *last_logged = Some(Instant::now());
                warn!(?task, %error, "backup failed; the member keeps running and retries");
            }
            None if last_logged.is_some() => {
                *last_logged = None;
                info!(?task, "backup has recovered");
            }
            _ => {}
        }
    }

    pub(crate) fn health(&self) -> Health {
        let buffered_bytes = self.buffer.recent().bytes;
        let state = self.state();
        let is_writer = state.session.is_some();
        // Followers see the writer's progress one round later.
        let max_age = self.options.max_lag * if is_writer { 1 } else { 2 };
        let is_recent = state.health.restorable.is_some_and(|point| point.time.age() <= max_age);
        Health {
            is_healthy: is_recent && state.failing == [None; 2],
            is_writer,
            buffered_bytes,
            ..state.health
        }
    }
}
