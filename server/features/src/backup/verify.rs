//! Finds out what a history can restore, by reading every object that a restore may need.
//!
//! A restore begins at the newest complete checkpoint before its target. So each checkpoint is checked together with
//! the log up to the next one, and a fault spoils only the rest of that *segment*.

use api::mvccpb::KeyValue;
use engine::{EtcdRecord, Revision};
use prost::Message as _;

use crate::backup::catalog::{Checkpoint, Listed, Name, fetch_each};
use crate::backup::clock::Clock;
use crate::backup::effects::{Effect, Entry, Source};
use crate::backup::history::{ClockJumps, History};
use crate::backup::point::{Point, Target, Time};
use crate::backup::remote::Remote;
use crate::backup::{Error, Result};

/// The result of verifying one history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The history's name.
    pub history: String,
    /// The first and the last revision and time of each range that can be restored.
    pub ranges: Vec<(Point, Point)>,
    /// Whether a restore without a target would succeed.
    pub is_newest_restorable: bool,
    /// The history needs a different key, a key where none was given, or no key. Nothing was checked, and the only fault
    /// says which key is needed.
    pub is_locked: bool,
    /// Each names an object and what is wrong with it.
    pub faults: Vec<String>,
    /// Times within the ranges that a restore may reject, though it accepts their revisions.
    pub notes: Vec<String>,
    /// The number of objects that were read.
    pub objects: u64,
    /// Their stored size.
    pub bytes: u64,
}

struct Segment {
    start: Point,
    /// The next complete checkpoint.
    next: Option<Point>,
    objects: Vec<Listed>,
}

