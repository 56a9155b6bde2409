//! The puts of both checks: random fixed-size keys under a prefix, with values of zeros.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::etcdserverpb::PutRequest;
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::calls::{CallResult, CallSource, NextCall};
use crate::client::Method;
use crate::error::{Error, Result};
use crate::measure::{Latencies, Progress, Summary, units};

/// When puts are sent, and when they stop.
pub(super) enum Pace {
    /// One put per interval until the deadline.
    Every { interval: Duration, until: Instant },
    /// This many puts, each as soon as a client is idle.
    Total(u64),
}

pub(super) struct Puts<'a> {
    request: PutRequest,
    prefix: &'a str,
    key: Vec<u8>,
    random: ChaCha8Rng,
    pace: Pace,
    /// Puts that are later than this are skipped.
    max_lag: Duration,
    begun: Instant,
    due: Instant,
    sent: u64,
    /// The due time of each client's current put.
    intended: Vec<Instant>,
    progress: &'a mut Progress,
    pub(super) stats: PutStats,
}

#[derive(Default)]
pub(super) struct PutStats {
    /// Measured from when a put was sent. etcd's check uses this latency.
    pub(super) latencies: Latencies,
    /// Measured from when a put was due. A user would see this latency.
    intended: Latencies,
    /// Puts that were due but never sent, because the queue (one slot per client) was full.
    skipped: u64,
    pub(super) errors: BTreeMap<String, u64>,
    /// From the first put to the last response.
    pub(super) duration: Duration,
    /// The failure with which a connection was first lost.
    lost: Option<String>,
}

impl<'a> Puts<'a> {
    /// `key_bytes` excludes the prefix.
    pub(super) fn new(
        prefix: &'a str,
        (key_bytes, value_bytes): (usize, usize),
        clients: usize,
        pace: Pace,
        progress: &'a mut Progress,
    ) -> Puts<'a> {
        let now = Instant::now();
        let max_lag = match &pace {
            // etcd's request queue has one slot per client.
            Pace::Every { interval, .. } => *interval * u32::try_from(clients).unwrap_or(u32::MAX),
            Pace::Total(_) => Duration::MAX,
        };
        // The keys must differ from those of an earlier, interrupted check.
        let seed = std::time::SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_nanos() as u64);
        Puts {
            request: PutRequest { value: vec![0; value_bytes].into(), ..PutRequest::default() },
            prefix,
            key: vec![0; key_bytes],
            random: ChaCha8Rng::seed_from_u64(seed),
            pace,
            max_lag,
            begun: now,
            due: now,
            sent: 0,
            intended: vec![now; clients],
            progress,
            stats: PutStats::default(),
        }
    }

    fn write(&mut self, message: &mut Vec<u8>) {
        // Encoded like Go's `binary.PutVarint`: at most ten bytes, and the rest stay zero.
        let mut number = self.random.random::<u64>();
        for byte in self.key.iter_mut().take(10) {
            *byte = number as u8 & 0x7f | if number >= 0x80 { 0x80 } else { 0 };
            number >>= 7;
        }
        self.request.key = [self.prefix.as_bytes(), &self.key].concat().into();
        self.request.encode(message).expect("writing to a Vec cannot fail");
        self.sent += 1;
    }
}

impl CallSource for Puts<'_> {
    fn next(&mut self, client: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if self.stats.lost.is_some() {
            return Ok(NextCall::End);
        }
        let share = match self.pace {
            Pace::Every { until, .. } if now >= until => return Ok(NextCall::End),
            Pace::Total(total) if self.sent >= total => return Ok(NextCall::End),
            Pace::Every { until, .. } => {
                (now - self.begun).as_secs_f64() / (until - self.begun).as_secs_f64()
            }
            Pace::Total(total) => self.sent as f64 / total as f64,
        };
        let latencies = &self.stats.latencies;
        self.progress.update_text(share, || {
            let p99 = units::micros(latencies.micros(0.99));
            format!("{} puts, p99 {p99}", units::number(latencies.count() as f64))
        });
        self.intended[client] = now;
        if let Pace::Every { interval, .. } = self.pace {
            if self.due > now {
                return Ok(NextCall::At(self.due));
            }
            let late = now - self.due;
            if late > self.max_lag {
                // Skip whole intervals, so that the due times stay on their grid.
                let skipped = ((late - self.max_lag).as_nanos()).div_ceil(interval.as_nanos().max(1));
                let skipped = u32::try_from(skipped).unwrap_or(u32::MAX);
                self.stats.skipped += u64::from(skipped);
                self.due += interval * skipped;
            }
            self.intended[client] = self.due;
            self.due += interval;
        }
        self.write(message);
        Ok(NextCall::Call(Method::Put))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        let stats = &mut self.stats;
        stats.duration = done.at - self.begun;
        match done.response {
            Ok(_) => {
                stats.latencies.record(done.at - done.sent);
                stats.intended.record(done.at.saturating_duration_since(self.intended[done.client]));
            }
            Err(failure) => {
                if failure.is_lost() {
                    stats.lost.get_or_insert(failure.to_string());
                }
                *stats.errors.entry(failure.to_string()).or_default() += 1;
            }
        }
        Ok(())
    }
}

