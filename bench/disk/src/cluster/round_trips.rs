//! The values of `--round-trip`.

use std::collections::BTreeMap;
use std::str::FromStr;

use bench::measure::{Error, Result, parse_duration_or_zero};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct RoundTrip {
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RoundTripArgument {
    /// Member numbers, the lower one first. `None` stands for all pairs without a value of their own.
    pair: Option<(usize, usize)>,
    time: RoundTrip,
}

impl FromStr for RoundTripArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<RoundTripArgument, String> {
        let (pair, times) = match text.split_once('=') {
            Some((pair, times)) => {
                (Some(parse_pair(pair).ok_or("give two different member numbers, as in 1-3=30ms")?), times)
            }
            None => (None, text),
        };
        let micros = |text: &str| parse_duration_or_zero(text.trim()).map(|time| time.as_secs_f64() * 1e6);
        let (p50, p99) = times.split_once('/').unwrap_or((times, times));
        let time = RoundTrip { p50_us: micros(p50)?, p99_us: micros(p99)? };
        if time.p99_us < time.p50_us {
            return Err("give the median first and then the p99, as in 10ms/14ms".to_owned());
        }
        Ok(RoundTripArgument { pair, time })
    }
}

fn parse_pair(text: &str) -> Option<(usize, usize)> {
    let (one, other) = text.split_once('-')?;
    let (one, other): (usize, usize) = (one.trim().parse().ok()?, other.trim().parse().ok()?);
    (one != other).then_some((one.min(other), one.max(other)))
}

/// The round trips between all members, which are indexed from 0.
pub(super) struct RoundTrips(BTreeMap<(usize, usize), RoundTrip>);

impl RoundTrips {
    pub(super) fn new(members: usize, arguments: &[RoundTripArgument]) -> Result<RoundTrips> {
        let invalid = |why: String| Error::Usage(format!("--round-trip {why}"));
        let mut given = BTreeMap::new();
        for &RoundTripArgument { pair, time } in arguments {
            let name = pair.map_or("for all members".to_owned(), |(one, other)| format!("{one}-{other}"));
            if pair.is_some_and(|(one, other)| one == 0 || other > members) {
                return Err(invalid(format!("{name}: the members are numbered from 1 to {members}")));
            }
            if given.insert(pair, time).is_some_and(|earlier| earlier != time) {
                return Err(invalid(format!("{name} has two different values")));
            }
        }
        let pairs = (1..=members).flat_map(|one| (one + 1..=members).map(move |other| (one, other)));
        let entry = |(one, other)| match given.get(&Some((one, other))).or(given.get(&None)) {
            Some(time) => Ok(((one - 1, other - 1), *time)),
            None => Err(invalid(format!(
                "is missing for members {one} and {other}: give {one}-{other}=TIME, or one TIME for all members"
            ))),
        };
        pairs.map(entry).collect::<Result<_>>().map(RoundTrips)
    }

    pub(super) fn between(&self, one: usize, other: usize) -> RoundTrip {
        if one == other { RoundTrip::default() } else { self.0[&(one.min(other), one.max(other))] }
    }

    pub(super) fn longest_us(&self) -> f64 {
        self.0.values().map(|time| time.p99_us).fold(0.0, f64::max)
    }
}
