//! The settings and their syntax, which is the same on the command line, in the control file and in reports.

use std::fmt;
use std::time::Duration;

use crate::error::{Error, Result};

/// The faults to inject. The default is none.
#[derive(Clone, Debug, PartialEq)]
pub struct Faults {
    /// Added to each operation that must reach the device.
    pub latency: Duration,
    /// Added to each sync and each durable write, on top of `latency`.
    pub sync_latency: Duration,
    /// Whether the device serves syncs and durable writes concurrently, as a network disk does. If not, each waits for
    /// the earlier ones.
    pub parallel_syncs: bool,
    /// Added to each read.
    pub read_latency: Duration,
    /// Bytes a second that are read.
    pub read_byte_rate: Option<f64>,
    /// A uniformly distributed extra delay of up to this much for each operation.
    pub jitter: Duration,
    /// Syncs and durable writes a second.
    pub sync_rate: Option<f64>,
    /// Syncs and durable writes a second while there is credit. Without it, credit is spent at any speed.
    pub sync_peak: Option<f64>,
    /// Bytes a second that reach the device.
    pub byte_rate: Option<f64>,
    /// Bytes a second while there is credit.
    pub byte_peak: Option<f64>,
    /// With a peak: how long full credit lasts at the peak. Without: the credit, in seconds at the rate.
    pub burst: Duration,
    /// Whether the credit is full at first. If not, it is used up.
    pub rested: bool,
    /// Writes and syncs stall for the last `length` of each period `every`.
    pub stall: Option<Stall>,
    /// Another process syncs on the same device, which serves syncs one at a time.
    pub neighbor: Option<Neighbor>,
    /// The fraction of syncs, from 0 to 1, that are acknowledged at once and not performed.
    pub drop_syncs: f64,
    /// The fraction of writes that are acknowledged and not performed, so that later reads return stale data.
    pub drop_writes: f64,
    /// The fraction of writes that fail with `EIO`.
    pub fail_writes: f64,
    /// The fraction of reads that return one wrong bit.
    pub corrupt_reads: f64,
    /// Whether writes with `O_DSYNC` or `RWF_DSYNC` are durable. The kernel leaves that to the FUSE daemon: if it
    /// ignores the flag, such a write returns at once and no sync follows.
    pub durable_writes: bool,
    /// Whether the device has no write cache, so that each direct write is a durable write.
    pub write_through: bool,
    /// Whether syncs also sync the backing files. If not, only the injected delay remains.
    pub backing_sync: bool,
    /// Seeds the jitter, the neighbor's arrivals and the choice of faulty operations.
    pub seed: u64,
}

/// A stall that repeats.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Stall {
    /// The length of a stall.
    pub length: Duration,
    /// The period.
    pub every: Duration,
}

/// Another process's syncs, which arrive independently of each other.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Neighbor {
    /// Syncs a second on average.
    pub rate: f64,
    /// How long the device is busy with each.
    pub service: Duration,
}

/// Each setting's name, an example and a description, for the help text.
pub const SETTINGS: &[(&str, &str, &str)] = &[
    ("latency", "2ms", "added to each operation that must reach the device"),
    ("sync-latency", "1ms", "added to each sync and durable write, on top of latency"),
    ("parallel-syncs", "no", "whether syncs are served concurrently, or one at a time"),
    ("read-latency", "200us", "added to each read"),
    ("read-byte-rate", "20MiB/s", "at most that many bytes are read"),
    ("jitter", "500us", "up to this much more, evenly distributed"),
    ("sync-rate", "100/s", "at most that many syncs and durable writes"),
    ("sync-peak", "500/s", "that many while there is credit"),
    ("byte-rate", "20MiB/s", "at most that many bytes reach the device"),
    ("byte-peak", "100MiB/s", "that many while there is credit"),
    ("burst", "30s", "how long full credit lasts at the peak, or without a peak the credit in seconds"),
    ("rested", "no", "whether the credit is full at first, or used up"),
    ("stall", "1s/10s", "stalls for 1 s of each 10 s, beginning 9 s from now"),
    ("neighbor", "200/s:3ms", "another process's syncs share the queue, each taking 3 ms"),
    ("drop-syncs", "1", "the share of syncs that are acknowledged and not done: 0 to 1"),
    ("drop-writes", "0.01", "the share of writes that are acknowledged and not done"),
    ("fail-writes", "0.01", "the share of writes that fail with EIO"),
    ("corrupt-reads", "0.01", "the share of reads that return one wrong bit"),
    ("durable-writes", "no", "whether writes with RWF_DSYNC are durable, or return at once as usual in FUSE"),
    ("write-through", "yes", "whether each direct write is a durable write, as on a cloud volume"),
    ("backing-sync", "no", "whether honored syncs sync the backing files too"),
    ("seed", "1", "decides jitter, the neighbor and which operations are faulty"),
];

