//! Reads from the store itself: a full checkpoint, or the revisions that the change buffer has missed.

use std::time::Duration;

use engine::{SystemBucket, View};

use crate::backup::buffer::{ChangeBuffer, Entries};
use crate::backup::catalog::Name;
use crate::backup::effects::{Effect, non_record_effects};
use crate::backup::object::TARGET_OBJECT_BYTES;
use crate::backup::point::Point;
use crate::backup::timeline::Timeline;
use crate::backup::{Error, Result};

/// Passes the newest state to `put` in parts. Holds one view until the last part is stored or `put` fails.
pub(crate) fn write(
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
    let mut changes = contents.changes(view.compact_revision().max(from.revision + 1));
    while let Some(change) = changes.try_next()? {
        if change.revision.main > recent.base.revision {
            break;
        }
        Effect::change(change.revision, change.kind, contents.read_record(change.record, &mut plain)?)
            .encode(&mut effects);
        if effects.len() + at_end.len() > buffer.max_bytes {
            return Ok(None);
        }
    }
    effects.extend_from_slice(at_end);
    Ok(Some(effects))
}
