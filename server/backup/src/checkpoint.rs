//! What is read from the store itself: a whole state, or the revisions that the tap has not seen.

use std::time::Duration;

use engine::{SystemBucket, View};

use crate::catalog::Name;
use crate::effects::{Effect, Entry, Source, beside_records};
use crate::piece::FULL_BYTES;
use crate::tap::Recent;
use crate::{Error, Mark, Tap};

/// Gives the newest state to `put`, part by part, and holds one view until that has taken the last or refused one.
pub(crate) fn write(tap: &Tap, mut put: impl FnMut(Name, &[u8]) -> Result<(), Error>) -> Result<Mark, Error> {
    let (view, at) = between_entries(tap);
    let (mut part, mut number) = (Vec::new(), 0);
    let mut add = |effect: Effect<'_>| {
        if part.len() >= FULL_BYTES {
            put(Name::Part { at, number, is_last: false }, &part)?;
            part.clear();
            number += 1;
        }
        effect.encode(&mut part);
        Ok::<(), Error>(())
    };
    let mut records = view.etcd_records()?;
    while let Some(record) = records.try_next()? {
        add(Effect::Record(record))?;
    }
    beside_records(&view, add)?;
    put(Name::Part { at, number, is_last: true }, &part)?;
    Ok(at)
}

/// An entry that compacts publishes a view before it does: that one has its index, but not its effect.
fn between_entries(tap: &Tap) -> (View, Mark) {
    loop {
        let view = tap.reader.view();
        let at = Mark::of(&view);
        while tap.recent().end().index < at.index {
            std::thread::park_timeout(Duration::from_millis(1));
        }
        if tap.reader.view().compact_revision() == view.compact_revision() {
            return (view, at);
        }
    }
}

/// One entry that leads from `from` to where the tap began. None if revisions between them are compacted, or are more than
/// the tap would have kept.
pub(crate) fn recall(tap: &Tap, from: Mark, recent: &Recent) -> Result<Option<Vec<u8>>, Error> {
    let view = tap.reader.view();
    let is_there = view.compact_revision() <= from.revision || from.revision == recent.base.revision;
    let Some(at_end) = recent.base_effects.as_deref().filter(|_| is_there) else { return Ok(None) };
    // Leases come first as well, for a restore that stops among the records.
    let (mut effects, mut rest) = (Vec::new(), at_end.as_slice());
    let leases = std::iter::from_fn(|| Effect::take(&mut rest));
    leases
        .filter(|effect| matches!(effect, Effect::System(SystemBucket::Lease, ..)))
        .for_each(|lease| lease.encode(&mut effects));
    for change in view.changes(view.compact_revision().max(from.revision + 1)) {
        let change = change?;
        if change.revision.main > recent.base.revision {
            break;
        }
        Effect::change(change.revision, change.kind, change.record).encode(&mut effects);
        if effects.len() + at_end.len() > tap.most_bytes {
            return Ok(None);
        }
    }
    effects.extend_from_slice(at_end);
    let mut entry = Vec::new();
    Entry { mark: recent.base, source: Source::Recalled, effects: &effects }.encode(&mut entry);
    Ok(Some(entry))
}
