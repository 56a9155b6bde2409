//! Writes checkpoints and deletes expired objects.
//!
//! The writer lists its history periodically, and writes a checkpoint if none reaches the log's end or is recent.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;

use crate::catalog::{Catalog, Listed};
use crate::checkpoint;
use crate::error::{Error, Result};
use crate::remote::Remote;
use crate::shared::{Shared, Task, WriterSession};

/// Maximum time between two rounds.
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// The backoff doubles with each consecutive failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// A log larger than both its checkpoint and this size triggers a new checkpoint, to keep restores short.
const MAX_LOG_BYTES: u64 = 256 << 20;

pub(crate) struct Checkpointer {
    shared: Arc<Shared>,
    remote: Remote,
    /// The start of the session in which the last round ran.
    session_started: Option<Instant>,
    due: Instant,
    backoff: Duration,
}

impl Checkpointer {
    pub(crate) fn new(shared: Arc<Shared>, remote: Remote) -> Checkpointer {
        Checkpointer { shared, remote, session_started: None, due: Instant::now(), backoff: INITIAL_BACKOFF }
    }

    /// Runs a round if one is due or a new session has started.
    pub(crate) fn poll(&mut self) {
        let Some(session) = self.shared.session() else { return self.shared.report(Task::Checkpoints, None) };
        if self.session_started.replace(session.started) == Some(session.started) && Instant::now() < self.due
        {
            return;
        }
        let result = self.round(&session);
        self.shared.report(Task::Checkpoints, result.as_ref().err());
        self.backoff = if result.is_ok() { INITIAL_BACKOFF } else { MAX_BACKOFF.min(2 * self.backoff) };
        self.due = Instant::now() + result.unwrap_or(self.backoff);
    }

    /// Returns the time until the next round.
    pub(crate) fn round(&self, session: &WriterSession) -> Result<Duration> {
        let options = &self.shared.options;
        let interval = options.checkpoint_interval.min(options.retention);
        let catalog = Catalog::read(&self.remote, &session.history)?;
        let newest = catalog
            .complete()
            .next_back()
            .filter(|newest| catalog.reachable_end(newest.at).index >= session.stored.index);
        self.shared.update_session(session, |session| session.has_checkpoint = newest.is_some());
        // Delete first to free space, but still write checkpoints if the store forbids deletes.
        let deleted = self.remote.delete(&catalog.obsolete(options.retention, session.term));
        let recent = newest.filter(|newest| {
            bytes(catalog.chain(newest.at)) <= bytes(newest.parts.iter().copied()).max(MAX_LOG_BYTES)
        });
        let left = match recent.and_then(|newest| interval.checked_sub(newest.at.time.age())) {
            Some(left) => left,
            None => self.write_checkpoint(session).map(|()| interval)?,
        };
        deleted.map(|()| left.min(MAX_ROUND_INTERVAL))
    }

    fn write_checkpoint(&self, session: &WriterSession) -> Result<()> {
        let (started, history) = (Instant::now(), &session.history);
        let at = checkpoint::write(&self.shared.buffer, |name, part| {
            let name = name.path(history);
            match self.shared.session() {
                Some(now) if now.history == *history => self.shared.put(&self.remote, &name, part),
                _ => Err(Error::object(&name, "was abandoned: this member no longer writes that history")),
            }
        })?;
        info!(history, revision = at.revision, took = ?started.elapsed(), "wrote a checkpoint of the backup");
        self.shared.state().health.checkpoints += 1;
        self.shared.update_session(session, |session| session.has_checkpoint = true);
        Ok(())
    }
}

fn bytes(objects: impl Iterator<Item = Listed>) -> u64 {
    objects.map(|(_, bytes)| bytes).fold(0, u64::saturating_add)
}
