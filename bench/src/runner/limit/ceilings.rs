//! What a device does without the engine, and which of these measurements a rate is compared with.

use serde::{Deserialize, Serialize};

use crate::measure::units::bytes;
use crate::measure::{BLOCK, Latencies};
use crate::runner::counters::{Counters, LOG, ratio};
use crate::runner::series::{self, FALL_SHARE, Fall, Point};

/// A ceiling that is exceeded by more than this was no ceiling, or the device has changed.
pub(super) const MAX_EVIDENCE_SHARE: f64 = 1.3;
/// A repeated ceiling that is below this share of the best shows that the device has become slower.
pub(crate) const SLOWER_SHARE: f64 = 0.7;
/// A shorter sample may have only the burst that a throttle allows.
const MIN_SAMPLE_SECONDS: f64 = 0.25;
/// Samples within this share of the rate during a fall belong to it.
const MAX_LEVEL_DIFFERENCE: f64 = 0.4;
/// See [`Ceilings::is_fixed_cost`].
const MAX_BYTES_SHARE: f64 = 0.4;
/// A device has become slower if its ceilings explain less than this share of its busy time.
const MIN_EXPLAINED_SHARE: f64 = 1.0 / 3.0;

/// What kept a rate from being higher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    /// The bytes that the device transfers in a second.
    DeviceBytes,
    /// The requests to write that the device takes in a second.
    DeviceWrites,
    /// The time or the rate of the device's syncs.
    DeviceSyncs,
    /// The time or the rate of the device's small reads.
    DeviceReads,
    /// The processors, or the one that runs a serial stage.
    Cpu,
    /// A cgroup's limit on I/O or on CPU time.
    Cgroup,
    /// A stage of the store that waits for the device, without reaching a ceiling.
    Stage,
    /// The evidence points to none of these, or to several.
    #[default]
    Unknown,
}

impl Limit {
    /// For example `the device's bytes`.
    pub fn name(self) -> &'static str {
        match self {
            Limit::DeviceBytes => "the device's bytes",
            Limit::DeviceWrites => "the device's writes",
            Limit::DeviceSyncs => "the device's syncs",
            Limit::DeviceReads => "the device's reads",
            Limit::Cpu => "the CPU",
            Limit::Cgroup => "a cgroup",
            Limit::Stage => "a waiting stage",
            Limit::Unknown => "unknown",
        }
    }
}

/// What the device does without the engine, under one load.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ceiling {
    /// The kind of operation.
    pub load: DeviceLoad,
    /// The size of an operation.
    pub block_bytes: u64,
    /// The operations in flight.
    pub depth: usize,
    /// When it was measured, in seconds since the start of the run, if it repeats an earlier ceiling.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeated_at: Option<f64>,
    /// The length of the measurement.
    pub seconds: f64,
    /// The rate of operations.
    pub operations_per_second: f64,
    /// The rate of their bytes.
    pub bytes_per_second: f64,
    /// Of one operation.
    pub latency: Latencies,
    /// What the device did meanwhile. `None` if it has no counters.
    pub device: Option<Traffic>,
    /// What kept the rate from being higher. A cgroup or the CPU can keep a load from reaching the device's limit.
    pub limit: Limit,
    /// Whether it has reached a limit of the device. Which one follows from all ceilings of the run.
    #[serde(skip)]
    pub is_of_device: bool,
}

/// The operations of a [`Ceiling`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceLoad {
    /// Direct overwrites in order. Those of one block have `RWF_DSYNC`, and `fdatasync` follows the larger ones.
    #[default]
    DurableWrite,
    /// Direct overwrites at random offsets, without a sync.
    RandomWrite,
    /// Direct reads at random offsets.
    RandomRead,
}

impl Ceiling {
    /// For example `random reads of 4 KiB`.
    pub fn name(&self) -> String {
        let operations = match self.load {
            DeviceLoad::DurableWrite => "durable writes",
            DeviceLoad::RandomWrite => "random writes",
            DeviceLoad::RandomRead => "random reads",
        };
        let time = self.repeated_at.map_or(String::new(), |at| format!(" at second {at:.0}"));
        format!("{operations} of {}{time}", bytes(self.block_bytes))
    }

    pub(crate) fn is_large(&self) -> bool {
        self.block_bytes > BLOCK as u64
    }

