//! Reduces the times of all writes to a [`Measurement`]. Uses no clock and no file.

use std::time::Duration;

use wal::MAX_WRITES_IN_FLIGHT;

use super::files::COMPRESSION;
use super::slow_periods::slowdown_p99_us;
use crate::document::{Figures, LongestWaits, Measurement, Program};
use crate::verdict::rules::STALL_US;

/// A stall is a sync that takes this long, and this multiple of the median.
const MIN_STALL_US: f64 = 100e3;
const MIN_STALL_RATIO: f64 = 8.0;
/// A program that writes this much at once may itself be the cause of a slow sync.
const LARGE_BYTES: usize = 256 << 10;
/// With more stalls, each program has met its share of them.
const MAX_RARE_STALLS: usize = 12;
/// The syncs of a burst that give one level: more than twice as many as one stall delays.
const BURST_WINDOW: usize = 20;
/// After a slowdown, a sync takes this long, and this multiple of its earlier time.
const MIN_SLOW_US: f64 = 2e3;
const MIN_SLOWDOWN: f64 = 2.0;
/// Turns whose puts differ by at most this factor are at the same level.
const MAX_LEVEL_RATIO: f64 = 1.5;
const TIMELINE_INTERVALS: f64 = 120.0;

/// A request from its due time, or an I/O operation. Times are seconds since the start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) from: f64,
    pub(super) to: f64,
    /// The part that is due to a pause of the machine.
    pub(super) paused: f64,
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Turn {
    /// Those of a single client.
    pub(super) puts: Vec<Span>,
    /// This and the following fields are about the load of the control plane. A write ends with its sync.
    pub(super) writes: Vec<Span>,
    pub(super) syncs: Vec<Span>,
    /// The writes to the database, in order.
    pub(super) commits: Vec<Span>,
    pub(super) seconds: f64,
    pub(super) bytes: u64,
    pub(super) device_bytes: Option<u64>,
}

/// The writes that use up credit.
#[derive(Debug, Default)]
pub(super) struct Burst {
    pub(super) syncs: Vec<Span>,
    /// One after each slice of the burst, with no other write in flight.
    pub(super) puts: Vec<Span>,
}

impl Burst {
    fn spans(&self) -> impl Iterator<Item = Span> {
        self.syncs.iter().chain(&self.puts).copied()
    }

    /// The rate of the last writes.
    pub(super) fn bytes_per_second(&self) -> Option<f64> {
        let bytes = self.syncs.last()?.bytes / COMPRESSION * MAX_WRITES_IN_FLIGHT;
        let sync_us = quantile_us(self.syncs.iter().rev().take(BURST_WINDOW), 0.5);
        Some((bytes as f64 * 1e6 / sync_us.max(1.0)).ceil())
    }
}

impl Span {
    /// Including pauses of the machine.
    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.to - self.from)
    }

    pub(super) fn micros(&self) -> f64 {
        ((self.to - self.from - self.paused) * 1e6).round().max(0.0)
    }

    pub(super) fn is_clear_of(&self, stalls: &[Span]) -> bool {
        !stalls.iter().any(|stall| self.from < stall.to && stall.from < self.to)
    }
}

impl Turn {
    fn commit_at(&self, time: f64) -> Option<&Span> {
        self.commits
            .get(self.commits.partition_point(|commit| commit.to <= time))
            .filter(|commit| commit.from <= time)
    }

    /// etcd applies no write during a backend commit, so the response waits for its end.
    pub(super) fn responses(&self, program: Program) -> impl Iterator<Item = Span> {
        self.writes.iter().map(move |write| match self.commit_at(write.to) {
            Some(commit) if program == Program::Etcd => {
                Span { to: commit.to, paused: write.paused.max(commit.paused), ..*write }
            }
            _ => *write,
        })
    }
}

/// 0 without spans.
pub(super) fn quantile_us<'a>(spans: impl IntoIterator<Item = &'a Span>, share: f64) -> f64 {
    let mut all: Vec<f64> = spans.into_iter().map(Span::micros).collect();
    all.sort_by(f64::total_cmp);
    all.get(((all.len() as f64 * share).ceil() as usize).saturating_sub(1)).copied().unwrap_or(0.0)
}

