//! Derives the falls and the steady state of a rate from its time series, and draws the series.

use serde::{Deserialize, Serialize};

use super::counters::{CHECKPOINT, Counters, LOG, ratio};
use crate::measure::median;
use crate::measure::report::{Figure, Line, Lines, Span, Threshold};
use crate::measure::units::rounded;

/// A rate has fallen if it stays below this share of its level for this long. Anything shorter is a stall.
pub(crate) const FALL_SHARE: f64 = 0.65;
const MIN_FALL_SECONDS: f64 = 1.9;
/// The level is the median of this many samples.
const LEVEL_SAMPLES: usize = 30;
/// A fall ends at this multiple of the rate during it.
const MIN_RECOVERY: f64 = 1.4;
/// SNIA's Solid State Storage Performance Test Specification: in a steady state, five rounds differ by at most 20 % of
/// their mean, and their line of best fit changes by at most 10 %.
pub const ROUNDS: usize = 5;
/// The first bound of [`ROUNDS`].
pub const MAX_RANGE: f64 = 0.2;
/// The second bound of [`ROUNDS`].
pub const MAX_TREND: f64 = 0.1;
const WORST_SAMPLES: usize = 10;
/// A saved report can name any number.
const MAX_STAGES: usize = 8;
pub(crate) const MIB: f64 = (1 << 20) as f64;

/// A rate during one sample.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    pub(crate) start: f64,
    pub(crate) seconds: f64,
    pub(crate) rate: f64,
}

impl Point {
    /// The rate of `count` in each sample, with times from the start of the first.
    pub(crate) fn of(series: &[Counters], count: fn(&Counters) -> f64) -> Vec<Point> {
        let point = |it: &Counters| Point {
            start: it.start - series[0].start,
            seconds: it.seconds,
            rate: it.per_second(count(it)),
        };
        series.iter().map(point).collect()
    }
}

/// A period in which a rate was far below its earlier level.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fall {
    /// Its start.
    pub from_seconds: f64,
    /// `None` if the rate has not recovered.
    pub to_seconds: Option<f64>,
    /// The rate before it.
    pub before: f64,
    /// The mean rate in it.
    pub during: f64,
}

/// The rate without the first quarter of the time, or of the time since a lasting fall.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Steady {
    /// Where the period starts.
    pub from_seconds: f64,
    /// The mean rate in it.
    pub per_second: f64,
    /// That of its slowest ten seconds. `None` if it is shorter.
    pub worst_per_second: Option<f64>,
    /// Whether it is within SNIA's bounds.
    pub is_level: bool,
    /// Whether a store that was written to has had fewer than two checkpoints in it.
    pub lacks_checkpoints: bool,
}

/// How a rate has changed during a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Trend {
    /// By their start.
    pub falls: Vec<Fall>,
    /// `None` if the run was too short.
    pub steady: Option<Steady>,
}

impl Steady {
    /// `None` if there are too few points.
    pub(crate) fn of(points: &[Point]) -> Option<Steady> {
        let window = &points[points.len() / 4..];
        let round = |number: usize| {
            mean(&window[number * window.len() / ROUNDS..(number + 1) * window.len() / ROUNDS])
        };
        (window.len() >= ROUNDS).then(|| Steady {
            from_seconds: window[0].start,
            per_second: mean(window),
            worst_per_second: window.windows(WORST_SAMPLES).map(mean).reduce(f64::min),
            is_level: is_steady(std::array::from_fn(round)),
            lacks_checkpoints: false,
        })
    }
}

impl Trend {
    /// `points` are counts of events.
    pub(crate) fn of(points: &[Point]) -> Trend {
        // Random arrivals scatter by the root of their number.
        let falls = falls(points, |level| 3.0 * level.sqrt());
        let lasting = falls.iter().rfind(|fall| fall.to_seconds.is_none());
        let since =
            &points[points.partition_point(|it| lasting.is_some_and(|fall| it.start < fall.from_seconds))..];
        Trend { falls, steady: Steady::of(since) }
    }

    /// That of `count` in the series of so many stores.
    pub(crate) fn of_stores(series: &[Counters], count: fn(&Counters) -> f64, stores: usize) -> Trend {
        let mut trend = Trend::of(&Point::of(series, count));
        if let Some(steady) = &mut trend.steady {
            let total =
                Counters::sum(series.iter().filter(|it| it.start - series[0].start >= steady.from_seconds));
            steady.lacks_checkpoints =
                total.stage(LOG).count > 0.0 && total.stage(CHECKPOINT).count < 2.0 * stores as f64;
        }
        trend
    }

    /// The same with times from a start that is `seconds` earlier.
    pub(crate) fn after(mut self, seconds: f64) -> Trend {
        for fall in &mut self.falls {
            (fall.from_seconds, fall.to_seconds) =
                (fall.from_seconds + seconds, fall.to_seconds.map(|to| to + seconds));
        }
        self.steady.iter_mut().for_each(|steady| steady.from_seconds += seconds);
        self
    }