impl Default for Faults {
    fn default() -> Self {
        Faults {
            latency: Duration::ZERO,
            sync_latency: Duration::ZERO,
            parallel_syncs: true,
            read_latency: Duration::ZERO,
            read_byte_rate: None,
            jitter: Duration::ZERO,
            sync_rate: None,
            sync_peak: None,
            byte_rate: None,
            byte_peak: None,
            burst: Duration::ZERO,
            rested: true,
            stall: None,
            neighbor: None,
            drop_syncs: 0.0,
            drop_writes: 0.0,
            fail_writes: 0.0,
            corrupt_reads: 0.0,
            durable_writes: true,
            write_through: false,
            backing_sync: true,
            seed: 1,
        }
    }
}

impl Faults {
    /// Changes one setting. `none` removes a limit, stall or neighbor.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let wrong = |why: &str| Error::Setting(format!("{name} {value}: {why}"));
        let time = || duration(value).ok_or_else(|| wrong("is not a duration like 2ms"));
        let limit = || match value {
            "none" => Ok(None),
            _ => rate(value).map(Some).ok_or_else(|| wrong("is not a rate like 100/s or 20MiB/s")),
        };
        let choice = || match value {
            "yes" => Ok(true),
            "no" => Ok(false),
            _ => Err(wrong("is neither yes nor no")),
        };
        let share = || {
            let share = value.parse().ok().filter(|share: &f64| (0.0..=1.0).contains(share));
            share.ok_or_else(|| wrong("is not a share from 0 to 1"))
        };
        let mut next = self.clone();
        match name {
            "latency" => next.latency = time()?,
            "sync-latency" => next.sync_latency = time()?,
            "parallel-syncs" => next.parallel_syncs = choice()?,
            "read-latency" => next.read_latency = time()?,
            "read-byte-rate" => next.read_byte_rate = limit()?,
            "jitter" => next.jitter = time()?,
            "sync-rate" => next.sync_rate = limit()?,
            "sync-peak" => next.sync_peak = limit()?,
            "byte-rate" => next.byte_rate = limit()?,
            "byte-peak" => next.byte_peak = limit()?,
            "burst" => next.burst = time()?,
            "rested" => next.rested = choice()?,
            "stall" if value == "none" => next.stall = None,
            "stall" => {
                let parts = value.split_once('/').and_then(|(a, b)| Some((duration(a)?, duration(b)?)));
                let (length, every) = parts.ok_or_else(|| wrong("is not a stall like 1s/10s"))?;
                if length.is_zero() || length >= every {
                    return Err(wrong("a stall must be shorter than its period"));
                }
                next.stall = Some(Stall { length, every });
            }
            "neighbor" if value == "none" => next.neighbor = None,
            "neighbor" => {
                let parts = value.split_once(':').and_then(|(a, b)| Some((rate(a)?, duration(b)?)));
                let (rate, service) = parts.ok_or_else(|| wrong("is not a neighbor like 200/s:3ms"))?;
                if rate * service.as_secs_f64() > 0.95 {
                    return Err(wrong("keeps the device busy for more than 95 % of the time"));
                }
                next.neighbor = Some(Neighbor { rate, service });
            }
            "drop-syncs" => next.drop_syncs = share()?,
            "drop-writes" => next.drop_writes = share()?,
            "fail-writes" => next.fail_writes = share()?,
            "corrupt-reads" => next.corrupt_reads = share()?,
            "durable-writes" => next.durable_writes = choice()?,
            "write-through" => next.write_through = choice()?,
            "backing-sync" => next.backing_sync = choice()?,
            "seed" => next.seed = value.parse().map_err(|_| wrong("is not a number"))?,
            _ => return Err(Error::Setting(format!("{name} is not a setting"))),
        }
        *self = next;
        Ok(())
    }
}

