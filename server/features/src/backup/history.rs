//! One history as a restore sees it: its ranges, and the objects that lead to a target.
//!
//! Objects have history times (`timeline.rs`). Ranges and messages show the writer's wall clock instead.

use crate::backup::catalog::{Catalog, Listed};
use crate::backup::clock::Clock;
use crate::backup::head::{Head, HeadReader, is_of_other_key};
use crate::backup::point::{Point, Target, Time};
use crate::backup::remote::Remote;
use crate::backup::target_time::{ADVICE, RetainedTimeline, WALL_TOLERANCE};
use crate::backup::timeline::{Jump, Timeline};
use crate::backup::{Error, Result};

/// A contiguous range of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRange {
    /// The history's name.
    pub history: String,
    /// The first point.
    pub from: Point,
    /// The last point.
    pub to: Point,
    /// The states between `from` and `to` cannot be restored.
    pub is_gap: bool,
    /// The history needs a different key, a key where none was given, or no key.
    pub is_locked: bool,
}

/// How a restore treats a time that a jump of the writer's clock puts in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockJumps {
    Reject,
    Ignore,
}

pub(crate) struct History {
    pub(crate) catalog: Catalog,
    /// The head, or why it cannot be read. Only times and the end of the history depend on it.
    pub(crate) head: Result<Head, String>,
    pub(crate) timeline: Timeline,
    pub(crate) is_locked: bool,
}

impl History {
    pub(crate) fn read(remote: &Remote, name: &str) -> Result<History> {
        // Read the head first, so that the listing includes every object that it refers to, even during writes.
        let head = match HeadReader::default().read(remote, name, 0) {
            Err(fault @ Error::Piece { .. }) => Err(fault.to_string()),
            other => Ok(other?),
        };
        let is_locked = head.is_err() && is_of_other_key(remote, name)?;
        let timeline = head.as_ref().map(|head| head.timeline.clone()).unwrap_or_default();
        Ok(History { head, timeline, is_locked, catalog: Catalog::read(remote, name)? })
    }

    pub(crate) fn name(&self) -> &str {
        &self.catalog.history
    }

    pub(crate) fn cluster_id(&self) -> Option<u64> {
        self.head.as_ref().ok().map(|head| head.writer.cluster_id)
    }

    pub(crate) fn ranges(&self) -> Vec<HistoryRange> {
        let ranges = self.ranges_in_history_time().into_iter();
        ranges
            .map(|range| HistoryRange { from: self.shown(range.from), to: self.shown(range.to), ..range })
            .collect()
    }

    /// Describes an unreadable head, the lack of a complete checkpoint, and jumps of the clock.
    pub(crate) fn faults(&self) -> impl Iterator<Item = String> {
        let has_none = self.catalog.complete().next().is_none();
        let no_checkpoint = has_none.then(|| self.explain_no_checkpoint(Target::Newest));
        self.head.clone().err().into_iter().chain(no_checkpoint).chain(self.jumps())
    }

    /// Describes the jumps of the writers' clocks.
    pub(crate) fn jumps(&self) -> impl Iterator<Item = String> {
        let recorded: Vec<Jump> = self.retained_timeline().jumps().collect();
        let jumps = self.unrecorded_jumps().map(|(_, jump)| jump).chain(recorded);
        jumps.map(|jump| format!("in history {}, {jump}", self.name()))
    }

    /// Whether the target lies in a range or a gap, by any clock that its writers had.
    pub(crate) fn may_contain(&self, target: Target) -> bool {
        let ranges = self.ranges_in_history_time();
        let contains = |target: Target| ranges.iter().any(|range| target.is_within(range.from, range.to));
        match target {
            Target::Time(wall) => {
                self.retained_timeline().interpretations(wall).map(Target::Time).any(contains)
            }
            _ => contains(target),
        }
    }

    /// Whether both histories were being written at some moment, which one cluster never does.
    pub(crate) fn overlaps(&self, other: &History) -> bool {
        let period = |history: &History| {
            let ranges = history.ranges();
            ranges.first().zip(ranges.last()).map(|(first, last)| (first.from.time, last.to.time))
        };
        period(self).zip(period(other)).is_some_and(|(one, other)| one.0.max(other.0) < one.1.min(other.1))
    }

    /// The target in history time, and the objects that lead to it.
    pub(crate) fn plan(
        &self,
        target: Target,
        jumps: ClockJumps,
        clock: &dyn Clock,
    ) -> Result<(Target, Vec<Listed>), String> {
        let Target::Time(wall) = target else { return Ok((target, self.objects(target)?)) };
        let time = match jumps {
            ClockJumps::Ignore => self.retained_timeline().as_recorded(wall)?,
            ClockJumps::Reject => {
                self.head.as_ref().map_err(String::clone)?;
                let time = self.retained_timeline().resolve(wall, clock)?;
                self.reject_unrecorded_jump(time)?;
                time
            }
        };
        Ok((Target::Time(time), self.objects(Target::Time(time))?))
    }