    /// A mirror or a file system can multiply the bytes, so a row is compared with what the device has counted.
    pub(crate) fn device_bytes_per_second(&self) -> f64 {
        self.device.map_or(self.bytes_per_second, |device| match self.load {
            DeviceLoad::RandomRead => device.read_bytes_per_second,
            _ => device.written_bytes_per_second,
        })
    }
}

/// The device's own counts during a measurement.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// Bytes written.
    pub written_bytes_per_second: f64,
    /// Bytes read.
    pub read_bytes_per_second: f64,
    /// Requests to write.
    pub writes_per_second: f64,
    /// Requests to read.
    pub reads_per_second: f64,
    /// Flushes of its cache. `None` if the kernel does not count them.
    pub flushes_per_second: Option<f64>,
}

impl Traffic {
    pub(crate) fn of(counters: &Counters) -> Option<Traffic> {
        let rate = |count| counters.per_second(count);
        counters.device.map(|device| Traffic {
            written_bytes_per_second: rate(counters.written_bytes),
            read_bytes_per_second: rate(counters.read_bytes),
            writes_per_second: rate(device.writes),
            reads_per_second: rate(device.reads),
            flushes_per_second: device.flushes.map(rate),
        })
    }

    /// Without those that only flush.
    pub(crate) fn data_writes_per_second(self) -> f64 {
        (self.writes_per_second - self.flushes_per_second.unwrap_or(0.0)).max(0.0)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ceilings {
    pub(crate) all: Vec<Ceiling>,
    /// The sum of the shares that large reads and writes reach together: 1 if they share the device's bytes, and 2 if
    /// they do not affect each other.
    pub(crate) mixed_load: Option<f64>,
}

impl Ceilings {
    /// The one with the most bytes among those that `is_wanted`.
    pub(crate) fn best(&self, is_wanted: impl Fn(&Ceiling) -> bool) -> Option<&Ceiling> {
        let wanted = self.all.iter().filter(|it| is_wanted(it));
        wanted.max_by(|one, other| one.bytes_per_second.total_cmp(&other.bytes_per_second))
    }

    /// That of single blocks at this depth.
    pub(crate) fn small(&self, load: DeviceLoad, depth: usize) -> Option<&Ceiling> {
        self.best(|it| it.load == load && !it.is_large() && it.depth == depth)
    }

    pub(crate) fn large(&self, load: DeviceLoad) -> Option<&Ceiling> {
        self.best(|it| it.load == load && it.is_large())
    }

    /// The ceiling at the time of `period`: `best`, unless a repetition next to it was much slower and explains `rate`.
    pub(super) fn during<'c>(
        &'c self,
        best: &'c Ceiling,
        period: &Counters,
        rate: f64,
        rate_of: impl Fn(&Ceiling) -> f64,
    ) -> &'c Ceiling {
        let shape = |it: &Ceiling| (it.load, it.block_bytes, it.depth);
        let same = Vec::from_iter(self.all.iter().filter(|it| shape(it) == shape(best)));
        let (before, after) = same.split_at(same.partition_point(|it| it.repeated_at <= Some(period.start)));
        let is_slower = |it: &&&Ceiling| rate_of(it) < SLOWER_SHARE * rate_of(best);
        // The device may have become slower only after a measurement that did not wait for it.
        let has_waited = period.stages.values().any(|stage| stage.waiting_seconds >= period.seconds / 2.0);
        let later = after.iter().take_while(is_slower).filter(|_| has_waited);
        let slower = before.last().filter(is_slower).into_iter().chain(later);
        let slower = slower.max_by(|one, other| rate_of(one).total_cmp(&rate_of(other)));
        slower.filter(|it| rate <= MAX_EVIDENCE_SHARE * rate_of(it)).unwrap_or(&best)
    }

    /// Whether the bytes of small operations explain only a minor part of their time.
    pub(crate) fn is_fixed_cost(&self, small: &Ceiling) -> bool {
        let load = if small.load == DeviceLoad::RandomRead { small.load } else { DeviceLoad::DurableWrite };
        let large = self.large(load).map_or(0.0, Ceiling::device_bytes_per_second);
        ratio(small.device_bytes_per_second(), large) <= MAX_BYTES_SHARE
    }

