//! The results of `endure`. Older reports lack the fields that are optional or have a default.

mod level;
mod page;
mod sentences;

use bench::measure::{Latencies, Summary};
use serde::{Deserialize, Serialize};

use crate::phase::Program;
pub(crate) use level::{Level, MIN_SAMPLE_SHARE, Sample, cache_end, is_at_rate, last, rate};
pub(crate) use page::sections;
pub(crate) use sentences::{AMPLIFICATION_NOTE, lines, years_text};

const MIB: f64 = (1 << 20) as f64;
/// The points of a curve: about so many for its time, or for its bytes.
const POINTS: f64 = 100.0;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Endurance {
    pub(crate) loads: Vec<LoadResult>,
    pub(crate) wear: Vec<Wear>,
    /// The terabytes written for which the drive is rated.
    pub(crate) tbw: Option<f64>,
    pub(crate) files: Option<TestFiles>,
    /// By rising rate of writes.
    #[serde(default)]
    pub(crate) reads: Vec<Reads>,
    /// A sentence, if the writes without syncs may not be those of the device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) write_doubt: Option<String>,
    /// A sentence, if the reads may not be those of the device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) read_doubt: Option<String>,
    /// The drive's own count for its whole life, before and after the run.
    pub(crate) drive_written_bytes: Option<[u64; 2]>,
}

/// The files of a complete fill.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct TestFiles {
    pub(crate) bytes: u64,
    /// How full the file system was with them. `None` without `--fill`.
    pub(crate) fill_percent: Option<f64>,
}

/// Random reads beside random overwrites.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Reads {
    /// The intended share of the full rate of writes.
    pub(crate) share: f64,
    pub(crate) written_bytes_per_second: f64,
    pub(crate) latency: Summary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Load {
    /// Durable writes of 1 MiB, which use up an SLC cache or a credit of throughput.
    Bytes,
    /// Durable writes of 4 KiB, which use up a credit of operations.
    Syncs,
    /// Random overwrites without syncs, which make an SSD collect garbage.
    Random,
    /// Writes of 1 MiB without syncs, which create the files to overwrite.
    #[value(skip)]
    Fill,
}

impl Load {
    pub(crate) fn is_durable(self) -> bool {
        matches!(self, Load::Bytes | Load::Syncs)
    }

