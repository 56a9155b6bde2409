//! Counts the slow periods that a program's own load did not meet, by their share of the time.
//!
//! A program has less than half of a run. The disk may be slow only in the other program's turn, for the single client,
//! in the burst, or while the files are created and removed. Uses no clock and no file.

use wal::MAX_WRITES_IN_FLIGHT;

use super::summary::{Burst, Span, Turn, quantile_us};
use crate::document::{Measurement, Program};
use crate::stall_monitor::Gap;

/// A write in a slow period takes this multiple of the usual time of such writes.
const MIN_RATIO: f64 = 3.0;
/// Less slow time is noise, even if it is 1 % of a short run.
const MIN_SECONDS: f64 = 0.25;
/// On a disk with slow syncs, a write of etcd takes this many times as long as one of Graven: at least, and usually.
const MIN_ETCD_RATIO: f64 = 2.0;
const ETCD_RATIO: f64 = 3.0;
/// A limit on the bytes makes a write of the burst take less than this multiple of a put.
const MAX_BURST_RATIO: f64 = 10.0;
/// Below this time for each write of the burst, the limit may be one that puts do not reach.
const MIN_BURST_US: f64 = 100e3;
/// Fewer gaps are no slow period.
const MIN_GAPS: usize = 3;

/// For `seconds`, a write would have taken `us`.
#[derive(Clone, Copy)]
pub(super) struct Period {
    seconds: f64,
    us: f64,
}

impl Period {
    fn of(span: &Span) -> Period {
        Period { seconds: span.micros() / 1e6, us: span.micros() }
    }
}

/// The latency that `periods` reach for 1 % of a run, or 0.
pub(super) fn p99_us(mut periods: Vec<Period>, run_seconds: f64) -> f64 {
    periods.sort_by(|one, other| other.us.total_cmp(&one.us));
    let mut left = MIN_SECONDS.max(run_seconds / 100.0);
    let last = periods.iter().find(|period| {
        left -= period.seconds;
        left < 0.0
    });
    last.map_or(0.0, |period| period.us.round())
}

/// The p99 that the slow periods give Graven and etcd. The rules count `stalls` separately.
pub(super) fn slowdown_p99_us(
    burst: &Burst,
    turns: &[Vec<Turn>; 2],
    stalls: &[Span],
    credit_ended: bool,
) -> [f64; 2] {
    // With credit, a program may be slow in its later turns by its own load.
    let usual_us = |program: Program, figure: &dyn Fn(&Turn) -> f64| {
        let mut all: Vec<f64> = turns[program as usize].iter().map(figure).filter(|us| *us > 0.0).collect();
        all.sort_by(f64::total_cmp);
        all.get(all.len().saturating_sub(usize::from(!credit_ended)) / 2).copied().unwrap_or(f64::MAX)
    };
    let put_us = Program::ALL.map(|program| usual_us(program, &|turn| quantile_us(&turn.puts, 0.9)));
    let write_us = Program::ALL
        .map(|program| usual_us(program, &|turn| quantile_us(&Vec::from_iter(turn.responses(program)), 0.9)));
    // etcd may be at a limit of the disk that Graven is far from.
    let graven_share = (1.0 / ETCD_RATIO).min(MIN_RATIO * write_us[0] / write_us[1]);
    let mut periods = [Vec::new(), Vec::new()];
    let mut add = |period: Period, factors: [f64; 2]| {
        for (periods, factor) in periods.iter_mut().zip(factors) {
            periods.push(Period { us: period.us * factor, ..period });
        }
    };
    let is_slow =
        |span: &Span, usual_us: f64| span.micros() >= MIN_RATIO * usual_us && span.is_clear_of(stalls);
    for program in Program::ALL {
        let at = program as usize;
        let factors = [[1.0, MIN_ETCD_RATIO], [graven_share, 1.0]][at];
        for turn in &turns[at] {
            for put in turn.puts.iter().filter(|put| is_slow(put, put_us[at])) {
                add(Period::of(put), factors);
            }
            let seconds = turn.seconds / turn.writes.len() as f64;
            for write in turn.responses(program).filter(|write| is_slow(write, write_us[at])) {
                let met_checkpoint = program == Program::Graven && !write.is_clear_of(&turn.commits);
                add(Period { seconds, us: write.micros() }, if met_checkpoint { [1.0; 2] } else { factors });
            }
        }
    }
    for period in burst_periods(burst, stalls, put_us[0]) {
        add(period, [1.0, MIN_ETCD_RATIO]);
    }
    let ends = turns.iter().flatten().flat_map(|turn| &turn.writes).map(|write| write.to);
    let run_seconds = ends.fold(0.0, f64::max);
    periods.map(|periods| p99_us(periods, run_seconds))
}

