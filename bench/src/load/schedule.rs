//! When a load starts, and when its requests are due, also if it runs on several machines.
//!
//! The seed gives independent random streams, one for each thread and purpose. Request contents are unrelated to
//! arrival times, and no stream of one seed repeats a stream of another.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::measure::{Arrivals, units};
use crate::runner::Schedule;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Pace {
    /// As soon as the previous one completes.
    Closed,
    /// At a given rate, at random or fixed intervals.
    Open { per_second: f64, is_fixed: bool },
}

/// When the load ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Total(u64),
    After(Duration),
}

impl End {
    /// That of a closed loop without a warm-up.
    pub(super) fn schedule(self) -> Schedule {
        match self {
            End::Total(calls) => Schedule { calls, ..Schedule::UNBOUNDED },
            End::After(time) => Schedule::lasting(time),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RngPurpose {
    Requests,
    Arrivals,
}

const PURPOSES: u64 = 2;

pub(crate) fn random(seed: u64, thread: usize, purpose: RngPurpose) -> ChaCha8Rng {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    random.set_stream(thread as u64 * PURPOSES + purpose as u64);
    random
}

/// The due times of thread `number`. `None` in a closed loop.
pub(super) fn arrivals(pace: Pace, seed: u64, threads: usize, number: usize) -> Option<Arrivals> {
    match pace {
        Pace::Closed => None,
        // Stagger the threads, so that they do not all send at once.
        Pace::Open { per_second, is_fixed: true } => Some(Arrivals::fixed_share(per_second, threads, number)),
        Pace::Open { per_second, is_fixed: false } => Some(Arrivals::poisson_of(
            per_second / threads as f64,
            random(seed, number, RngPurpose::Arrivals),
        )),
    }
}

// `--part` and `--start-at`: one load from several machines, which share only a command line and the time.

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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use rand::RngExt;

    use super::*;

    #[test]
    fn random_streams_are_distinct() {
        let mut first = BTreeSet::new();
        for seed in 5..9 {
            for thread in 0..4 {
                for purpose in [RngPurpose::Requests, RngPurpose::Arrivals] {
                    let drawn = random(seed, thread, purpose).random::<u64>();
                    assert!(first.insert(drawn), "seed {seed}, thread {thread}, {purpose:?}");
                }
            }
        }
        let again = |purpose| random(5, 1, purpose).random::<u64>();
        assert_eq!(again(RngPurpose::Arrivals), again(RngPurpose::Arrivals));
    }

    #[test]
    fn threads_keep_a_fixed_rate_together() {
        let pace = Pace::Open { per_second: 1000.0, is_fixed: true };
        let threads = (0..4).flat_map(|number| arrivals(pace, 1, 4, number).unwrap().take(25));
        let mut all: Vec<Duration> = threads.collect();
        all.sort();
        let even: Vec<Duration> = (0..100).map(Duration::from_millis).collect();
        assert_eq!(all, even);
        assert!(arrivals(Pace::Closed, 1, 4, 0).is_none());
    }
}
