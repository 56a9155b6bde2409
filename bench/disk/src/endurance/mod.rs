//! The results of `endure`. Older reports lack the fields that are optional or have a default.

mod level;
mod page;

use bench::measure::units::{bytes, micros, number, rounded, seconds};
use bench::measure::{Latencies, Summary};
use serde::{Deserialize, Serialize};

use crate::phase::Program;
pub(crate) use level::{Level, MIN_SAMPLE_SHARE, Sample, cache_end, is_at_rate, last, rate};
pub(crate) use page::sections;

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

// States the results of `endure` in sentences, for the terminal and the page.

const READS_TITLE: &str = "Random reads of 4 KiB, one at a time";

pub(crate) fn lines(endurance: &Endurance) -> String {
    let mut lines = Vec::new();
    for load in &endurance.loads {
        lines.push(format!("{}:\n  {}", load.title(), endurance.findings(load).join("\n  ")));
        let latencies = load.latencies.iter().filter(|latencies| latencies.count() > 0);
        lines.extend(latencies.map(|latencies| format!("  Latency: {}.", percentiles(latencies.summary()))));
    }
    if !endurance.reads.is_empty() {
        lines.push(format!("{READS_TITLE}:"));
    }
    for reads in &endurance.reads {
        lines.push(format!("  Beside {}: {}.", reads.writes_text(), percentiles(reads.latency)));
    }
    lines.into_iter().chain(endurance.wear_findings()).map(|line| line + "\n").collect()
}

fn percentiles(latency: Summary) -> String {
    let [p50, p99, longest] = [latency.p50_us, latency.p99_us, latency.max_us].map(micros);
    format!("p50 {p50}, p99 {p99}, longest {longest}")
}

impl Endurance {
    fn findings(&self, result: &LoadResult) -> Vec<String> {
        if result.samples.is_empty() {
            let advice =
                if result.ended_by == Some(EndedBy::Stopped) { "" } else { ": give a larger --write" };
            return vec![format!("Not measured{advice}.")];
        }
        let mut findings = vec![result.fall_text(), result.level_text()];
        findings.extend(result.limit_text());
        match (result.load, self.files) {
            (Load::Fill, Some(TestFiles { fill_percent: Some(percent), .. })) => {
                findings.push(format!("The file system was then {percent:.0} % full."));
            }
            (Load::Random, Some(files)) => {
                let times = number(result.written_bytes() / files.bytes as f64);
                findings.push(format!("Files of {} were overwritten {times} times.", bytes(files.bytes)));
                if files.fill_percent.is_none() {
                    findings.push("A full drive may be slower: give --fill.".to_owned());
                }
            }
            (Load::Bytes | Load::Syncs, _) if result.level.fall.is_some() => {
                let missing = || "The recovery was not measured.".to_owned();
                findings.push(result.recovery.map_or_else(missing, Recovery::text));
            }
            _ => {}
        }
        findings.extend(self.write_doubt.clone().filter(|_| result.load == Load::Random));
        findings.extend(self.read_doubt.clone().filter(|_| result.load == Load::Random));
        if result.direct == Some(false) {
            let reads = if result.load == Load::Random { ", and reads were not measured" } else { "" };
            findings.push(format!(
                "The file system has no direct I/O: each write was buffered and synced{reads}."
            ));
        }
        findings
    }

    fn wear_findings(&self) -> Vec<String> {
        let mut findings: Vec<_> = self.wear.iter().map(Wear::text).collect();
        findings.extend(self.has_years().then(|| AMPLIFICATION_NOTE.to_owned()));
        findings.extend(
            self.tbw.map(|tbw| format!("The drive is rated for {} TB written (--tbw).", number(tbw))),
        );
        if let Some([before, after]) = self.drive_written_bytes {
            let (run, life) = (bytes(after.saturating_sub(before)), number(after as f64 / 1e12));
            findings.push(format!("The drive counted {run} written in this run, and {life} TB in its life."));
        }
        if let Some(first) = self.temperatures().next() {
            let most = self.temperatures().fold(first, f64::max);
            findings.push(format!(
                "The drive had {first:.0} degrees Celsius at the start, and at most {most:.0}."
            ));
        }
        findings
    }
}

impl LoadResult {
    pub(crate) fn title(&self) -> String {
        let kind = match self.load {
            Load::Bytes | Load::Syncs => "Durable writes",
            Load::Fill => "Fill with writes",
            Load::Random => "Random overwrites",
        };
        format!("{kind} of {}, {} at a time", bytes(self.write_bytes()), self.writers)
    }

    /// A short label for a curve.
    pub(crate) fn name(&self) -> String {
        match self.load {
            Load::Bytes | Load::Syncs => format!("durable {}", bytes(self.write_bytes())),
            Load::Fill => "fill".to_owned(),
            Load::Random => format!("random {}", bytes(self.write_bytes())),
        }
    }