/// Adds the figures of a load to what is known about the `disk`. `turns` has those of Graven and those of etcd.
pub(super) fn summarize(burst: &Burst, turns: &[Vec<Turn>; 2], disk: Measurement) -> Measurement {
    let levels_us = burst.syncs.rchunks_exact(BURST_WINDOW).map(|syncs| quantile_us(syncs, 0.5));
    let burst_us = levels_us.fold(quantile_us(&burst.syncs, 0.5), f64::max);
    let limit_us = |usual_us: f64| MIN_STALL_US.max(usual_us * MIN_STALL_RATIO);
    let mut stalls = Vec::from_iter(burst.spans().filter(|span| span.micros() >= limit_us(burst_us)));
    for turns in turns {
        // A stall can fill a whole turn, and is then its median.
        let medians = turns.iter().flat_map(|turn| [&turn.syncs, &turn.puts]).filter(|spans| spans.len() > 2);
        let limit_us = limit_us(medians.map(|spans| quantile_us(spans, 0.5)).fold(0.0, f64::max));
        for turn in turns {
            let commit = |sync: &Span| turn.commit_at(sync.from).filter(|_| sync.micros() <= STALL_US);
            let bytes = |sync: &Span| sync.bytes + commit(sync).map_or(0, |commit| commit.bytes);
            let syncs = turn.puts.iter().chain(&turn.syncs);
            stalls.extend(syncs.filter(|sync| sync.micros() >= limit_us && bytes(sync) < LARGE_BYTES));
        }
    }
    let longest_stall_us = quantile_us(&stalls, 1.0);
    // Concurrent syncs wait for the same stall.
    stalls.sort_by(|one, other| one.from.total_cmp(&other.from));
    stalls.dedup_by(|later, first| later.from < first.to);
    if stalls.len() > MAX_RARE_STALLS {
        stalls.clear();
    }
    let [mut graven, mut etcd] =
        Program::ALL.map(|program| figures(program, &turns[program as usize], &stalls));
    let has_slowed = disk.credit_ended || graven.earlier_sync_us.or(etcd.earlier_sync_us).is_some();
    [graven.put_us, etcd.put_us] = turns.each_ref().map(|turns| put_us(turns, &stalls, has_slowed));
    let rare_stalls_us = stalls.iter().map(Span::micros).collect();
    [graven.slowdown_p99_us, etcd.slowdown_p99_us] =
        slowdown_p99_us(burst, turns, &stalls, disk.credit_ended);
    Measurement { graven, etcd, longest_stall_us, rare_stalls_us, timeline: timeline(burst, turns), ..disk }
}

fn timeline(burst: &Burst, turns: &[Vec<Turn>; 2]) -> LongestWaits {
    let end = turns.iter().flatten().flat_map(|turn| &turn.writes).map(|write| write.to).fold(1.0, f64::max);
    let interval_seconds = (end / TIMELINE_INTERVALS * 20.0).ceil() / 20.0;
    let mut timeline = LongestWaits { interval_seconds, ..LongestWaits::default() };
    let mut record = |kind, span: Span| timeline.record(kind, span.from..span.to, span.micros());
    burst.spans().for_each(|span| record("burst", span));
    for program in Program::ALL {
        for turn in &turns[program as usize] {
            let spans = turn.puts.iter().copied().chain(turn.responses(program));
            spans.for_each(|span| record(program.name(), span));
        }
    }
    timeline
}

pub(super) fn has_credit_ended(burst: &[Span]) -> bool {
    let last_us = quantile_us(burst.iter().rev().take(BURST_WINDOW), 0.5);
    is_slowdown(quantile_us(&burst[..burst.len() / 4], 0.5), last_us)
}

fn is_slowdown(before_us: f64, after_us: f64) -> bool {
    before_us > 0.0 && after_us >= MIN_SLOW_US.max(before_us * MIN_SLOWDOWN)
}

