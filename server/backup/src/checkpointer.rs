//! Rounds of the checkpoints. The writer lists its history now and then: where no checkpoint leads to the end of the log,
//! for whatever reason, or the last is far back, it writes one; and it deletes what has expired.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;

use crate::catalog::{Catalog, Listed};
use crate::remote::Remote;
use crate::service::{Shared, Task, Tenure};
use crate::{Error, checkpoint};

/// Between two rounds at most.
const AUDIT: Duration = Duration::from_secs(15 * 60);
/// After a failure; doubled with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A log that is longer than its checkpoint and than this asks for the next, so that a restore stays short.
const LONG_LOG_BYTES: u64 = 256 << 20;

pub(crate) struct Keeper {
    shared: Arc<Shared>,
    remote: Remote,
    /// Of the tenure that the last round was in.
    begun: Option<Instant>,
    due: Instant,
    pause: Duration,
}

impl Keeper {
    pub(crate) fn new(shared: Arc<Shared>, remote: Remote) -> Keeper {
        Keeper { shared, remote, begun: None, due: Instant::now(), pause: FIRST_PAUSE }
    }

    /// A round, if it is time or a tenure has begun.
    pub(crate) fn glance(&mut self) {
        let Some(tenure) = self.shared.tenure() else { return self.shared.report(Task::Checkpoints, None) };
        if self.begun.replace(tenure.begun) == Some(tenure.begun) && Instant::now() < self.due {
            return;
        }
        let outcome = self.round(&tenure);
        self.shared.report(Task::Checkpoints, outcome.as_ref().err());
        self.pause = if outcome.is_ok() { FIRST_PAUSE } else { LONGEST_PAUSE.min(2 * self.pause) };
        self.due = Instant::now() + outcome.unwrap_or(self.pause);
    }

    /// Returns the time until the next.
    pub(crate) fn round(&self, tenure: &Tenure) -> Result<Duration, Error> {
        let options = &self.shared.options;
        let interval = options.checkpoint_interval.min(options.retention);
        let catalog = Catalog::read(&self.remote, &tenure.history)?;
        let newest = catalog
            .whole()
            .next_back()
            .filter(|newest| catalog.reach(newest.at).index >= tenure.stored.index);
        self.shared.amend(tenure, |tenure| tenure.is_founded = newest.is_some());
        // First, to make room; but a store that permits no deleting still gets its checkpoints.
        let deleted = self.remote.delete(&catalog.useless(options.retention, tenure.term));
        let near = newest.filter(|newest| {
            bytes(catalog.chain(newest.at)) <= bytes(newest.parts.iter().copied()).max(LONG_LOG_BYTES)
        });
        let left = match near.and_then(|newest| interval.checked_sub(newest.at.time.age())) {
            Some(left) => left,
            None => self.write_checkpoint(tenure).map(|()| interval)?,
        };
        deleted.map(|()| left.min(AUDIT))
    }

    fn write_checkpoint(&self, tenure: &Tenure) -> Result<(), Error> {
        let (begun, history) = (Instant::now(), &tenure.history);
        let at = checkpoint::write(&self.shared.tap, |name, part| {
            let name = name.below(history);
            match self.shared.tenure() {
                Some(now) if now.history == *history => self.shared.put(&self.remote, &name, part),
                _ => Err(Error::piece(&name, "was given up: this member no longer writes that history")),
            }
        })?;
        info!(history, revision = at.revision, took = ?begun.elapsed(), "wrote a checkpoint of the backup");
        self.shared.state().health.checkpoints += 1;
        self.shared.amend(tenure, |tenure| tenure.is_founded = true);
        Ok(())
    }
}

fn bytes(pieces: impl Iterator<Item = Listed>) -> u64 {
    pieces.map(|(_, bytes)| bytes).fold(0, u64::saturating_add)
}