    pub(crate) fn default_write_bytes(self) -> u64 {
        match self {
            Load::Bytes | Load::Fill => 1 << 20,
            Load::Syncs | Load::Random => 4 << 10,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LoadResult {
    pub(crate) load: Load,
    pub(crate) writers: usize,
    pub(crate) block_bytes: Option<u64>,
    /// Whether the writes bypassed the page cache.
    pub(crate) direct: Option<bool>,
    pub(crate) ended_by: Option<EndedBy>,
    /// Garbage collection may begin only after so many bytes, so no earlier level is steady.
    #[serde(default)]
    pub(crate) min_steady_bytes: u64,
    pub(crate) level: Level,
    pub(crate) cache_bytes: Option<u64>,
    pub(crate) recovery: Option<Recovery>,
    pub(crate) latencies: Option<Latencies>,
    /// Of about the last fifth of the time.
    pub(crate) last_latencies: Option<Latencies>,
    pub(crate) samples: Vec<Sample>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EndedBy {
    /// The rate was steady, or the fill was complete.
    Done,
    Budget,
    Time,
    /// A signal or an error.
    Stopped,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Recovery {
    pub(crate) rest_seconds: f64,
    /// The part of the credit that was back.
    pub(crate) share: f64,
    /// If not, the budget or the time ended before the credit, and `share` is a lower bound.
    pub(crate) complete: bool,
}

/// What a program writes under the load of the verdict.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Wear {
    pub(crate) program: String,
    pub(crate) gigabytes_per_day: f64,
    /// If not, the file system's metadata is missing.
    pub(crate) counted_by_device: bool,
    pub(crate) years: Option<f64>,
}

impl Endurance {
    /// The first of these loads that has written something.
    pub(crate) fn first_of(&self, loads: &[Load]) -> Option<&LoadResult> {
        loads
            .iter()
            .find_map(|load| self.loads.iter().find(|one| one.load == *load && !one.samples.is_empty()))
    }

    /// The load that gives the steady rate.
    pub(crate) fn main_load(&self) -> Option<&LoadResult> {
        self.first_of(&[Load::Random, Load::Bytes, Load::Syncs])
    }

    /// The load that gives the steady IOPS. Small writes come first.
    pub(crate) fn iops_load(&self) -> Option<&LoadResult> {
        self.first_of(&[Load::Random, Load::Syncs, Load::Bytes])
    }

    /// The load that gives the size of the cache.
    pub(crate) fn sequential_load(&self) -> Option<&LoadResult> {
        self.first_of(&[Load::Fill, Load::Bytes])
    }

    /// `None` if the end of a cache was not seen.
    pub(crate) fn cache_bytes(&self) -> Option<u64> {
        self.sequential_load()?.cache()
    }

    pub(crate) fn years(&self, program: Program) -> Option<f64> {
        self.wear.iter().find(|wear| wear.program == program.name())?.years
    }

    pub(crate) fn has_years(&self) -> bool {
        self.wear.iter().any(|wear| wear.years.is_some())
    }

    fn temperatures(&self) -> impl Iterator<Item = f64> {
        self.loads.iter().flat_map(|load| &load.samples).filter_map(|sample| sample.celsius)
    }
}

impl LoadResult {
    pub(crate) fn write_bytes(&self) -> u64 {
        self.block_bytes.unwrap_or(self.load.default_write_bytes())
    }

    pub(crate) fn written_bytes(&self) -> f64 {
        last(&self.samples).writes * self.write_bytes() as f64
    }

    pub(crate) fn steady_bytes_per_second(&self) -> Option<f64> {
        self.level.steady.then(|| self.level.writes_per_second * self.write_bytes() as f64)
    }

    fn cache(&self) -> Option<u64> {
        let is_old_report = self.ended_by.is_none();
        let fall = self.level.fall.filter(|_| is_old_report && self.load == Load::Bytes);
        self.cache_bytes.or(fall.map(|at| (at.writes * MIB) as u64))
    }

    /// The MiB a second against the bytes written, from 0 and in units of `unit_bytes`.
    pub(crate) fn curve(&self, unit_bytes: f64) -> Vec<(f64, f64)> {
        let size = self.write_bytes() as f64;
        let mut points = Vec::new();
        for (before, end) in self.intervals() {
            let rate = (end.writes - before.writes) * size / MIB / (end.seconds - before.seconds);
            if points.is_empty() {
                points.push((0.0, rate));
            }
            points.push((end.writes * size / unit_bytes, rate));
        }
        points
    }

    /// The samples at the start and the end of each point of a chart. The second has the longest latency between them.
    fn intervals(&self) -> Vec<(Sample, Sample)> {
        let all = last(&self.samples);
        // Concurrent writes often complete together, so the rate of a few says little.
        let min_writes = (4.0 * self.writers as f64).min(all.writes / 4.0);
        let (mut intervals, mut before, mut longest_us) = (Vec::new(), Sample::default(), 0.0);
        for sample in &self.samples {
            longest_us = sample.longest_us.max(longest_us);
            let writes = sample.writes - before.writes;
            let share = (writes / all.writes).max((sample.seconds - before.seconds) / all.seconds);
            let is_complete = share * POINTS >= 1.0 && writes.min(all.writes - sample.writes) >= min_writes;
            if is_complete || sample.seconds >= all.seconds {
                intervals.push((before, Sample { longest_us: std::mem::take(&mut longest_us), ..*sample }));
                before = *sample;
            }
        }
        intervals
    }
}

/// The title of an axis of bytes written, and the bytes of its unit.
pub(crate) fn written_axis(max_bytes: f64) -> (String, f64) {
    let (unit, unit_bytes) = if max_bytes > 4e9 { ("GiB", 1024.0 * MIB) } else { ("MiB", MIB) };
    (format!("{unit} written"), unit_bytes)
}
