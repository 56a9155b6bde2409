//! The load `sustained`: puts to an empty store, which the client compacts regularly as Kubernetes' API server does.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use api::etcdserverpb::{CompactionRequest, CompactionResponse, StatusRequest, StatusResponse};

use super::document::Document;
use super::table::{each, name_of};
use crate::client::{Method, Target};
use crate::error::Result;
use crate::measure::{Table, Timeline, median, units};
use crate::preset::slow_call;

/// Enough for the keys and for the history between two compactions at a million puts a second.
pub(super) const QUOTA_BYTES: u64 = 64 << 30;
const WINDOW: Duration = Duration::from_secs(10);

/// Runs `load`, and compacts after each `interval` to the revision of an interval before. Also returns the number of
/// compactions, or the error that ended them.
pub(super) fn with_compactions<T>(
    target: &Target,
    interval: Duration,
    load: impl FnOnce() -> T,
) -> (T, Result<u32>) {
    let (running, ended) = channel::<()>();
    std::thread::scope(|scope| {
        let compactor = scope.spawn(move || compact_until(&ended, target, interval));
        let result = load();
        drop(running);
        (result, compactor.join().expect("the compactor does not panic"))
    })
}

fn compact_until(ended: &Receiver<()>, target: &Target, interval: Duration) -> Result<u32> {
    let (mut compacted, mut marked, mut count) = (0, 0, 0);
    while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let status: StatusResponse =
            slow_call(target, None, 0, Method::Status, &StatusRequest {}, "read the status")?;
        let revision = std::mem::replace(&mut marked, status.header.unwrap_or_default().revision);
        if revision > compacted {
            let request = CompactionRequest { revision, physical: false };
            let _: CompactionResponse = slow_call(target, None, 0, Method::Compact, &request, "compact")?;
            compacted = revision;
            count += 1;
        }
    }
    Ok(count)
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

/// The medians of each server. `None` without this load.
pub(super) fn table(document: &Document) -> Option<Table> {
    let has_worst = each(document).any(|(_, load)| load.worst_fraction.is_some());
    let has_median = each(document).any(|(_, load)| load.worst_of_median.is_some());
    let worst = has_worst.then_some("worst 10 s, of the first");
    let right = ["puts/s", "CPU per put"]
        .into_iter()
        .chain(worst)
        .chain(["compactions"])
        .chain(has_median.then_some("worst 10 s, of the median"));
    let mut table = Table::labeled(2, ["load", "server"].into_iter().chain(right));
    for (server, load) in each(document) {
        let Some(compactions) = load.compactions else { continue };
        let [worst, of_median] = [load.worst_fraction, load.worst_of_median]
            .map(|fraction| fraction.map_or_else(String::new, |fraction| format!("{fraction:.2}")));
        let cells = [
            name_of(load),
            server.name.clone(),
            units::rounded(load.per_second),
            units::micros(load.cpu_per_million),
        ];
        table.row(
            cells
                .into_iter()
                .chain(has_worst.then_some(worst))
                .chain([units::number(compactions)])
                .chain(has_median.then_some(of_median)),
        );
    }
    (!table.is_empty()).then_some(table)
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