    /// Each line has a name, a colon and a text. `unit` is that of the rate.
    pub(crate) fn lines(&self, unit: &str) -> Vec<String> {
        let falls = self.falls.iter().map(|fall| {
            format!(
                "fall: from {} to {} {unit} {}",
                rounded(fall.before),
                rounded(fall.during),
                fall.time_text()
            )
        });
        let steady = self.steady.map(|steady| {
            let worst =
                steady.worst_per_second.map(|rate| format!(", and {} in the slowest 10 s", rounded(rate)));
            let (name, remark) = match steady {
                Steady { lacks_checkpoints: true, .. } => {
                    ("not steady", "; fewer than two checkpoints have run")
                }
                Steady { is_level: false, .. } => ("not steady", "; the rate still varies"),
                _ => ("steady", ""),
            };
            let (rate, from) = (rounded(steady.per_second), steady.from_seconds);
            format!("{name}: {rate} {unit} from second {from:.0} on{}{remark}", worst.unwrap_or_default())
        });
        falls.chain(steady).collect()
    }
}

impl Fall {
    /// For example `at second 8, and recovered at second 15`.
    pub(crate) fn time_text(&self) -> String {
        let end =
            self.to_seconds.map_or("did not recover".to_owned(), |to| format!("recovered at second {to:.0}"));
        format!("at second {:.0}, and {end}", self.from_seconds)
    }

    /// `end` is that of the run.
    pub(crate) fn span(&self, end: f64) -> Span {
        Span { from: self.from_seconds, to: self.to_seconds.unwrap_or(end), label: "fall".to_owned() }
    }
}

/// `noise` is by how much chance can lower a sample of this level.
pub(crate) fn falls(points: &[Point], noise: fn(f64) -> f64) -> Vec<Fall> {
    let (mut found, mut normal, mut rest) = (Vec::new(), Vec::new(), points);
    while let Some((first, later)) = rest.split_first() {
        let level = median(&normal[normal.len().saturating_sub(LEVEL_SAMPLES)..]).unwrap_or(0.0);
        let is_low = |rate: f64| rate < (FALL_SHARE * level).min(level - noise(level));
        let is_start =
            normal.len() > 1 && is_low(first.rate) && later.first().is_none_or(|next| is_low(next.rate));
        let (during, after) = rest.split_at(if is_start { fall_length(rest, level) } else { 0 });
        if during.iter().map(|it| it.seconds).sum::<f64>() >= MIN_FALL_SECONDS && is_low(mean(during)) {
            let to_seconds = after.first().map(|it| it.start);
            found.push(Fall { from_seconds: first.start, to_seconds, before: level, during: mean(during) });
            // The rate can fall further. The first sample may be partly from before the fall.
            let further = falls(&during[1..], noise).into_iter();
            found.extend(further.map(|fall| Fall { to_seconds: fall.to_seconds.or(to_seconds), ..fall }));
            rest = after;
        } else {
            normal.push(first.rate);
            rest = later;
        }
    }
    found
}

/// The samples until two in a row have recovered.
fn fall_length(points: &[Point], level: f64) -> usize {
    let mut sum = 0.0;
    let has_recovered = |length: &usize| {
        sum += points[length - 1].rate;
        let least = (FALL_SHARE * level).max(MIN_RECOVERY * sum / *length as f64);
        points[*length..].iter().take(2).all(|it| it.rate >= least)
    };
    (1..points.len()).find(has_recovered).unwrap_or(points.len())
}

fn mean(points: &[Point]) -> f64 {
    ratio(points.iter().map(|it| it.rate * it.seconds).sum(), points.iter().map(|it| it.seconds).sum())
}

/// Whether the rates of consecutive rounds are within SNIA's bounds.
pub fn is_steady(rates: [f64; ROUNDS]) -> bool {
    let mean = rates.iter().sum::<f64>() / ROUNDS as f64;
    let range = rates.into_iter().fold(0.0, f64::max) - rates.into_iter().fold(f64::MAX, f64::min);
    // The slope of least squares, over the four steps.
    let trend = 4.0 * (2.0 * (rates[4] - rates[0]) + rates[3] - rates[1]) / 10.0;
    range <= MAX_RANGE * mean && trend.abs() <= MAX_TREND * mean
}