pub(crate) fn verify(
    remote: &Remote,
    history: &History,
    clock: &dyn Clock,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Verified> {
    let verified = verify_as_listed(remote, history, clock, progress)?;
    if verified.faults.is_empty() {
        return Ok(verified);
    }
    // The writer may have deleted expired objects since they were listed.
    let relisted = History::read(remote, history.name())?;
    let oldest = |history: &History| history.catalog.checkpoints.first().map(|checkpoint| checkpoint.at);
    match oldest(&relisted) == oldest(history) {
        true => Ok(verified),
        false => verify_as_listed(remote, &relisted, clock, progress),
    }
}

fn verify_as_listed(
    remote: &Remote,
    history: &History,
    clock: &dyn Clock,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Verified> {
    let mut verified = Verified { history: history.name().to_owned(), ..Verified::default() };
    verified.faults.extend(history.head.clone().err());
    if history.is_locked {
        return Ok(Verified { is_locked: true, ..verified });
    }
    let segments = segments(history);
    // A checkpoint without its last part is still being written, or was abandoned.
    let finished = history.catalog.checkpoints.iter().filter(|checkpoint| checkpoint.was_finished());
    let missing = finished.filter_map(Checkpoint::missing);
    verified.faults.extend(missing.map(|part| format!("object {} is missing", part.path(history.name()))));
    if segments.is_empty() && verified.faults.is_empty() {
        verified.faults.push(history.explain_no_checkpoint(Target::Newest));
    }
    let total = segments.iter().flat_map(|segment| &segment.objects).map(|(_, bytes)| bytes).sum();
    let mut joined = None;
    for segment in &segments {
        let broken = read(remote, history, segment, &mut verified, &mut |bytes| progress(bytes, total))?;
        joined = add_range(history, segment, broken, joined, &mut verified);
    }
    verified.ranges.retain(|(from, to)| from.revision <= to.revision);
    for (from, to) in &mut verified.ranges {
        (*from, *to) = (history.shown(*from), history.shown(*to));
    }
    verified.notes.extend(history.jumps());
    if let Some((_, Point { time, .. })) = verified.ranges.last() {
        let rejection = history.plan(Target::Time(*time), ClockJumps::Reject, clock).err();
        verified.notes.extend(rejection.map(|why| format!("{time} cannot be restored by its time: {why}")));
    }
    Ok(verified)
}

fn segments(history: &History) -> Vec<Segment> {
    let checkpoints: Vec<&Checkpoint> = history.catalog.complete().collect();
    let segment = |(number, checkpoint): (usize, &&Checkpoint)| {
        let next = checkpoints.get(number + 1).map(|next| next.at);
        let (mut objects, mut index) = (checkpoint.parts.clone(), checkpoint.at.index);
        objects.extend(history.catalog.chain(checkpoint.at).take_while(|(name, _)| {
            let before = std::mem::replace(&mut index, name.end().index);
            next.is_none_or(|next| before < next.index)
        }));
        Segment { start: checkpoint.at, next, objects }
    };
    checkpoints.iter().enumerate().map(segment).collect()
}

/// Returns the position of the first faulty object. Of those after it, only checksum and encryption are checked.
fn read(
    remote: &Remote,
    history: &History,
    segment: &Segment,
    verified: &mut Verified,
    progress: &mut dyn FnMut(u64),
) -> Result<Option<usize>> {
    let (mut continuity, mut broken, mut position) = (Continuity::default(), None, 0);
    fetch_each(remote, history.name(), &segment.objects, &mut |name, contents| {
        let checked = contents.and_then(|contents| match broken {
            Some(_) => Ok(()),
            None => {
                continuity.add(name, &contents).map_err(|why| Error::object(&name.path(history.name()), why))
            }
        });
        match checked {
            Err(fault @ Error::Piece { .. }) => {
                broken = broken.or(Some(position));
                // An object that spans a checkpoint belongs to two segments.
                let fault = Some(fault.to_string()).filter(|fault| verified.faults.last() != Some(fault));
                verified.faults.extend(fault);
            }
            other => other?,
        }
        verified.objects += 1;
        verified.bytes += segment.objects[position].1;
        position += 1;
        progress(verified.bytes);
        Ok(())
    })?;
    verified.notes.extend(continuity.untimed.into_iter().map(|(from, to)| {
        let (from, to) = (history.timeline.to_wall(from), history.timeline.to_wall(to));
        format!("the changes between {from} and {to} can be restored only by their revisions")
    }));
    Ok(broken)
}

/// Adds what the segment restores. If it reaches the next segment, returns the time at which its log ends. `joined` is
/// that result of the segment before it.
fn add_range(
    history: &History,
    segment: &Segment,
    broken: Option<usize>,
    joined: Option<Time>,
    verified: &mut Verified,
) -> Option<Time> {
    let sound = &segment.objects[..broken.unwrap_or(segment.objects.len())];
    let (end, log_time) = match sound.last()?.0 {
        Name::Part { is_last: false, .. } => return None,
        Name::Part { at, .. } => (at, joined.map_or(at.time, |time| time.min(at.time))),
        Name::Log { to, .. } => (to, to.time),
    };
    let reaches_next = segment.next.is_some_and(|next| next.index <= end.index);
    // To find where a revision ends, a restore also reads the object after it.
    let mut last = match broken {
        Some(_) => just_before(Point { time: log_time, ..end }),
        None => history.extend(end),
    };
    if let Some(limit) = segment.next.map(just_before) {
        last = Point { revision: last.revision.min(limit.revision), time: last.time.min(limit.time), ..last };
    }
    if broken.is_none() && !reaches_next {
        if end.index < history.end().index {
            let (name, index, at) = (history.name(), end.index, history.shown(end));
            verified
                .faults
                .push(format!("object {name}/log/{index:012}-* is missing: there is a gap after {at}"));
        } else if segment.next.is_none() {
            verified.is_newest_restorable = history.head.is_ok();
        }
    }
    match verified.ranges.last_mut().filter(|_| joined.is_some()) {
        Some((_, to)) => *to = last,
        None => verified.ranges.push((segment.start, last)),
    }
    reaches_next.then_some(log_time)
}

fn just_before(point: Point) -> Point {
    Point { revision: point.revision - 1, time: point.time.plus(-1), ..point }
}

/// Follows a checkpoint and the log after it as `replay.rs` does, with the same checks, but without a store.
#[derive(Default)]
struct Continuity {
    /// The state after the last complete entry.
    at: Point,
    /// The revision that a store would have.
    revision: i64,
    last_record: Option<Revision>,
    /// The periods whose changes have no exact times.
    untimed: Vec<(Time, Time)>,
}

impl Continuity {
    /// Returns what is wrong with the object. Discard `self` after that.
    fn add(&mut self, name: Name, mut contents: &[u8]) -> Result<(), String> {
        match name {
            Name::Part { at, is_last, .. } => {
                self.add_effects(contents, at.revision).ok_or_else(|| self.malformed())?;
                if is_last {
                    (self.at, self.revision) = (at, at.revision);
                }
            }
            Name::Log { from, to } => {
                self.check_overlap(from)?;
                while self.at.index < to.index {
                    let entry = Entry::decode(&mut contents).ok_or_else(|| self.malformed())?;
                    if entry.point.index <= self.at.index {
                        self.check_overlap(entry.point)?;
                    } else {
                        self.add_entry(entry, from).ok_or_else(|| self.malformed())?;
                    }
                }
                self.check_overlap(to)?;
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, Entry { point, source, effects }: Entry<'_>, from: Point) -> Option<()> {
        if source != Source::Reconstructed && point.index - 1 != self.at.index {
            return None;
        }
        if source != Source::Live && !effects.is_empty() {
            match self.untimed.last_mut() {
                Some((_, end)) if *end >= from.time => *end = point.time,
                _ => self.untimed.push((from.time, point.time)),
            }
        }
        self.add_effects(effects, point.revision)?;
        self.at = point;
        (self.revision == point.revision).then_some(())
    }

    fn add_effects(&mut self, mut effects: &[u8], newest: i64) -> Option<()> {
        while !effects.is_empty() {
            let revision = match Effect::decode(&mut effects)? {
                // A checkpoint may be inside a reconstructed range.
                Effect::Record(record) if record.revision.main <= self.at.revision => continue,
                Effect::Record(record) => {
                    let ascends = self.last_record.replace(record.revision) < Some(record.revision);
                    (ascends && is_valid(record)).then_some(record.revision.main)?
                }
                Effect::Compact(revision) => revision,
                Effect::System(..) | Effect::Clear => continue,
            };
            if revision > newest {
                return None;
            }
            self.revision = self.revision.max(revision);
        }
        Some(())
    }

    fn check_overlap(&self, point: Point) -> Result<(), String> {
        match point.index != self.at.index || point.is_same(self.at) {
            true => Ok(()),
            false => Err(format!("contradicts its predecessor at {}", self.at)),
        }
    }

    fn malformed(&self) -> String {
        format!("is garbled after revision {}", self.revision)
    }
}

/// Whether a store would import the record. An empty one marks a bumped revision.
fn is_valid(EtcdRecord { revision, tombstone, stored }: EtcdRecord<'_>) -> bool {
    KeyValue::decode(stored).is_ok_and(|kv| match tombstone {
        true => !kv.key.is_empty(),
        false if stored.is_empty() => true,
        false => {
            kv.mod_revision == revision.main
                && (1..=revision.main).contains(&kv.create_revision)
                && kv.version >= 1
        }
    })
}
