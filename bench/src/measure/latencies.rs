//! A latency histogram with three significant digits, from one nanosecond to one hour.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer as HdrDeserializer, Serializer as _, V2DeflateSerializer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// One hour. Longer latencies are clamped to it.
const MAX_NANOS: u64 = 3_600_000_000_000;

/// A histogram of latencies.
#[derive(Clone, Debug, PartialEq)]
pub struct Latencies {
    histogram: Histogram<u64>,
}

/// The statistics that tables show, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// The number of samples.
    pub count: u64,
    /// The mean.
    pub mean_us: f64,
    /// The median.
    pub p50_us: f64,
    /// The 90th percentile.
    pub p90_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p999_us: f64,
    /// The 99.99th percentile.
    pub p9999_us: f64,
    /// The maximum.
    pub max_us: f64,
}

impl Summary {
    /// Mean, p50, p90, p99, p99.9, p99.99 and maximum, in microseconds. This is the column order of tables.
    pub(crate) fn times_us(&self) -> [f64; 7] {
        [self.mean_us, self.p50_us, self.p90_us, self.p99_us, self.p999_us, self.p9999_us, self.max_us]
    }
}

impl Latencies {
    /// An empty histogram.
    pub fn new() -> Latencies {
        Latencies { histogram: Histogram::new_with_bounds(1, MAX_NANOS, 3).expect("the bounds are valid") }
    }

    /// Records one sample.
    pub fn record(&mut self, latency: Duration) {
        self.record_many(latency, 1);
    }

    /// Records how long `call` takes, unless it fails.
    pub fn time<E>(&mut self, call: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let started = Instant::now();
        call().map(|()| self.record(started.elapsed()))
    }

    /// Records `count` equal samples.
    pub fn record_many(&mut self, latency: Duration, count: u64) {
        self.histogram.saturating_record_n(Latencies::nanos(latency), count);
    }

    /// Records (nanoseconds, count) pairs.
    pub(super) fn record_counts(&mut self, counts: impl IntoIterator<Item = (u64, u64)>) {
        counts.into_iter().for_each(|(nanos, count)| self.record_many(Duration::from_nanos(nanos), count));
    }

    /// The recorded value: at least one nanosecond, at most one hour.
    pub(crate) fn nanos(latency: Duration) -> u64 {
        u64::try_from(latency.as_nanos()).unwrap_or(MAX_NANOS).clamp(1, MAX_NANOS)
    }

    /// Removes all samples.
    pub fn clear(&mut self) {
        self.histogram.reset();
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &Latencies) {
        self.histogram.add(&other.histogram).expect("both have the same bounds");
    }

    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.histogram.len()
    }

    /// The latency at quantile `share`, from 0 to 1.
    pub fn quantile(&self, share: f64) -> Duration {
        Duration::from_nanos(self.histogram.value_at_quantile(share))
    }

    /// [`Latencies::quantile`] in microseconds.
    pub fn micros(&self, share: f64) -> f64 {
        self.histogram.value_at_quantile(share) as f64 / 1e3
    }

    /// The latencies at these quantiles, as text with a unit.
    pub fn texts<const N: usize>(&self, shares: [f64; N]) -> [String; N] {
        shares.map(|share| super::units::micros(self.micros(share)))
    }

    /// The maximum.
    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.histogram.max())
    }

    /// The statistics that tables show.
    pub fn summary(&self) -> Summary {
        Summary {
            count: self.count(),
            mean_us: self.histogram.mean() / 1e3,
            p50_us: self.micros(0.5),
            p90_us: self.micros(0.9),
            p99_us: self.micros(0.99),
            p999_us: self.micros(0.999),
            p9999_us: self.micros(0.9999),
            max_us: self.histogram.max() as f64 / 1e3,
        }
    }

    /// The underlying histogram, in nanoseconds.
    pub fn histogram(&self) -> &Histogram<u64> {
        &self.histogram
    }

    /// HdrHistogram's compressed V2 encoding in base64, as used in its logs.
    pub(crate) fn to_hdr(&self) -> String {
        let mut bytes = Vec::new();
        V2DeflateSerializer::new()
            .serialize(&self.histogram, &mut bytes)
            .expect("writing to a Vec cannot fail, and the counts of one run fit");
        STANDARD.encode(bytes)
    }

    /// Decodes the output of [`Latencies::to_hdr`] or of another implementation, or returns an error message.
    pub(crate) fn from_hdr(text: &str) -> Result<Latencies, String> {
        let bytes = STANDARD.decode(text).map_err(|error| format!("invalid base64: {error}"))?;
        let read: Histogram<u64> = HdrDeserializer::new()
            .deserialize(&mut &*bytes)
            .map_err(|error| format!("invalid histogram: {error}"))?;
        let mut latencies = Latencies::new();
        latencies.histogram.add(&read).map_err(|_| "latencies of more than an hour".to_owned())?;
        Ok(latencies)
    }
}

