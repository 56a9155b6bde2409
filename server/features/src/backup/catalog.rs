//! The contents of a history, derived from object names only, and the store's clock. Unknown names are ignored.

use chrono::NaiveDateTime;

use crate::backup::clock::Clock;
use crate::backup::head::{self, Head};
use crate::backup::point::{Point, Time};
use crate::backup::remote::{Remote, StoredObject};
use crate::backup::{Result, object};

const HISTORY_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// Limits on the objects fetched concurrently. A single object may exceed the byte limit.
const MAX_CONCURRENT_FETCHES: usize = 16;
const MAX_CONCURRENT_BYTES: u64 = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Part {
        at: Point,
        number: usize,
        is_last: bool,
    },
    /// The entries after `from`, up to and including `to`. An object without entries marks the start of a gap.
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
    pub(crate) log: Vec<Listed>,
    /// Oldest first.
    heads: Vec<StoredObject>,
    clock_readings: Vec<StoredObject>,
}

pub(crate) struct Checkpoint {
    pub(crate) at: Point,
    pub(crate) parts: Vec<Listed>,
    /// When its last part was stored, by the store's clock.
    pub(crate) modified: Time,
}

/// A unique history name, such as `20260131T140500Z-1f2e3d4c`. It sorts after `others`, whatever the clock says.
pub(crate) fn new_history(now: Time, others: &[String]) -> Result<String> {
    let began =
        |name: &String| NaiveDateTime::parse_from_str(name.split('-').next()?, HISTORY_TIME_FORMAT).ok();
    let after_others =
        others.iter().filter_map(began).map(|date| Time(date.and_utc().timestamp_micros() + 1_000_000));
    let date = after_others.fold(now, Time::max).date().format(HISTORY_TIME_FORMAT);
    let [a, b, c, d, ..] = object::random()?;
    Ok(format!("{date}-{:08x}", u32::from_be_bytes([a, b, c, d])))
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

/// Passes the decoded contents of the objects to `each`, in order.
pub(crate) fn fetch_each(
    remote: &Remote,
    history: &str,
    mut objects: &[Listed],
    each: &mut dyn FnMut(Name, Result<Vec<u8>>) -> Result<()>,
) -> Result<()> {
    while !objects.is_empty() {
        let fitting =
            objects.iter().take(MAX_CONCURRENT_FETCHES).scan(MAX_CONCURRENT_BYTES, |budget, (_, bytes)| {
                budget.checked_sub(*bytes).map(|rest| *budget = rest)
            });
        let (now, later) = objects.split_at(fitting.count().max(1));
        let names: Vec<String> = now.iter().map(|(name, _)| name.path(history)).collect();
        for ((name, _), contents) in now.iter().zip(remote.get_all(&names)) {
            each(*name, contents)?;
        }
        objects = later;
    }
    Ok(())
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

    pub(crate) fn was_finished(&self) -> bool {
        matches!(self.parts.last(), Some((Name::Part { is_last: true, .. }, _)))
    }
}

impl Catalog {
    pub(crate) fn read(remote: &Remote, history: &str) -> Result<Catalog> {
        let mut objects = remote.list(history, None)?;
        objects.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let mut take = |directory| -> Vec<StoredObject> {
            let prefix = format!("{history}/{directory}/");
            objects.extract_if(.., |object| object.name.starts_with(&prefix)).collect()
        };
        let (mut heads, clock_readings) = (take(head::DIRECTORY), take(CLOCK_DIRECTORY));
        heads.retain(|head| Head::is_name(&head.name));
        let parse =
            |object: &StoredObject| Some(((Name::parse(&object.name)?, object.bytes), object.modified));
        let mut named: Vec<(Listed, Time)> = objects.iter().filter_map(parse).collect();
        named.sort_unstable();
        let (parts, log) =
            named.split_at(named.partition_point(|((name, _), _)| matches!(name, Name::Part { .. })));
        let checkpoints = parts.chunk_by(|((one, _), _), ((next, _), _)| one.end() == next.end());
        let checkpoints = checkpoints.map(|parts| {
            let ((last, _), modified) = parts[parts.len() - 1];
            Checkpoint { at: last.end(), parts: parts.iter().map(|(part, _)| *part).collect(), modified }
        });
        let log = log.iter().map(|(object, _)| *object).collect();
        Ok(Catalog {
            history: history.to_owned(),
            checkpoints: checkpoints.collect(),
            log,
            heads,
            clock_readings,
        })
    }

    /// The store's clock when the newest head was written.
    pub(crate) fn store_time(&self) -> Option<Time> {
        self.heads.last().map(|head| head.modified)
    }

    /// The start and end of each log object.
    pub(crate) fn log_spans(&self) -> impl Iterator<Item = (Point, Point)> {
        self.log.iter().filter_map(|(name, _)| match *name {
            Name::Log { from, to } => Some((from, to)),
            Name::Part { .. } => None,
        })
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

    /// The objects that no state from the checkpoint at `oldest` on needs.
    pub(crate) fn before(&self, oldest: Point) -> Vec<String> {
        let checkpoints = self.checkpoints.iter().filter(|one| one.at < oldest && one.was_finished());
        let log = self.log.iter().filter(|(name, _)| name.end() <= oldest);
        checkpoints.flat_map(|one| &one.parts).chain(log).map(|(name, _)| name.path(&self.history)).collect()
    }

    /// The parts of checkpoints that writers up to `term` have not finished.
    pub(crate) fn abandoned(&self, term: u64) -> Vec<String> {
        let checkpoints = self.checkpoints.iter().filter(|one| !one.was_finished() && one.at.term <= term);
        checkpoints.flat_map(|one| &one.parts).map(|(name, _)| name.path(&self.history)).collect()
    }

    /// The readings of the store's clock from before `store_time`, and the heads that had a successor by then.
    pub(crate) fn superseded(&self, store_time: Time) -> Vec<String> {
        let heads = self.heads.windows(2).filter(|pair| pair[1].modified < store_time).map(|pair| &pair[0]);
        let readings = self.clock_readings.iter().filter(|reading| reading.modified < store_time);
        heads.chain(readings).map(|object| object.name.clone()).collect()
    }
}

const CLOCK_DIRECTORY: &str = "clock";
const SECOND: i64 = 1_000_000;
/// A slower write leaves too much doubt about the moment at which the store read its clock.
const MAX_WRITE_MICROS: i64 = 2 * SECOND;

/// The store's clock minus the uptime, in microseconds. `None` if the store was too slow.
///
/// Writes an empty object, and looks up the modification time that the store gave it.
pub(crate) fn store_clock_offset(remote: &Remote, history: &str, clock: &dyn Clock) -> Result<Option<i64>> {
    let id = u64::from_be_bytes(*object::random()?.first_chunk().expect("it has 32 bytes"));
    let directory = format!("{history}/{CLOCK_DIRECTORY}");
    let name = format!("{directory}/{id:016x}");
    let sent = clock.uptime();
    remote.put(&name, &[], &[])?;
    let took = clock.uptime().minus(sent);
    let written = remote.list(&directory, None)?.into_iter().find(|object| object.name == name);
    Ok(written.filter(|_| took <= MAX_WRITE_MICROS).map(|object| {
        let truncation = if object.modified.0 % SECOND == 0 { SECOND / 2 } else { 0 };
        object.modified.plus(truncation).minus(sent.plus(took / 2))
    }))
}