    fn amount(&self, writes: f64) -> String {
        match self.load {
            Load::Syncs => format!("{} syncs", rounded(writes)),
            _ => bytes((writes * self.write_bytes() as f64) as u64),
        }
    }

    fn until(&self, at: Sample) -> String {
        format!("{} ({})", self.amount(at.writes), seconds(at.seconds))
    }

    fn fall_text(&self) -> String {
        let cache_writes = self.cache_bytes.map(|size| size as f64 / self.write_bytes() as f64);
        let cache_end = cache_writes.and_then(|writes| self.samples.iter().find(|at| at.writes >= writes));
        let Some(at) = cache_end.copied().or(self.level.fall) else {
            let cache = if self.load == Load::Random { "" } else { " A cache or a credit may be larger." };
            return format!("The rate did not fall within {}.{cache}", self.until(last(&self.samples)));
        };
        format!("The rate fell after {} at {}/s.", self.until(at), self.amount(at.writes / at.seconds))
    }

    fn level_text(&self) -> String {
        let mut rate = self.amount(self.level.writes_per_second) + "/s";
        if self.load == Load::Random {
            rate += &format!(" ({} IOPS)", rounded(self.level.writes_per_second));
        }
        if self.load == Load::Fill {
            format!("It ended at {rate} after {}.", self.until(last(&self.samples)))
        } else if self.level.steady {
            format!("Steady state: {rate}.")
        } else if self.written_bytes() < self.min_steady_bytes as f64 {
            let least = bytes(self.min_steady_bytes);
            format!("No steady state; {rate} at the end. Garbage collection may begin only after {least}.")
        } else {
            format!("No steady state; {rate} at the end.")
        }
    }

    /// Names the limit that ended the load.
    fn limit_text(&self) -> Option<String> {
        let (limit, flag) = match self.ended_by? {
            EndedBy::Budget => ("budget", "--write"),
            EndedBy::Time => ("time limit", "--max-time"),
            EndedBy::Done | EndedBy::Stopped => return None,
        };
        let advice = if self.level.steady { format!(" ({flag})") } else { format!(": give a larger {flag}") };
        Some(format!("The {limit} ended the load after {}{advice}.", seconds(last(&self.samples).seconds)))
    }
}

impl Reads {
    fn writes_text(&self) -> String {
        match self.written_bytes_per_second as u64 {
            0 => "no writes".to_owned(),
            rate => format!("writes of {}/s", bytes(rate)),
        }
    }
}

impl Recovery {
    fn text(self) -> String {
        let (rest, percent) = (seconds(self.rest_seconds), (self.share * 100.0).round());
        let all = match self.complete {
            false => " or more".to_owned(),
            true if (5.0..90.0).contains(&percent) => {
                format!("; all would take {} at that pace", seconds(self.rest_seconds / self.share))
            }
            true => String::new(),
        };
        format!("Recovery: a rest of {rest} restored {percent} %{all}.")
    }
}

impl Wear {
    fn text(&self) -> String {
        let without = if self.counted_by_device { "" } else { ", without the file system's metadata" };
        let life = self.years.map(|years| format!(": the drive's TBW last {}", years_text(years)));
        let (gigabytes, life) = (number(self.gigabytes_per_day), life.unwrap_or_default());
        format!("{} writes {gigabytes} GB a day at the load of the verdict{without}{life}.", self.program)
    }
}

// States a drive's life with no more digits than the estimate has.

/// Stands beside the years wherever they are shown.
pub(crate) const AMPLIFICATION_NOTE: &str = "The years leave out the drive's own write amplification: small durable \
    writes can wear it sooner than its TBW says.";

/// The bytes a day are known within about 30 %, so a second digit would be noise.
pub(crate) fn years_text(years: f64) -> String {
    let step = match years {
        ..0.1 => return "under 0.1 years".to_owned(),
        ..1.0 => 0.1,
        ..2.0 => 0.5,
        ..10.0 => 1.0,
        ..30.0 => 5.0,
        ..=100.0 => 10.0,
        _ => return "over 100 years".to_owned(),
    };
    let digits = number((years / step).round() * step);
    let unit = if digits == "1" { "year" } else { "years" };
    format!("about {digits} {unit}")
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn years_are_rounded_to_the_error_of_the_estimate() {
        for (years, text) in [
            (0.02, "under 0.1 years"),
            (0.27, "about 0.3 years"),
            (0.97, "about 1 year"),
            (1.4, "about 1.5 years"),
            (6.34, "about 6 years"),
            (16.5, "about 15 years"),
            (62.7, "about 60 years"),
            (4321.0, "over 100 years"),
        ] {
            assert_eq!(years_text(years), text);
        }
    }
}
