//! Points in a history, and their encoding in object names.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, NaiveDateTime, SecondsFormat, Utc};
use engine::View;
use serde::{Deserialize, Serialize};

use crate::backup::Error;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%S%.6fZ";

/// Microseconds since the Unix epoch, parsed and printed as RFC 3339.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time(pub i64);

impl Time {
    /// The current time on this machine.
    pub fn now() -> Time {
        Time(std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as i64))
    }

    /// The time elapsed since; zero for a future time.
    pub fn age(self) -> Duration {
        Duration::from_micros(Time::now().0.saturating_sub(self.0).max(0).cast_unsigned())
    }

    pub(crate) fn plus(self, micros: i64) -> Time {
        Time(self.0.saturating_add(micros))
    }

    /// In microseconds.
    pub(crate) fn minus(self, earlier: Time) -> i64 {
        self.0.saturating_sub(earlier.0)
    }

    pub(crate) fn name(self) -> impl fmt::Display {
        self.date().format(TIME_FORMAT)
    }

    pub(crate) fn from_name(name: &str) -> Option<Time> {
        Some(Time(NaiveDateTime::parse_from_str(name, TIME_FORMAT).ok()?.and_utc().timestamp_micros()))
    }

    pub(crate) fn date(self) -> DateTime<Utc> {
        DateTime::from_timestamp_micros(self.0).unwrap_or_default()
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.date().to_rfc3339_opts(SecondsFormat::Micros, true))
    }
}

impl FromStr for Time {
    type Err = Error;

    fn from_str(text: &str) -> Result<Time, Error> {
        // `date -Ins` prints a comma.
        let date = text.trim().replace(',', ".").parse::<DateTime<Utc>>();
        date.map(|date| Time(date.timestamp_micros())).map_err(|_| {
            Error::Setting(format!(
                "{text:?} is not a time with a zone, such as 2026-01-31T14:05:00Z or 2026-01-31T15:05:00+01:00"
            ))
        })
    }
}

/// The state after a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Point {
    /// The entry's index.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
    /// The store's revision.
    pub revision: i64,
    /// When the recording member had this state.
    pub time: Time,
}

impl Point {
    pub(crate) fn from_view(view: &View, time: Time) -> Point {
        let applied = view.applied();
        Point { index: applied.index, term: applied.term, revision: view.revision(), time }
    }

    /// Compares all fields except the time, which differs between members.
    pub(crate) fn is_same(self, other: Point) -> bool {
        Point { time: other.time, ..self } == other
    }

    pub(crate) fn name(self) -> String {
        let Point { index, term, revision, time } = self;
        format!("{index:012}-t{term}-r{revision}-{}", time.name())
    }

    pub(crate) fn from_name(name: &str) -> Option<Point> {
        let mut parts = name.splitn(4, '-');
        let point = Point {
            index: parts.next()?.parse().ok()?,
            term: parts.next()?.strip_prefix('t')?.parse().ok()?,
            revision: parts.next()?.strip_prefix('r')?.parse().ok()?,
            time: Time::from_name(parts.next()?)?,
        };
        (point.name() == name).then_some(point)
    }
}

/// The point to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state in the backup.
    Newest,
    /// The last state at which this was the current revision.
    Revision(i64),
    /// The state at this time.
    Time(Time),
}

impl Target {
    /// Whether `point` is later than this target.
    pub(crate) fn precedes(self, point: Point) -> bool {
        match self {
            Target::Newest => false,
            Target::Revision(revision) => revision < point.revision,
            Target::Time(time) => time < point.time,
        }
    }

    pub(crate) fn is_within(self, from: Point, to: Point) -> bool {
        match self {
            Target::Newest => true,
            Target::Revision(revision) => (from.revision..=to.revision).contains(&revision),
            Target::Time(time) => (from.time..=to.time).contains(&time),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Newest => f.write_str("the newest state"),
            Target::Revision(revision) => write!(f, "revision {revision}"),
            Target::Time(time) => time.fmt(f),
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, self.time)
    }
}