impl PutStats {
    /// An error if the server was lost.
    pub(super) fn lost(&self) -> Option<Error> {
        let (why, count) = (self.lost.as_ref()?, units::number(self.latencies.count() as f64));
        Some(Error::ServerLost(format!(
            "the server was lost after {count} puts: {why}; the results are partial"
        )))
    }

    /// The throughput from the first put to the last response.
    pub(super) fn per_second(&self) -> f64 {
        self.latencies.count() as f64 / self.duration.as_secs_f64().max(1e-9)
    }

    /// The standard deviation of the latencies, in seconds.
    pub(super) fn deviation(&self) -> f64 {
        self.latencies.histogram().stdev() / 1e9
    }

    /// A line with the percentiles, which etcd's output lacks.
    pub(super) fn percentiles(&self) -> String {
        let text = |summary: Summary| {
            let named = [
                ("p50", summary.p50_us),
                ("p90", summary.p90_us),
                ("p99", summary.p99_us),
                ("p99.9", summary.p999_us),
                ("longest", summary.max_us),
            ];
            named.map(|(name, us)| format!("{name} {}", units::micros(us))).join(", ")
        };
        let mut message = format!(
            "{} puts: {}; from when they were due: {}",
            units::number(self.latencies.count() as f64),
            text(self.latencies.summary()),
            text(self.intended.summary())
        );
        if self.skipped > 0 {
            let skipped = units::number(self.skipped as f64);
            message.push_str(&format!(
                "; another {skipped} puts were skipped because all clients were busy and the queue was full"
            ));
        }
        message
    }

    /// etcd's error lines. Empty if there were no errors.
    pub(super) fn error_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.errors.is_empty() {
            lines.push("FAIL: too many errors".to_owned());
            lines.extend(self.errors.iter().map(|(what, count)| format!("FAIL: ERROR({what}) -> {count}")));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_random_and_of_one_length() {
        let mut progress = Progress::silent();
        let mut puts = Puts::new("/p/", (256, 10), 2, Pace::Total(3), &mut progress);
        let mut keys = Vec::new();
        loop {
            let mut message = Vec::new();
            match puts.next(0, Instant::now(), &mut message).unwrap() {
                NextCall::Call(Method::Put) => keys.push(PutRequest::decode(&message[..]).unwrap().key),
                NextCall::End => break,
                _ => panic!("a closed loop never waits"),
            }
        }
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 3);
        assert!(keys.iter().all(|key| key.starts_with(b"/p/") && key.len() == 3 + 256));
    }

    #[test]
    fn keeps_the_rate_and_limits_the_lag() {
        let mut progress = Progress::silent();
        let interval = Duration::from_millis(10);
        let pace = Pace::Every { interval, until: Instant::now() + Duration::from_secs(100) };
        let mut puts = Puts::new("/p/", (256, 10), 3, pace, &mut progress);
        let begun = puts.begun;
        let mut count = |at: u64| {
            let mut calls = 0;
            while let NextCall::Call(_) =
                puts.next(0, begun + Duration::from_millis(at), &mut Vec::new()).unwrap()
            {
                calls += 1;
            }
            calls
        };
        assert_eq!([count(0), count(9), count(10), count(25)], [1, 0, 1, 1]);
        // After a one-second stall, the three queued puts and the current one are sent.
        assert_eq!(count(1030), 4);
        assert_eq!(count(1040), 1);
        // The puts due from 30 to 990 ms were skipped. Those from 1000 to 1030 ms were sent.
        assert_eq!(puts.stats.skipped, 97);
        let message = PutStats { skipped: 97, ..PutStats::default() }.percentiles();
        assert!(message.contains("another 97 puts were skipped"), "{message}");
        assert!(!PutStats::default().percentiles().contains("skipped"));
    }

    #[test]
    fn computes_the_standard_deviation() {
        let mut stats = PutStats::default();
        (1..=3).for_each(|seconds| stats.latencies.record(Duration::from_secs(seconds)));
        assert!((stats.deviation() - (2.0f64 / 3.0).sqrt()).abs() < 1e-3);
    }
}