    /// The periods in which the device was far slower than its ceilings, with rates in bytes a second. `load` selects the
    /// samples that mostly write, or those that only read.
    ///
    /// The loads of a run differ, so their rates cannot be compared. But each sample has the time that its requests would
    /// take one after another at the ceilings, and the time that they did take.
    pub(crate) fn falls(&self, series: &[Counters], load: DeviceLoad) -> Vec<Fall> {
        let Some(ceiling) = self.large(load).map(Ceiling::device_bytes_per_second) else { return Vec::new() };
        let is_read = load == DeviceLoad::RandomRead;
        let is_wanted = |it: &&Counters| {
            let (writing, reading) = self.serial_seconds(it);
            if is_read {
                it.read_bytes > 20.0 * it.written_bytes
            } else {
                reading <= writing.max(0.1 * it.seconds)
            }
        };
        let point = |it: &Counters| {
            let waiting = it.stages.values().map(|stage| stage.waiting_seconds).fold(0.0, f64::max);
            let busy = it.device.map_or(0.0, |device| device.busy_seconds).max(waiting);
            let (writing, reading) = self.serial_seconds(it);
            let explained = if busy < it.seconds / 2.0 { 1.0 } else { ratio(writing + reading, busy) };
            let rate = (explained * FALL_SHARE / MIN_EXPLAINED_SHARE).min(1.0);
            Point { start: it.start, seconds: it.seconds, rate }
        };
        let wanted = || series.iter().filter(is_wanted);
        let mut points = vec![Point { start: 0.0, seconds: 0.0, rate: 1.0 }; 2];
        points.extend(wanted().map(point));
        let bytes_per_second =
            |it: &Counters| it.per_second(if is_read { it.read_bytes } else { it.written_bytes });
        let between = |from: f64, to: Option<f64>| {
            wanted().filter(move |it| (from..to.unwrap_or(f64::MAX)).contains(&it.start))
        };
        let mut falls = series::falls(&points, |_| 0.0);
        for fall in &mut falls {
            let total = Counters::sum(between(fall.from_seconds, fall.to_seconds));
            (fall.before, fall.during) = (ceiling, bytes_per_second(&total));
            // Many small requests can explain a sample that already had the same few bytes.
            let is_same =
                |it: &&Counters| (bytes_per_second(it) / fall.during - 1.0).abs() <= MAX_LEVEL_DIFFERENCE;
            let earlier = series
                .iter()
                .rev()
                .filter(|it| it.start < fall.from_seconds && it.seconds >= MIN_SAMPLE_SECONDS);
            fall.from_seconds = earlier.take_while(is_same).last().map_or(fall.from_seconds, |it| it.start);
        }
        // A load of small requests does not notice a lack of bytes, so only more bytes show a recovery.
        let has_recovered = |fall: &Fall, until| {
            let mut later = between(fall.to_seconds.unwrap_or(f64::MAX), until);
            later.any(|it| {
                it.seconds >= MIN_SAMPLE_SECONDS && bytes_per_second(it) > fall.during / MIN_EXPLAINED_SHARE
            })
        };
        falls.dedup_by(|later, fall| {
            let is_same = !has_recovered(fall, Some(later.from_seconds));
            if is_same {
                fall.to_seconds = fall.to_seconds.zip(later.to_seconds).map(|(one, other)| one.max(other));
            }
            is_same
        });
        falls.iter_mut().filter(|fall| !has_recovered(fall, None)).for_each(|fall| fall.to_seconds = None);
        falls
    }

    /// The time that the writes and the reads of a sample take at the ceilings, with one request in flight.
    fn serial_seconds(&self, sample: &Counters) -> (f64, f64) {
        let bytes = |load| self.large(load).map(Ceiling::device_bytes_per_second);
        let write_rate = bytes(DeviceLoad::DurableWrite).unwrap_or(0.0);
        let rate = |load| self.small(load, 1).map(|it| it.operations_per_second);
        let sync_rate = rate(DeviceLoad::DurableWrite).unwrap_or(0.0);
        let time = |count, load| ratio(count, rate(load).unwrap_or(sync_rate));
        let requests = sample.device.unwrap_or_default();
        let syncs = requests.flushes.unwrap_or(0.0).max(sample.stage(LOG).count);
        (
            ratio(sample.written_bytes, write_rate)
                + ratio(syncs, sync_rate)
                + time(requests.writes, DeviceLoad::RandomWrite),
            ratio(sample.read_bytes, bytes(DeviceLoad::RandomRead).unwrap_or(write_rate))
                + time(requests.reads, DeviceLoad::RandomRead),
        )
    }
}
