//! States the results of `endure` in sentences, for the terminal and the page.

use bench::measure::Summary;
use bench::measure::units::{bytes, micros, number, rounded, seconds};

use super::level::{Sample, last};
use super::{EndedBy, Endurance, Load, LoadResult, Reads, Recovery, TestFiles, Wear};

pub(super) const READS_TITLE: &str = "Random reads of 4 KiB, one at a time";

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
    pub(super) fn findings(&self, result: &LoadResult) -> Vec<String> {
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

    pub(super) fn wear_findings(&self) -> Vec<String> {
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

    pub(super) fn level_text(&self) -> String {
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
    pub(super) fn writes_text(&self) -> String {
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