impl fmt::Display for Faults {
    /// Writes lines that [`Faults::set`] accepts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = |rate: Option<f64>| rate.map_or("none".to_owned(), |rate| format!("{rate}/s"));
        writeln!(f, "latency {:?}", self.latency)?;
        writeln!(f, "sync-latency {:?}", self.sync_latency)?;
        writeln!(f, "read-latency {:?}", self.read_latency)?;
        writeln!(f, "read-byte-rate {}", limit(self.read_byte_rate))?;
        writeln!(f, "jitter {:?}", self.jitter)?;
        writeln!(f, "sync-rate {}", limit(self.sync_rate))?;
        writeln!(f, "sync-peak {}", limit(self.sync_peak))?;
        writeln!(f, "byte-rate {}", limit(self.byte_rate))?;
        writeln!(f, "byte-peak {}", limit(self.byte_peak))?;
        writeln!(f, "burst {:?}", self.burst)?;
        match self.stall {
            Some(Stall { length, every }) => writeln!(f, "stall {length:?}/{every:?}")?,
            None => writeln!(f, "stall none")?,
        }
        match self.neighbor {
            Some(Neighbor { rate, service }) => writeln!(f, "neighbor {rate}/s:{service:?}")?,
            None => writeln!(f, "neighbor none")?,
        }
        writeln!(f, "drop-syncs {}", self.drop_syncs)?;
        writeln!(f, "drop-writes {}", self.drop_writes)?;
        writeln!(f, "fail-writes {}", self.fail_writes)?;
        writeln!(f, "corrupt-reads {}", self.corrupt_reads)?;
        let choice = |yes| if yes { "yes" } else { "no" };
        writeln!(f, "durable-writes {}", choice(self.durable_writes))?;
        writeln!(f, "parallel-syncs {}", choice(self.parallel_syncs))?;
        writeln!(f, "rested {}", choice(self.rested))?;
        writeln!(f, "write-through {}", choice(self.write_through))?;
        writeln!(f, "backing-sync {}", choice(self.backing_sync))?;
        writeln!(f, "seed {}", self.seed)
    }
}

/// Splits a text into its number and its unit.
fn split(text: &str) -> Option<(f64, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number = text[..end].parse().ok()?;
    Some((number, &text[end..]))
}

fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = split(text)?;
    let seconds = match unit {
        // `Duration`'s `Debug` writes microseconds with the Greek letter.
        "ns" => number * 1e-9,
        "us" | "\u{b5}s" => number * 1e-6,
        "ms" => number * 1e-3,
        "s" => number,
        "m" => number * 60.0,
        "" if number == 0.0 => 0.0,
        _ => return None,
    };
    Duration::try_from_secs_f64(seconds).ok()
}

fn rate(text: &str) -> Option<f64> {
    let (number, unit) = split(text.strip_suffix("/s").unwrap_or(text))?;
    let factor = match unit {
        "" => 1.0,
        "KiB" => 1024.0,
        "MiB" => 1024.0 * 1024.0,
        "GiB" => 1024.0 * 1024.0 * 1024.0,
        _ => return None,
    };
    Some(number * factor).filter(|rate| *rate > 0.0)
}

/// Parses a size like `64MiB`.
pub(crate) fn size(text: &str) -> Option<u64> {
    if text.contains('/') {
        return None;
    }
    rate(text).map(|bytes| bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displayed_settings_parse_back() {
        let mut faults = Faults::default();
        for (name, example, _) in SETTINGS {
            faults.set(name, example).unwrap_or_else(|error| panic!("{error}"));
        }
        assert_eq!(faults.latency, Duration::from_millis(2));
        assert_eq!(faults.byte_rate, Some(20.0 * 1024.0 * 1024.0));
        let mut again = Faults::default();
        for line in faults.to_string().lines() {
            let (name, value) = line.split_once(' ').unwrap();
            again.set(name, value).unwrap();
        }
        assert_eq!(again, faults);
    }

    #[test]
    fn rejects_invalid_settings_and_changes_nothing() {
        let mut faults = Faults::default();
        for (name, value) in [
            ("latency", "2"),
            ("latency", "-2ms"),
            ("latency", ""),
            ("latency", "1e400s"),
            ("sync-rate", "0/s"),
            ("sync-rate", "nan"),
            ("stall", "10s/1s"),
            ("stall", "1s"),
            ("neighbor", "1000/s:3ms"),
            ("drop-syncs", "2"),
            ("backing-sync", "maybe"),
            ("speed", "1"),
        ] {
            assert!(faults.set(name, value).is_err(), "{name} {value}");
        }
        assert_eq!(faults, Faults::default());
    }
}
