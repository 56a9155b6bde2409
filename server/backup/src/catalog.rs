//! The contents of a history, derived from object names only. Unknown names are ignored.

use std::time::Duration;

use crate::error::Result;
use crate::object;
use crate::point::{Point, Time};
use crate::remote::Remote;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Part {
        at: Point,
        number: usize,
        is_last: bool,
    },
    /// The entries after `from`, up to and including `to`.
    Log {
        from: Point,
        to: Point,
    },
}

pub(crate) type Listed = (Name, u64);

pub(crate) struct Catalog {
    pub(crate) history: String,
    /// Oldest first, including incomplete ones.
    pub(crate) checkpoints: Vec<Checkpoint>,
    log: Vec<Listed>,
}

pub(crate) struct Checkpoint {
    pub(crate) at: Point,
    pub(crate) parts: Vec<Listed>,
}

/// A unique history name, such as `20260131T140500Z-1f2e3d4c`.
pub(crate) fn new_history() -> Result<String> {
    let [a, b, c, d, ..] = object::random()?;
    Ok(format!("{}-{:08x}", Time::now().date().format("%Y%m%dT%H%M%SZ"), u32::from_be_bytes([a, b, c, d])))
}

pub(crate) fn is_history(name: &str) -> bool {
    name.replace(|c: char| c.is_ascii_hexdigit(), "0") == "00000000T000000Z-00000000"
}

/// Oldest first.
pub(crate) fn histories(remote: &Remote) -> Result<Vec<String>> {
    let mut names = remote.directories()?;
    names.retain(|name| is_history(name));
    names.sort_unstable();
    Ok(names)
}

impl Name {
    pub(crate) fn path(self, history: &str) -> String {
        match self {
            Name::Part { at, number, is_last } => {
                let suffix = if is_last { "-last" } else { "" };
                format!("{history}/checkpoint/{}_{number:06}{suffix}", at.name())
            }
            Name::Log { from, to } => format!("{history}/log/{}_{}", from.name(), to.name()),
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Name> {
        let (history, rest) = text.split_once('/')?;
        let (kind, rest) = rest.split_once('/')?;
        let (first, second) = rest.split_once('_')?;
        let at = Point::from_name(first)?;
        let name = match kind {
            "log" => Name::Log { from: at, to: Point::from_name(second)? },
            _ => Name::Part {
                at,
                number: second.split('-').next()?.parse().ok()?,
                is_last: second.contains('-'),
            },
        };
        (name.path(history) == text).then_some(name)
    }

    /// The state after this object is applied.
    pub(crate) fn end(self) -> Point {
        let (Name::Part { at: end, .. } | Name::Log { to: end, .. }) = self;
        end
    }
}

impl Checkpoint {
    pub(crate) fn missing(&self) -> Option<Name> {
        let part = |number, is_last| Name::Part { at: self.at, number, is_last };
        let numbered = self.parts.iter().enumerate();
        let next = numbered.take_while(|(number, (name, _))| *name == part(*number, false)).count();
        (!matches!(self.parts[next..], [(name, _)] if name == part(next, true))).then(|| part(next, false))
    }

    fn was_finished(&self) -> bool {
        matches!(self.parts.last(), Some((Name::Part { is_last: true, .. }, _)))
    }
}

impl Catalog {
    pub(crate) fn read(remote: &Remote, history: &str) -> Result<Catalog> {
        let mut log = remote.list(history, |name, bytes| Some((Name::parse(name)?, bytes)))?;
        log.sort_unstable();
        let parts: Vec<Listed> = log.extract_if(.., |(name, _)| matches!(name, Name::Part { .. })).collect();
        let checkpoints = parts.chunk_by(|(one, _), (next, _)| one.end() == next.end());
        let checkpoints =
            checkpoints.map(|parts| Checkpoint { at: parts[0].0.end(), parts: parts.to_vec() }).collect();
        Ok(Catalog { history: history.to_owned(), checkpoints, log })
    }

    pub(crate) fn complete(&self) -> impl DoubleEndedIterator<Item = &Checkpoint> {
        self.checkpoints.iter().filter(|checkpoint| checkpoint.missing().is_none())
    }

    /// The log objects that continue from `start` up to the first gap. They may overlap.
    pub(crate) fn chain(&self, start: Point) -> impl Iterator<Item = Listed> {
        let mut at = start.index;
        self.log.iter().copied().filter(move |(name, _)| {
            let continues = matches!(name, Name::Log { from, to } if (from.index..to.index).contains(&at));
            if continues {
                at = name.end().index;
            }
            continues
        })
    }

    /// The last state reachable from `start`.
    pub(crate) fn reachable_end(&self, start: Point) -> Point {
        self.chain(start).last().map_or(start, |(name, _)| name.end())
    }

    /// The newest state in the log, reachable or not.
    pub(crate) fn log_end(&self) -> Option<Point> {
        self.log.iter().map(|(name, _)| name.end()).max()
    }

    /// The first and last state of each restorable range.
    pub(crate) fn restorable_ranges(&self) -> Vec<(Point, Point)> {
        let mut restorable_ranges: Vec<(Point, Point)> = Vec::new();
        for &Checkpoint { at, .. } in self.complete() {
            match restorable_ranges.last_mut() {
                Some((_, end)) if at.index <= end.index => *end = at.max(*end),
                _ => restorable_ranges.push((at, self.reachable_end(at))),
            }
        }
        restorable_ranges
    }

    /// Objects that no state within `retention` needs, and checkpoints abandoned by writers up to `term`.
    pub(crate) fn obsolete(&self, retention: Duration, term: u64) -> Vec<String> {
        let oldest = self.complete().rfind(|checkpoint| checkpoint.at.time.age() >= retention);
        let oldest = oldest.map_or_else(Point::default, |checkpoint| checkpoint.at);
        let is_obsolete = |one: &&Checkpoint| one.at < oldest || !one.was_finished() && one.at.term <= term;
        let checkpoints = self.checkpoints.iter().filter(is_obsolete);
        let log = self.log.iter().filter(|(name, _)| name.end().index <= oldest.index);
        checkpoints.flat_map(|one| &one.parts).chain(log).map(|(name, _)| name.path(&self.history)).collect()
    }
}
