//! Deletes the objects that no state within the retention period needs.
//!
//! One wrong clock must not delete a backup. A checkpoint has expired only if it is old enough by the wall clock, by
//! the history's clock, and by the store's.

use std::time::Duration;

use tracing::{debug, info};

use crate::backup::catalog::{Catalog, Checkpoint};
use crate::backup::clock::{Clock, micros};
use crate::backup::error::Result;
use crate::backup::point::Point;
use crate::backup::remote::Remote;
use crate::backup::shared::WriterSession;

/// Superseded heads and readings of the store's clock are kept this long, for readers that have just listed them.
const SUPERSEDED_RETENTION: Duration = Duration::from_secs(3600);

pub(crate) fn delete_expired(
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
