//! When a load starts, and when its requests are due.
//!
//! The seed gives independent random streams, one for each thread and purpose. Request contents are unrelated to
//! arrival times, and no stream of one seed repeats a stream of another.

use std::time::Duration;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use crate::measure::Arrivals;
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
