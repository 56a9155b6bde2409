//! Places in a history, and how they are spelled in the names of pieces.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, NaiveDateTime, SecondsFormat, Utc};
use engine::View;
use serde::{Deserialize, Serialize};

use crate::Error;

const IN_NAMES: &str = "%Y%m%dT%H%M%S%.6fZ";

/// Microseconds since 1970, read and printed as in RFC 3339.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time(pub i64);

impl Time {
    /// By this machine's clock.
    pub fn now() -> Time {
        Time(std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as i64))
    }

    /// How long ago it is; zero if it is yet to come.
    pub fn age(self) -> Duration {
        Duration::from_micros(Time::now().0.saturating_sub(self.0).max(0).cast_unsigned())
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

/// The state after an entry of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// Of the entry.
    pub index: u64,
    /// Of the entry.
    pub term: u64,
    /// The newest revision.
    pub revision: i64,
    /// When the member that wrote it down had this state.
    pub time: Time,
}

impl Mark {
    pub(crate) fn of(view: &View) -> Mark {
        let applied = view.applied();
        Mark { index: applied.index, term: applied.term, revision: view.revision(), time: Time::now() }
    }

    /// Members agree on everything but the time.
    pub(crate) fn is_same(self, other: Mark) -> bool {
        Mark { time: other.time, ..self } == other
    }

    pub(crate) fn name(self) -> String {
        format!("{:012}-t{}-r{}-{}", self.index, self.term, self.revision, self.time.date().format(IN_NAMES))
    }

    pub(crate) fn from_name(name: &str) -> Option<Mark> {
        let mut parts = name.splitn(4, '-');
        let mark = Mark {
            index: parts.next()?.parse().ok()?,
            term: parts.next()?.strip_prefix('t')?.parse().ok()?,
            revision: parts.next()?.strip_prefix('r')?.parse().ok()?,
            time: Time(
                NaiveDateTime::parse_from_str(parts.next()?, IN_NAMES).ok()?.and_utc().timestamp_micros(),
            ),
        };
        (mark.name() == name).then_some(mark)
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, self.time)
    }
}
