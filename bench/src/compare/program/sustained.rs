//! The load `sustained`: puts to an empty store, which the client compacts regularly as Kubernetes' API server does.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use api::etcdserverpb::CompactionRequest;

use super::maintenance::{call, header};
use crate::client::{Method, Target};
use crate::error::Result;
use crate::measure::{Stop, Timeline, median};

const WINDOW: Duration = Duration::from_secs(10);

/// Runs `load`, and compacts after each `interval` to the revision of an interval before. Also returns the number of
/// compactions, or the error that ended them.
pub(super) fn with_compactions<T>(
    target: &Target,
    interval: Duration,
    stop: &Stop,
    load: impl FnOnce() -> T,
) -> (T, Result<u32>) {
    let (running, ended) = channel::<()>();
    let compact_until_ended = move || {
        let (mut compacted, mut marked, mut count) = (0, 0, 0);
        while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            let revision = std::mem::replace(&mut marked, header(target)?.revision);
            if revision > compacted {
                call(target, Method::Compact, &CompactionRequest { revision, physical: false }, stop)?;
                compacted = revision;
                count += 1;
            }
        }
        Ok(count)
    };
    std::thread::scope(|scope| {
        let compactor = scope.spawn(compact_until_ended);
        let result = load();
        drop(running);
        (result, compactor.join().expect("the compactor does not panic"))
    })
}

/// The puts of the worst ten consecutive seconds, as a fraction of those of the first ten and of the median ten. `None`
/// unless the load has ten seconds beside the first.
pub(super) fn worst_fractions(puts: &Timeline, duration: Duration) -> Option<(f64, f64)> {
    let intervals = |time: Duration| (time.as_nanos() / puts.interval().as_nanos()) as usize;
    // A stall at the end leaves no intervals.
    let counts = puts.intervals().map(|interval| interval.count()).chain(std::iter::repeat(0));
    let counts = Vec::from_iter(counts.take(intervals(duration)));
    let sums =
        Vec::from_iter(counts.windows(intervals(WINDOW).max(1)).map(|window| window.iter().sum::<u64>()));
    let first = sums.first().filter(|first| **first > 0 && duration >= 2 * WINDOW)?;
    let (worst, typical) =
        (*sums.iter().min()? as f64, median(&Vec::from_iter(sums.iter().map(|sum| *sum as f64)))?);
    Some((worst / *first as f64, worst / typical.max(1.0)))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn finds_the_worst_ten_seconds_at_any_offset() {
        let mut puts = Timeline::new();
        for second in 0..30 {
            let count = if (15..25).contains(&second) { 1 } else { 4 };
            (0..count).for_each(|_| puts.record_at(Duration::from_secs(second), Duration::from_millis(1)));
        }
        assert_eq!(worst_fractions(&puts, Duration::from_secs(30)), Some((0.25, 0.4)));
        let worst = |seconds| Some(worst_fractions(&puts, Duration::from_secs(seconds))?.0);
        assert_eq!([9, 12, 20, 30, 40].map(worst), [None, None, Some(0.625), Some(0.25), Some(0.0)]);
    }
}