fn figures(program: Program, turns: &[Turn], stalls: &[Span]) -> Figures {
    let is_clear = |span: &&Span| span.is_clear_of(stalls);
    let sync_us = |turn: &Turn| quantile_us(turn.syncs.iter().filter(is_clear), 0.5);
    let first_us = turns.first().map_or(0.0, sync_us);
    let slow = turns.iter().rev().take_while(|turn| is_slowdown(first_us, sync_us(turn))).count();
    let lasting = if slow > 0 { &turns[turns.len() - slow..] } else { turns };
    let responses =
        |turns: &[Turn]| -> Vec<Span> { turns.iter().flat_map(|turn| turn.responses(program)).collect() };
    let (all, late) = (responses(turns), responses(lasting));
    // The number of writes above the p99 is binomial, which gives the standard deviation of its rank.
    let p99_us = |deviations: f64| {
        let of = |writes: &[Span]| {
            let share = 0.99 + deviations * (0.99 * 0.01 / writes.len().max(1) as f64).sqrt();
            quantile_us(writes.iter().filter(is_clear), share.min(1.0))
        };
        of(&all).max(of(&late))
    };
    let per_second =
        |bytes: u64| (bytes as f64 / lasting.iter().map(|turn| turn.seconds).sum::<f64>()).round();
    let device_bytes: Option<u64> = lasting.iter().map(|turn| turn.device_bytes).sum();
    Figures {
        writes: all.len(),
        p99_us: p99_us(0.0),
        p99_range_us: Some([-2.0, 2.0].map(p99_us)),
        longest_us: quantile_us(all.iter().chain(turns.iter().flat_map(|turn| &turn.puts)), 1.0),
        sync_p50_us: quantile_us(lasting.iter().flat_map(|turn| &turn.syncs), 0.5),
        sync_p99_us: quantile_us(lasting.iter().flat_map(|turn| &turn.syncs), 0.99),
        earlier_sync_us: (slow > 0).then_some(first_us),
        commit_p99_us: quantile_us(lasting.iter().flat_map(|turn| &turn.commits), 0.99),
        bytes_per_second: per_second(lasting.iter().map(|turn| turn.bytes).sum()),
        device_bytes_per_second: device_bytes.map(per_second),
        ..Figures::default()
    }
}

