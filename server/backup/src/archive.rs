//! The read-only view of a backup: its restorable ranges, and the objects needed to restore a target.

use engine::Store;
use snapshot::Compacted;

use crate::catalog::{Catalog, Listed, histories};
use crate::error::{Error, Result};
use crate::head::Head;
use crate::key::Key;
use crate::location::Location;
use crate::point::{Point, Target, Time};
use crate::remote::Remote;
use crate::replay::{Replay, Restored};

/// Limits on the objects fetched concurrently. A single object may exceed the byte limit.
const MAX_CONCURRENT_FETCHES: usize = 16;
const MAX_CONCURRENT_BYTES: u64 = 32 << 20;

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

/// All histories at a location.
pub struct Archive {
    remote: Remote,
    histories: Vec<History>,
}

/// The objects needed to restore a target.
pub struct Plan<'a> {
    remote: &'a Remote,
    history: &'a str,
    target: Target,
    objects: Vec<Listed>,
}

struct History {
    catalog: Catalog,
    /// The head, or why it cannot be read. Only the end of the history depends on it.
    head: Result<Head, String>,
    is_locked: bool,
}

impl Archive {
    /// Lists all histories, or only the named one.
    pub fn open(location: Location, key: Option<Key>, only: Option<&str>) -> Result<Archive> {
        let remote = Remote::new(location, key)?;
        let names = histories(&remote)?;
        let chosen = names.iter().filter(|name| only.is_none_or(|only| only == *name));
        let histories = chosen.map(|name| History::read(&remote, name)).collect::<Result<Vec<_>>>()?;
        match (only, &remote.location) {
            (_, location) if names.is_empty() => Err(Error::NotCovered(format!(
                "{location} holds no backup: if it is the directory of one history, give its parent and --history"
            ))),
            (Some(only), location) if histories.is_empty() => Err(Error::NotCovered(format!(
                "{location} has no history {only:?}, but {}",
                names.join(", ")
            ))),
            _ => Ok(Archive { remote, histories }),
        }
    }

    /// The restorable ranges and the gaps, judging by object names only.
    pub fn ranges(&self) -> Vec<HistoryRange> {
        self.histories.iter().flat_map(History::ranges).collect()
    }

    /// Describes unreadable heads, and histories without a complete checkpoint.
    pub fn faults(&self) -> impl Iterator<Item = String> {
        self.histories.iter().flat_map(|history| {
            let has_none = history.catalog.complete().next().is_none();
            let no_checkpoint = has_none.then(|| history.explain_no_checkpoint(Target::Newest));
            history.head.clone().err().into_iter().chain(no_checkpoint)
        })
    }

    /// Selects the objects for `target`. Rejects a target that is in several histories.
    pub fn plan(&self, target: Target) -> Result<Plan<'_>> {
        let contains_target = |history: &&History| {
            self.histories.len() == 1
                || history.ranges().iter().any(|range| target.is_within(range.from, range.to))
        };
        let planned = match self.histories.iter().filter(contains_target).collect::<Vec<_>>()[..] {
            [history] => history.objects(target).map(|objects| (history, objects)),
            [] => Err("no history has it".to_owned()),
            _ => Err("several histories have it: choose one with --history".to_owned()),
        };
        let (history, objects) = planned.map_err(|why| {
            let ranges = self.ranges().into_iter().filter(|range| !range.is_gap);
            let lines = ranges.map(|HistoryRange { history, from, to, .. }| {
                format!("\n  history {history} has {from} to {to}")
            });
            Error::NotCovered(format!("cannot restore {target}: {why}{}", lines.collect::<String>()))
        })?;
        Ok(Plan { remote: &self.remote, history: &history.catalog.history, target, objects })
    }
}

impl Plan<'_> {
    /// The history that contains the target.
    pub fn history(&self) -> &str {
        self.history
    }

    /// If a running writer could still change what the target means, returns a time that pins its current meaning.
    pub fn open_end(&self) -> Option<Time> {
        let ends = self.objects.iter().map(|(name, _)| name.end());
        let is_closed =
            matches!(self.target, Target::Time(_)) || ends.clone().any(|end| self.target.precedes(end));
        ends.map(|end| end.time).max().filter(|_| !is_closed)
    }

    /// Restores the target into an empty store, durably. Discard the store after an error.
    pub fn restore(&self, store: &mut Store, compacted: Compacted) -> Result<Restored> {
        let (mut replay, mut left) = (Replay::new(store, self.target), &self.objects[..]);
        while !left.is_empty() {
            let fitting =
                left.iter().take(MAX_CONCURRENT_FETCHES).scan(MAX_CONCURRENT_BYTES, |budget, (_, bytes)| {
                    budget.checked_sub(*bytes).map(|rest| *budget = rest)
                });
            let (now, later) = left.split_at(fitting.count().max(1));
            let names: Vec<String> = now.iter().map(|(name, _)| name.path(self.history)).collect();
            for ((name, _), contents) in now.iter().zip(self.remote.get_all(&names)) {
                replay.apply_object(self.history, *name, &contents?)?;
            }
            left = later;
        }
        replay.finish(compacted)
    }
}

impl History {
    fn read(remote: &Remote, name: &str) -> Result<History> {
        // Read the head first, so that the listing includes every object that it refers to, even during writes.
        let head = match Head::read(remote, name) {
            Err(fault @ Error::Piece { .. }) => Err(fault.to_string()),
            other => Ok(other?),
        };
        let is_locked = head.is_err() && remote.is_of_other_key(&Head::name(name))?;
        Ok(History { head, is_locked, catalog: Catalog::read(remote, name)? })
    }

    /// The newest state known to have existed.
    fn end(&self) -> Point {
        self.catalog.log_end().max(self.head.as_ref().ok().map(|head| head.end)).unwrap_or_default()
    }

    /// Extends the last state's time to that of the head.
    fn extend_to_head(&self, point: Point) -> Point {
        let head = self.head.as_ref().ok().filter(|head| head.end.is_same(point));
        head.map_or(point, |head| head.end.max(point))
    }

    fn ranges(&self) -> Vec<HistoryRange> {
        let (restorable_ranges, mut ranges) = (self.catalog.restorable_ranges(), Vec::new());
        let (history, is_locked) = (&self.catalog.history, self.is_locked);
        let mut add = |from, to, is_gap| {
            ranges.push(HistoryRange { history: history.clone(), from, to, is_gap, is_locked })
        };
        for (number, &(from, to)) in restorable_ranges.iter().enumerate() {
            add(from, self.extend_to_head(to), false);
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
        if target != Target::Newest && target.is_within(checkpoint.at, self.extend_to_head(at)) {
            return Ok(objects);
        }
        if at.index < self.end().index {
            let (history, index) = (&self.catalog.history, at.index);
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

    fn explain_no_checkpoint(&self, target: Target) -> String {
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
