//! How the rate of a row changes while it runs.

use std::time::Duration;

/// The length of the periods whose rates are compared.
const WINDOW: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
pub struct Sample {
    /// Since the start of the row.
    pub time: Duration,
    /// How many keys were durable by then.
    pub keys: u64,
}

/// Rates are in keys a second.
pub struct Steady {
    pub rate: f64,
    /// Of any ten seconds. `None` if the steady part is shorter.
    pub worst_rate: Option<f64>,
}

pub struct Timeline {
    /// The first is the start of the row.
    samples: Vec<Sample>,
    /// The end of the last period that `finish_period` has returned.
    period_start: Sample,
}

impl Timeline {
    pub fn new() -> Timeline {
        Timeline { samples: vec![Sample::default()], period_start: Sample::default() }
    }

    pub fn add(&mut self, sample: Sample) {
        self.samples.push(sample);
    }

    /// Returns a rate once for every ten seconds: that since the previous one.
    pub fn finish_period(&mut self) -> Option<f64> {
        let last = *self.samples.last()?;
        let period = |sample: Sample| sample.time.as_secs() / WINDOW.as_secs();
        (period(last) > period(self.period_start))
            .then(|| rate(std::mem::replace(&mut self.period_start, last), last))
    }

    /// Leaves out the first quarter of the time, in which a store's buffers and its memory are still filling.
    pub fn steady(&self) -> Steady {
        let last = *self.samples.last().expect("it has the start");
        let first = self.samples.partition_point(|sample| sample.time <= last.time / 4) - 1;
        let samples = &self.samples[first..];
        let windows = samples.iter().filter_map(|&start| {
            let end = samples.partition_point(|sample| sample.time < start.time + WINDOW);
            Some(rate(start, *samples.get(end)?))
        });
        Steady { rate: rate(samples[0], last), worst_rate: windows.reduce(f64::min) }
    }
}

fn rate(start: Sample, end: Sample) -> f64 {
    (end.keys - start.keys) as f64 / (end.time - start.time).as_secs_f64()
}
