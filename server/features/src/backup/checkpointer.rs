//! Writes checkpoints and deletes expired objects. Also reads the revisions that the change buffer has missed.
//!
//! The writer lists its history periodically, and writes a checkpoint if none reaches the log's end or is recent.
//!
//! A checkpoint holds a view, for which a requested defragmentation would wait. So it starts again after that.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::{SystemBucket, View};
use tracing::{debug, info};

use crate::backup::buffer::{ChangeBuffer, Entries};
use crate::backup::catalog::{Catalog, Checkpoint, Listed, Name};
use crate::backup::clock::{Clock, micros};
use crate::backup::effects::{Effect, non_record_effects};
use crate::backup::object::TARGET_OBJECT_BYTES;
use crate::backup::point::{Point, Time};
use crate::backup::remote::Remote;
use crate::backup::shared::{BackupState, Task, WriterSession};
use crate::backup::timeline::Timeline;
use crate::backup::{Error, Result};

/// Maximum time between two rounds.
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// The backoff doubles with each consecutive failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// A log larger than both its checkpoint and this size triggers a new checkpoint, to keep restores short.
const MAX_LOG_BYTES: u64 = 256 << 20;
/// The next checkpoint is not abandoned, or frequent defragmentations would prevent all of them.
const MAX_ABANDONED: u32 = 3;

pub(crate) struct Checkpointer {
    shared: Arc<BackupState>,
    remote: Remote,
    /// The session in which the last round ran.
    session_id: Option<u64>,
    /// An uptime.
    due: Time,
    backoff: Duration,
    /// The consecutive checkpoints that were abandoned.
    abandoned: Cell<u32>,
}

impl Checkpointer {
    pub(crate) fn new(shared: Arc<BackupState>, remote: Remote) -> Checkpointer {
        Checkpointer {
            shared,
            remote,
            session_id: None,
            due: Time(0),
            backoff: INITIAL_BACKOFF,
            abandoned: Cell::new(0),
        }
    }

    /// Runs a round if one is due or a new session has started.
    pub(crate) fn poll(&mut self) {
        let Some(session) = self.shared.session() else { return self.shared.report(Task::Checkpoints, None) };
        if self.shared.buffer.reader.is_erasing() {
            return;
        }
        let clock = &self.shared.buffer.clock;
        if self.session_id.replace(session.id) == Some(session.id) && clock.uptime() < self.due {
            return;
        }
        let result = self.round(&session);
        self.shared.report(Task::Checkpoints, result.as_ref().err());
        self.backoff = if result.is_ok() { INITIAL_BACKOFF } else { MAX_BACKOFF.min(2 * self.backoff) };
        self.due = clock.uptime().plus(micros(result.unwrap_or(self.backoff)));
    }

    /// Returns the time until the next round.
    pub(crate) fn round(&self, session: &WriterSession) -> Result<Duration> {
        let (options, clock) = (&self.shared.options, &*self.shared.buffer.clock);
        let interval = options.checkpoint_interval.min(options.retention);
        let catalog = Catalog::read(&self.remote, &session.history)?;
        let newest = catalog.complete().next_back().filter(|newest| {
            newest.at.index >= session.digest.since
                && catalog.reachable_end(newest.at).index >= session.stored.index
        });
        self.shared.update_session(session, |session| session.has_checkpoint = newest.is_some());
        // Delete first to free space, but still write checkpoints if the store forbids deletes.
        let deleted = delete_expired(&self.remote, &catalog, session, options.retention, clock);
        self.shared.report(Task::Retention, deleted.err().as_ref());
        let recent = newest.filter(|newest| {
            bytes(catalog.chain(newest.at)) <= bytes(newest.parts.iter().copied()).max(MAX_LOG_BYTES)
        });
        let left = recent.and_then(|newest| {
            let age = Duration::from_micros(session.timeline.now(clock).0.abs_diff(newest.at.time.0));
            // An unchanged store is copied only once in each retention period.
            let is_unchanged = newest.at.index >= self.shared.buffer.recent().end().index;
            if is_unchanged { options.retention } else { interval }
                .checked_sub(age)
                .filter(|left| !left.is_zero())
        });
        if left.is_none() {
            let (reader, abandoned) = (self.shared.buffer.reader.clone(), self.abandoned.take());
            let is_abandoned = move || abandoned < MAX_ABANDONED && reader.is_erasing();
            match self.remote.abandoning_if(is_abandoned.clone(), || self.write_checkpoint(session)) {
                Err(Error::Remote { .. }) if is_abandoned() => {
                    info!("the checkpoint of the backup starts again after the defragmentation");
                    self.abandoned.set(abandoned + 1);
                    return Ok(Duration::ZERO);
                }
                result => result?,
            }
        }
        Ok(left.unwrap_or(interval).min(interval).min(MAX_ROUND_INTERVAL))
    }