/// The burst is slow by its own load too. The puts between its slices show whether a small write was slow as well.
fn burst_periods(burst: &Burst, stalls: &[Span], usual_put_us: f64) -> Vec<Period> {
    let depth = MAX_WRITES_IN_FLIGHT as f64;
    let puts: Vec<&Span> = burst.puts.iter().filter(|put| put.is_clear_of(stalls)).collect();
    let syncs = burst.syncs.iter().filter(|sync| sync.is_clear_of(stalls)).map(|sync| {
        let next = puts.partition_point(|put| put.from < sync.from);
        let put_us = quantile_us(puts.iter().copied().take(next + 1).skip(next.saturating_sub(1)), 1.0);
        let each_us =
            Some(sync.micros() / depth).filter(|us| *us >= MIN_BURST_US.max(MAX_BURST_RATIO * usual_put_us));
        Period {
            seconds: sync.micros() / 1e6 / depth,
            us: sync.micros().min(put_us).max(each_us.unwrap_or(0.0)),
        }
    });
    let all = syncs.chain(puts.iter().copied().map(Period::of));
    all.filter(|period| period.us >= MIN_RATIO * usual_put_us).collect()
}

/// Counts the stalls before and after the load, and all `gaps` in the probes, which write without a break.
pub(super) fn add_other_calls(measurement: &mut Measurement, gaps: &[Gap]) {
    let load = measurement.load_from..measurement.load_from + measurement.seconds;
    let counts = |gap: &&Gap| {
        let middle = gap.from + gap.seconds / 2.0;
        middle < measurement.probes_until || (gap.is_stall && !load.contains(&middle))
    };
    let mut gaps: Vec<&Gap> = gaps.iter().filter(counts).collect();
    gaps.sort_by(|one, other| other.seconds.total_cmp(&one.seconds));
    let periods = gaps.iter().map(|gap| Period { seconds: gap.seconds, us: (gap.seconds * 1e6).round() });
    let periods: Vec<_> = periods.filter(|period| period.us >= MIN_RATIO * measurement.etcd.put_us).collect();
    let is_slowdown = periods.len() >= MIN_GAPS;
    if is_slowdown {
        let us = periods[MIN_GAPS - 1].us.min(p99_us(periods, load.end));
        measurement.add_slowdown(us);
    }
    for gap in gaps.into_iter().filter(|gap| gap.is_stall || is_slowdown) {
        let us = (gap.seconds * 1e6).round();
        measurement.timeline.record("other calls", gap.from..gap.from + gap.seconds, us);
        if gap.is_stall {
            measurement.rare_stalls_us.push(us);
            measurement.seconds += gap.seconds;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_before_and_after_the_load_count() {
        let added = |gaps: &[(f64, bool)]| {
            let mut disk =
                Measurement { probes_until: 3.0, load_from: 5.0, seconds: 50.0, ..Measurement::default() };
            let gaps =
                gaps.iter().map(|&(from, is_stall)| Gap { from, seconds: 0.25, is_stall, ..Gap::default() });
            add_other_calls(&mut disk, &Vec::from_iter(gaps));
            (disk.rare_stalls_us.len(), disk.graven.slowdown_p99_us)
        };
        assert_eq!(added(&[(0.0, true), (20.0, true), (55.0, true)]), (2, 0.0));
        assert_eq!(added(&[(0.0, false), (1.0, false), (2.0, false)]), (0, 250e3));
        assert_eq!(added(&[(0.0, false), (1.0, false), (4.0, false), (20.0, false)]), (0, 0.0));
    }
}