    fn retained_timeline(&self) -> RetainedTimeline<'_> {
        let oldest = self.catalog.complete().next().map_or(Time(0), |checkpoint| checkpoint.at.time);
        RetainedTimeline::new(&self.timeline, oldest)
    }

    /// Release cc8e807 stored wall times, whose backward jumps show in the names. Each comes with the index after it.
    fn unrecorded_jumps(&self) -> impl Iterator<Item = (u64, Jump)> {
        let backward =
            self.catalog.log_spans().filter(|(from, to)| from.time.minus(to.time) > WALL_TOLERANCE as i64);
        backward.map(|(from, to)| (to.index, Jump { from: from.time, to: to.time }))
    }

    fn reject_unrecorded_jump(&self, time: Time) -> Result<(), String> {
        // A history with a digest was continued with a checkpoint, after which the times are in order.
        let is_continued = self.head.as_ref().is_ok_and(|head| head.digest.is_some());
        let checkpoint = self.catalog.complete().rfind(|checkpoint| checkpoint.at.time <= time);
        let start = checkpoint.filter(|_| is_continued).map_or(0, |checkpoint| checkpoint.at.index);
        match self.unrecorded_jumps().find(|(index, jump)| *index > start && time <= jump.from) {
            Some((_, jump)) => Err(format!("{jump}; {ADVICE}")),
            None => Ok(()),
        }
    }

    pub(crate) fn shown(&self, point: Point) -> Point {
        Point { time: self.timeline.to_wall(point.time), ..point }
    }

    /// The newest state known to have existed.
    pub(crate) fn end(&self) -> Point {
        self.catalog.log_end().max(self.head.as_ref().ok().map(|head| head.end)).unwrap_or_default()
    }

    /// Extends a state's time to the last moment at which it is known to have been current.
    pub(crate) fn extend(&self, point: Point) -> Point {
        let ends = self.catalog.log_spans().map(|(_, to)| to).chain(self.head.iter().map(|head| head.end));
        ends.filter(|end| end.is_same(point)).fold(point, Point::max)
    }

    fn ranges_in_history_time(&self) -> Vec<HistoryRange> {
        let (restorable_ranges, mut ranges) = (self.catalog.restorable_ranges(), Vec::new());
        let (history, is_locked) = (&self.catalog.history, self.is_locked);
        let mut add = |from, to, is_gap| {
            ranges.push(HistoryRange { history: history.clone(), from, to, is_gap, is_locked })
        };
        for (number, &(from, to)) in restorable_ranges.iter().enumerate() {
            let to = self.extend(to);
            add(from, to, false);
            let next = restorable_ranges.get(number + 1).map_or_else(|| self.end(), |(next, _)| *next);
            // A checkpoint may be ahead of a log that is still being uploaded.
            if self.end().index > to.index {
                add(to, next, true);
            }
        }
        ranges
    }

    fn objects(&self, target: Target) -> Result<Vec<Listed>, String> {
        let checkpoint = self.catalog.complete().rfind(|checkpoint| !target.precedes(checkpoint.at));
        let checkpoint = checkpoint.ok_or_else(|| self.explain_no_checkpoint(target))?;
        let (mut objects, mut at) = (checkpoint.parts.clone(), checkpoint.at);
        for object in self.catalog.chain(at) {
            objects.push(object);
            at = object.0.end();
            if target.precedes(at) {
                return Ok(objects);
            }
        }
        let at = self.extend(at);
        if target != Target::Newest && target.is_within(checkpoint.at, at) {
            return Ok(objects);
        }
        if at.index < self.end().index {
            let (history, index, at) = (&self.catalog.history, at.index, self.shown(at));
            return Err(format!("there is a gap after {at}: object {history}/log/{index:012}-* is missing"));
        }
        match (target, &self.head) {
            (Target::Newest, Ok(_)) => Ok(objects),
            (Target::Newest | Target::Time(_), Err(fault)) => Err(fault.clone()),
            _ => Err(
                "the backup ends before it; without --to-revision and --to-time the newest state is restored"
                    .to_owned(),
            ),
        }
    }

    pub(crate) fn explain_no_checkpoint(&self, target: Target) -> String {
        let Catalog { history, checkpoints, .. } = &self.catalog;
        match checkpoints.iter().rfind(|one| !target.precedes(one.at)).and_then(|one| one.missing()) {
            Some(part) => format!("object {} is missing", part.path(history)),
            None if checkpoints.is_empty() => {
                format!("{history}/checkpoint/* is missing, or not written yet")
            }
            None => "the backup begins after it".to_owned(),
        }
    }
}