/// The charts of the device, the stages and the processors. `origin` is the time at which their axes start.
pub(crate) fn figures(
    series: &[Counters],
    origin: f64,
    spans: &[Span],
    ceiling: Option<Threshold>,
) -> Vec<Figure> {
    let line = |name: &str, value: &dyn Fn(&Counters) -> f64| Line {
        name: name.to_owned(),
        points: series
            .iter()
            .map(|it| (it.start - origin + it.seconds / 2.0, it.per_second(value(it))))
            .collect(),
    };
    let chart = |unit: &str, lines| Lines {
        x: "seconds".to_owned(),
        unit: unit.to_owned(),
        lines,
        spans: spans.to_vec(),
        ..Lines::default()
    };
    let traffic =
        vec![line("written", &|it| it.written_bytes / MIB), line("read", &|it| it.read_bytes / MIB)];
    let traffic = Lines { thresholds: Vec::from_iter(ceiling), ..chart("MiB/s", traffic) };
    let mut figures = vec![Figure::new("The device, second by second", traffic)];
    if let Some(sample) = series.iter().find(|it| !it.stages.is_empty()) {
        let stages = |time: fn(&Counters, &str) -> f64| {
            let share =
                |it: &Counters, name| if it.stages.is_empty() { f64::NAN } else { 100.0 * time(it, name) };
            chart(
                "%",
                sample.stages.keys().take(MAX_STAGES).map(|name| line(name, &|it| share(it, name))).collect(),
            )
        };
        let caption = "A stage that is near 100 % in this chart and the next together is full.";
        let busy = stages(|it, name| it.stage(name).busy_seconds);
        let waiting = stages(|it, name| it.stage(name).waiting_seconds);
        figures.push(Figure::new("The share of the time in which each stage is busy", busy).caption(caption));
        figures.push(Figure::new("The share in which it waits for the device", waiting));
    }
    figures.push(Figure::new(
        "The busy processors",
        chart("CPUs", vec![line("this process", &|it| it.cpu_seconds)]),
    ));
    figures
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::runner::counters::Stage;

    /// A minute of samples that scatter by 15 %. A fall can start and end within a sample.
    fn trend(seed: u64, rate: impl Fn(f64) -> f64) -> Trend {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let point = |second: u32| {
            let mean = (0..10).map(|tenth| rate(f64::from(second * 10 + tenth) / 10.0)).sum::<f64>() / 10.0;
            Point { start: second.into(), seconds: 1.0, rate: mean * random.random_range(0.85..1.15) }
        };
        Trend::of(&Vec::from_iter((0..60).map(point)))
    }

    #[test]
    fn finds_a_planted_fall_within_two_seconds_also_if_it_ends() {
        for seed in 0..500 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let (from, share) = (random.random_range(3.0..40.0), random.random_range(0.0..0.45));
            let to = random.random_bool(0.5).then(|| from + random.random_range(3.0..15.0));
            let is_fallen = |time| time >= from && to.is_none_or(|to| time < to);
            let falls = trend(seed, |time| if is_fallen(time) { share * 1e4 } else { 1e4 }).falls;
            let [fall] = falls[..] else { panic!("seed {seed}: {falls:?}") };
            let errors = [fall.from_seconds - from, fall.to_seconds.unwrap_or(99.0) - to.unwrap_or(99.0)];
            assert!(errors.iter().all(|error| error.abs() <= 2.0), "seed {seed}: {from} to {to:?}: {fall:?}");
        }
    }

    #[test]
    fn an_early_fall_does_not_hide_a_later_one() {
        let rate = |time| {
            [(3.0, 9e4), (30.0, 1e4), (40.0, 1e3), (60.0, 1e4)].iter().find(|it| time < it.0).unwrap().1
        };
        let times = Vec::from_iter(trend(1, rate).falls.iter().map(|it| (it.from_seconds, it.to_seconds)));
        assert_eq!(times, [(3.0, None), (30.0, Some(40.0))]);
    }

    #[test]
    fn noise_a_stall_and_few_events_are_no_fall() {
        for seed in 0..100 {
            assert_eq!(
                trend(seed, |time| if time as u32 % 7 == 6 { 0.0 } else { 1e4 }).falls,
                [],
                "seed {seed}"
            );
            assert_eq!(
                trend(seed, |time| if time as u32 % 7 > 4 { 1.0 } else { 5.0 }).falls,
                [],
                "seed {seed}"
            );
        }
    }

    #[test]
    fn the_steady_rate_leaves_out_the_start_and_has_the_worst_ten_seconds() {
        let steady = trend(1, |time| if time < 20.0 { 1e5 } else { 1e4 }).steady.unwrap();
        assert!(
            steady.is_level && steady.from_seconds == 30.0 && (steady.per_second / 1e4 - 1.0).abs() < 0.05
        );
        assert!((0.9 * steady.per_second..steady.per_second).contains(&steady.worst_per_second.unwrap()));
        assert!(!trend(1, |time| 1e4 - 80.0 * time).steady.unwrap().is_level);
    }

    #[test]
    fn a_rate_of_writes_is_steady_only_after_two_checkpoints() {
        for (checkpoints_per_second, name) in [(0.1, "not steady"), (0.2, "steady")] {
            let stage = |name: &str, count| (name.to_owned(), Stage { count, ..Stage::default() });
            let stages = [stage(LOG, 9.0), stage(CHECKPOINT, checkpoints_per_second)].into();
            let sample = Counters { seconds: 1.0, calls: 9.0, stages, ..Counters::default() };
            let series =
                Vec::from_iter((0..20).map(|second| Counters { start: second.into(), ..sample.clone() }));
            let lines = Trend::of_stores(&series, |it| it.calls, 1).lines("puts/s");
            assert!(lines[0].starts_with(&format!("{name}: 9 puts/s from second 5 on")), "{lines:?}");
        }
    }
}
