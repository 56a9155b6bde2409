//! `--part` and `--start-at`: one load from several machines, which share only a command line and the time.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::measure::units;

const MAX_PARTS: u64 = 1000;
const MAX_WAIT: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// From 1 to `count`.
    pub(super) number: u64,
    pub(super) count: u64,
}

impl Part {
    pub(crate) const WHOLE: Part = Part { number: 1, count: 1 };

    pub(super) fn is_valid(self) -> bool {
        (1..=self.count).contains(&self.number) && self.count <= MAX_PARTS
    }

    /// The shares of all parts add up to `all`.
    pub(super) fn share(self, all: u64) -> u64 {
        all / self.count + u64::from(self.number <= all % self.count)
    }

    /// The parts take turns in a sequence. Returns the position of this part's item `own` in it.
    pub(super) fn position(self, own: u64) -> u64 {
        own * self.count + self.number - 1
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(text: &str) -> Result<Part, String> {
        let part = |(number, count): (&str, &str)| {
            Some(Part { number: number.parse().ok()?, count: count.parse().ok()? })
        };
        let part = text.split_once('/').and_then(part).filter(|part| part.is_valid());
        part.ok_or_else(|| {
            format!("give a number from 1 and the count of parts, at most {MAX_PARTS}, such as 2/4")
        })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

pub(super) fn parse_time(text: &str) -> Result<SystemTime, &'static str> {
    let unix = || SystemTime::UNIX_EPOCH.checked_add(Duration::try_from_secs_f64(text.parse().ok()?).ok()?);
    let time = chrono::DateTime::parse_from_rfc3339(text).ok().map(SystemTime::from).or_else(unix);
    time.ok_or("give a time with its zone, such as 2030-01-31T12:00:00Z, or seconds since 1970")
}

/// Fails with [`Error::Usage`] if `start` has passed, or is so far away that its zone or unit is probably wrong.
pub(super) fn time_until(start: SystemTime) -> Result<Duration> {
    let text = |time: Duration| units::seconds(time.as_secs_f64());
    let problem = match start.duration_since(SystemTime::now()) {
        Ok(wait) if wait <= MAX_WAIT => return Ok(wait),
        Ok(_) => "is more than an hour away: give an earlier time".to_owned(),
        Err(late) => format!("passed {} before the load was ready: give a later time", text(late.duration())),
    };
    Err(Error::Usage(format!("--start-at {problem}, or check this machine's clock")))
}