/// The mean put at the slowest level: faster turns, and the first puts of each, may have had credit. Unless the disk
/// has slowed down, a single slow turn is a passing disturbance and no level.
fn put_us(turns: &[Turn], stalls: &[Span], has_slowed: bool) -> f64 {
    let mean = |puts: &[f64]| puts.iter().sum::<f64>() / puts.len().max(1) as f64;
    let late_puts = |turn: &Turn| -> Vec<f64> {
        let puts = turn.puts.iter().skip(turn.puts.len() / 3);
        puts.filter(|put| put.is_clear_of(stalls)).map(Span::micros).collect()
    };
    let mut turns: Vec<Vec<f64>> = turns.iter().map(late_puts).filter(|puts| !puts.is_empty()).collect();
    turns.sort_by(|one, other| mean(other).total_cmp(&mean(one)));
    let level_us = turns.get(usize::from(!has_slowed && turns.len() > 2)).map_or(0.0, |puts| mean(puts));
    turns.retain(|puts| (level_us / MAX_LEVEL_RATIO..=level_us * MAX_LEVEL_RATIO).contains(&mean(puts)));
    mean(&turns.concat()).round()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(from: f64, ms: f64) -> Span {
        Span { from, to: from + ms / 1e3, paused: 0.0, bytes: 300 }
    }

    fn summarize(burst: &Burst, turns: &[Vec<Turn>; 2], credit_ended: bool) -> Measurement {
        super::summarize(burst, turns, Measurement { credit_ended, ..Measurement::default() })
    }

    /// Each turn has 50 writes, a second apart, with a constant latency in milliseconds.
    fn turns(latencies: [f64; 4]) -> [Vec<Turn>; 2] {
        [0, 50].map(|offset| {
            let turn = |(round, ms)| {
                let writes: Vec<_> =
                    (0..50).map(|at| span(f64::from(round * 100 + offset + at), ms)).collect();
                Turn { puts: writes.clone(), syncs: writes.clone(), writes, seconds: 50.0, ..Turn::default() }
            };
            (0..).zip(latencies).map(turn).collect()
        })
    }

    #[test]
    fn a_late_slowdown_of_any_size_sets_the_level() {
        for ms in [5.0, 40.0, 900.0] {
            let Measurement { graven, rare_stalls_us, .. } =
                summarize(&Burst::default(), &turns([2.0, 2.0, 2.0, ms]), false);
            assert_eq!([graven.p99_us, graven.sync_p50_us, graven.put_us], [ms * 1e3; 3]);
            assert_eq!((graven.earlier_sync_us, rare_stalls_us), (Some(2e3), vec![]));
        }
        let passing = summarize(&Burst::default(), &turns([2.0, 90.0, 2.0, 2.0]), false).graven;
        assert_eq!((passing.earlier_sync_us, passing.p99_us), (None, 90e3));
    }

    #[test]
    fn one_slow_turn_sets_the_rate_only_on_a_disk_with_credit() {
        let put = |latencies, credit_ended| {
            summarize(&Burst::default(), &turns(latencies), credit_ended).etcd.put_us
        };
        assert_eq!([false, true].map(|credit_ended| put([2.0, 9.0, 2.0, 2.0], credit_ended)), [2e3, 9e3]);
        assert_eq!([put([4.0, 4.0, 7.0, 7.0], false), put([4.0, 5.0, 4.0, 5.0], false)], [7e3, 4.5e3]);
    }

    #[test]
    fn only_etcd_waits_for_its_database() {
        let mut turns = turns([2.0; 4]);
        for turn in turns.iter_mut().flatten() {
            turn.commits = vec![span(turn.writes[0].from, 30.0)];
        }
        let found = summarize(&Burst::default(), &turns, false);
        assert_eq!([found.graven.p99_us, found.etcd.p99_us], [2e3, 30e3]);
    }

    #[test]
    fn a_stall_counts_once_and_neither_a_pause_nor_a_large_write_is_one() {
        let mut turns = turns([2.0; 4]);
        let others = [Span { paused: 2.99, ..span(20.0, 3e3) }, Span { bytes: 1 << 20, ..span(30.0, 2e3) }];
        turns[0][0].syncs.extend([span(5.5, 1500.0), span(6.0, 1000.0)].into_iter().chain(others));
        let found = summarize(&Burst::default(), &turns, false);
        assert_eq!((found.longest_stall_us, found.rare_stalls_us), (1.5e6, vec![1.5e6]));
    }

    #[test]
    fn the_end_of_a_credit_is_no_stall() {
        let burst: Vec<_> =
            (0..400).map(|at| span(f64::from(at), if at < 370 { 2.0 } else { 400.0 })).collect();
        let found = summarize(&Burst { syncs: burst.clone(), puts: Vec::new() }, &turns([2.0; 4]), true);
        assert_eq!((has_credit_ended(&burst), found.longest_stall_us), (true, 0.0));
    }

    #[test]
    fn a_slowdown_in_the_turn_of_one_program_counts_for_the_other() {
        let found = |graven, etcd| {
            let ([graven, _], [_, etcd]) = (turns(graven), turns(etcd));
            let found = summarize(&Burst::default(), &[graven, etcd], false);
            [found.graven.slowdown_p99_us, found.etcd.slowdown_p99_us]
        };
        assert_eq!(found([2.0; 4], [2.0, 2.0, 2.0, 300.0]), [100e3, 300e3]);
        assert_eq!(found([2.0, 90.0, 2.0, 2.0], [2.0; 4]), [90e3, 180e3]);
        assert_eq!(
            found([2.0; 4], [200.0, 300.0, 250.0, 400.0]),
            [0.0; 2],
            "only etcd is at the disk's limit"
        );
    }

    #[test]
    fn a_slow_burst_counts_only_if_small_writes_are_slow_too() {
        for (put_ms, p99_us) in [(2.0, 0.0), (300.0, 300e3)] {
            let [syncs, puts] =
                [300.0, put_ms].map(|ms| (0..200).map(|at| span(f64::from(at), ms)).collect());
            let found = summarize(&Burst { syncs, puts }, &turns([2.0; 4]), false);
            assert_eq!(
                (found.graven.slowdown_p99_us, found.timeline.longest_us["burst"][0]),
                (p99_us, 300e3)
            );
        }
    }
}