    fn write_checkpoint(&self, session: &WriterSession) -> Result<()> {
        let (started, history) = (Instant::now(), &session.history);
        let at = write_checkpoint(&self.shared.buffer, &session.timeline, |name, part| {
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

/// Superseded heads and readings of the store's clock are kept this long, for readers that have just listed them.
const SUPERSEDED_RETENTION: Duration = Duration::from_secs(3600);

/// Deletes the objects that no state within the retention period needs.
///
/// One wrong clock must not delete a backup. A checkpoint has expired only if it is old enough by the wall clock, by
/// the history's clock, and by the store's.
fn delete_expired(
    remote: &Remote,
    catalog: &Catalog,
    session: &WriterSession,
    retention: Duration,
    clock: &dyn Clock,
) -> Result<()> {
    let Some(store_now) = catalog.store_time() else { return Ok(()) };
    let has_expired = |checkpoint: &&Checkpoint| {
        let age = session.timeline.age(clock, checkpoint.at.time).min(store_now.minus(checkpoint.modified));
        age >= micros(retention)
    };
    // The newest expired checkpoint stays: the oldest state within the period is restored from it.
    let oldest =
        catalog.complete().rfind(has_expired).map_or_else(Point::default, |checkpoint| checkpoint.at);
    let history = &catalog.history;
    let superseded = catalog.superseded(store_now.plus(-micros(SUPERSEDED_RETENTION)));
    // A bucket with a lock rejects this for days, which does no harm.
    match remote.delete(&superseded) {
        (objects, Ok(())) if objects > 0 => {
            debug!(history, objects, "deleted superseded heads of the backup")
        }
        (_, Ok(())) => {}
        (_, Err(error)) => debug!(history, %error, "cannot delete superseded heads of the backup"),
    }
    let (objects, result) = remote.delete(&catalog.abandoned(session.term));
    if objects > 0 {
        info!(history, objects, "deleted incomplete checkpoints of the backup");
    }
    let (objects, expired_result) = remote.delete(&catalog.before(oldest));
    if objects > 0 {
        info!(
            history,
            objects,
            before_revision = oldest.revision,
            before_time = %session.timeline.to_wall(oldest.time),
            ?retention,
            "deleted expired objects of the backup"
        );
    }
    result.and(expired_result)
}

/// Passes the newest state to `put` in parts. Holds one view until the last part is stored or `put` fails.
fn write_checkpoint(
    buffer: &ChangeBuffer,
    timeline: &Timeline,
    mut put: impl FnMut(Name, &[u8]) -> Result<()>,
) -> Result<Point> {
    let (view, at) = between_entries(buffer, timeline);
    let (mut part, mut number) = (Vec::new(), 0);
    let mut add = |effect: Effect<'_>| {
        if part.len() >= TARGET_OBJECT_BYTES {
            put(Name::Part { at, number, is_last: false }, &part)?;
            part.clear();
            number += 1;
        }
        effect.encode(&mut part);
        Ok::<(), Error>(())
    };
    let mut records = view.export_records()?;
    while let Some(record) = records.try_next()? {
        add(Effect::Record(record))?;
    }
    non_record_effects(&view, add)?;
    put(Name::Part { at, number, is_last: true }, &part)?;
    Ok(at)
}

/// Takes a view between two entries. A compaction publishes a view that has its index but not yet its effect.
fn between_entries(buffer: &ChangeBuffer, timeline: &Timeline) -> (View, Point) {
    loop {
        let view = buffer.reader.view();
        let at = Point::from_view(&view, timeline.now(&*buffer.clock));
        while buffer.recent().end().index < at.index {
            std::thread::park_timeout(Duration::from_millis(1));
        }
        if buffer.reader.view().compact_revision() == view.compact_revision() {
            return (view, at);
        }
    }
}

/// The effects that lead from `from` to the start of the change buffer. `None` if those revisions are compacted or
/// exceed the buffer's size.
pub(crate) fn reconstruct(buffer: &ChangeBuffer, from: Point, recent: &Entries) -> Result<Option<Vec<u8>>> {
    let view = buffer.reader.view();
    let is_uncompacted = view.compact_revision() <= from.revision || from.revision == recent.base.revision;
    let Some(at_end) = recent.base_effects.as_deref().filter(|_| is_uncompacted) else { return Ok(None) };
    // Leases also come first, for a restore that stops among the records.
    let (mut effects, mut rest) = (Vec::new(), at_end.as_slice());
    let leases = std::iter::from_fn(|| Effect::decode(&mut rest));
    leases
        .filter(|effect| matches!(effect, Effect::System(SystemBucket::Lease, ..)))
        .for_each(|lease| lease.encode(&mut effects));
    let (contents, mut plain) = (view.contents().verifying(), Vec::new());
    let mut changes = contents.changes(contents.oldest_change().max(from.revision + 1));
    while let Some(change) = changes.try_next()? {
        if change.revision.main > recent.base.revision {
            break;
        }
        Effect::change(change.revision, change.kind, contents.read_change(&change, &mut plain)?)
            .encode(&mut effects);
        if effects.len() + at_end.len() > buffer.max_bytes {
            return Ok(None);
        }
    }
    effects.extend_from_slice(at_end);
    Ok(Some(effects))
}
