//! Turns the completed writes of a load into samples and histograms, which stay small in a run of days.

use std::time::Duration;

use bench::measure::Latencies;

use crate::endurance::{MIN_SAMPLE_SHARE, Sample, last};

/// A period ends when the time since the start has grown by this factor. The last two are about a fifth of the load.
const PERIOD_GROWTH: f64 = 1.16;

/// The writes of one writer since they were last collected.
#[derive(Default)]
pub(super) struct Completions {
    pub(super) latencies: Vec<Duration>,
    /// When the last one completed, since the start of the load.
    pub(super) last: Duration,
}

#[derive(Default)]
pub(super) struct Recording {
    pub(super) samples: Vec<Sample>,
    /// Becomes the next sample.
    pub(super) current: Sample,
    round_seconds: f64,
    period_end_seconds: f64,
    this_period: Latencies,
    previous_period: Latencies,
    earlier_periods: Latencies,
}

impl Recording {
    pub(super) fn new(round: Duration) -> Recording {
        let round_seconds = round.as_secs_f64();
        Recording { round_seconds, period_end_seconds: round_seconds, ..Recording::default() }
    }

    pub(super) fn add(&mut self, completions: Vec<Completions>) {
        for one in completions {
            self.current.seconds = self.current.seconds.max(one.last.as_secs_f64());
            for latency in one.latencies {
                let latency_us = latency.as_nanos() as f64 / 1e3;
                self.current.writes += 1.0;
                self.current.latency_sum_us += latency_us;
                self.current.longest_us = self.current.longest_us.max(latency_us);
                self.this_period.record(latency);
            }
        }
        let now = self.current.seconds;
        // Early samples are closer, so that the time of any fall is known within 2 %.
        let interval = (self.round_seconds / 20.0).min(1.0).clamp(now * MIN_SAMPLE_SHARE, now / 50.0);
        if now - last(&self.samples).seconds >= interval {
            self.sample();
        }
        if now >= self.period_end_seconds {
            self.period_end_seconds = now * PERIOD_GROWTH;
            self.earlier_periods.merge(&self.previous_period);
            self.previous_period = std::mem::take(&mut self.this_period);
        }
    }

    /// Takes a sample, if a write has completed since the last one.
    pub(super) fn sample(&mut self) {
        if self.current.seconds > last(&self.samples).seconds {
            self.samples.push(self.current);
            self.current.longest_us = 0.0;
            self.current.celsius = None;
        }
    }

    pub(super) fn last_latencies(&self) -> Latencies {
        let mut latencies = self.previous_period.clone();
        latencies.merge(&self.this_period);
        latencies
    }

    pub(super) fn latencies(&self) -> Latencies {
        let mut latencies = self.last_latencies();
        latencies.merge(&self.earlier_periods);
        latencies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_has_few_samples_and_all_latencies() {
        let mut recording = Recording::new(Duration::from_secs(10));
        for second in 1..=86_400 {
            let latencies = vec![Duration::from_micros(if second < 60_000 { 1 } else { 2 })];
            recording.add(vec![Completions { latencies, last: Duration::from_secs(second) }]);
        }
        assert!(recording.samples.len() < 4_000, "{}", recording.samples.len());
        assert_eq!(recording.latencies().count(), 86_400);
        assert_eq!([recording.latencies().micros(0.5), recording.last_latencies().micros(0.01)], [1.0, 2.0]);
    }
}