/// The JSON form: a summary for people and scripts, and the full histogram for plotters.
#[derive(Serialize, Deserialize)]
struct Serialized {
    #[serde(flatten)]
    summary: Summary,
    /// The output of [`Latencies::to_hdr`], in nanoseconds.
    hdr: String,
}

impl Serialize for Latencies {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Serialized { summary: self.summary(), hdr: self.to_hdr() }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Latencies {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Latencies, D::Error> {
        let written = Serialized::deserialize(deserializer)?;
        let latencies = Latencies::from_hdr(&written.hdr).map_err(serde::de::Error::custom)?;
        if latencies.count() != written.summary.count {
            let (count, held) = (written.summary.count, latencies.count());
            return Err(serde::de::Error::custom(format!(
                "count is {count}, but the histogram has {held} values"
            )));
        }
        Ok(latencies)
    }
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies::new()
    }
}

/// The median of repeated measurements.
///
/// The middle value, or the mean of the two middle values. `None` for empty input.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let (lower, upper) = (sorted.get(sorted.len().checked_sub(1)? / 2)?, sorted.get(sorted.len() / 2)?);
    Some(f64::midpoint(*lower, *upper))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> Latencies {
        let mut latencies = Latencies::new();
        for micros in 1..=10_000 {
            latencies.record(Duration::from_micros(micros));
        }
        latencies
    }

    #[test]
    fn summary_has_three_significant_digits() {
        let summary = some().summary();
        let near = |value: f64, expected: f64| (value / expected - 1.0).abs() < 1e-3;
        assert_eq!(summary.count, 10_000);
        assert!(near(summary.p50_us, 5_000.0) && near(summary.p99_us, 9_900.0), "{summary:?}");
        assert!(near(summary.p9999_us, 9_999.0) && near(summary.max_us, 10_000.0), "{summary:?}");
        assert!(near(summary.mean_us, 5_000.5), "{summary:?}");
    }

    #[test]
    fn round_trips_through_json() {
        let latencies = some();
        let json = serde_json::to_value(&latencies).unwrap();
        assert_eq!(json["count"], 10_000);
        assert_eq!(serde_json::from_value::<Latencies>(json.clone()).unwrap(), latencies);

        let mut forged = json.clone();
        forged["count"] = 9_999.into();
        assert!(
            serde_json::from_value::<Latencies>(forged).is_err(),
            "the count does not match the histogram"
        );
        let mut torn = json;
        torn["hdr"] = "HISTFAAA".into();
        assert!(serde_json::from_value::<Latencies>(torn).is_err());
    }

    #[test]
    fn clamps_out_of_range_latencies() {
        let mut latencies = Latencies::new();
        latencies.record(Duration::ZERO);
        latencies.record(Duration::from_secs(100_000));
        assert_eq!(latencies.count(), 2);
        assert!(latencies.max() >= Duration::from_secs(3_590));
        assert_eq!(Latencies::from_hdr(&latencies.to_hdr()).unwrap(), latencies);
    }

    #[test]
    fn handles_odd_even_and_empty_input() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 100.0]), Some(3.0));
        assert_eq!((median(&[7.0]), median(&[])), (Some(7.0), None));
    }
}
