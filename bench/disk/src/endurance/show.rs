//! Renders the results of `endure` as lines and as an HTML section.

use measure::report::{Block, Figure, Line, Lines, Scale, Section, Span};
use measure::units::{bytes, number, rounded, seconds};

use super::{Endurance, Level, Load, LoadResult, Recovery, Sample, Wear, last};

const MAX_POINTS: usize = 200;

pub(crate) fn lines(endurance: &Endurance) -> String {
    let loads =
        endurance.loads.iter().map(|one| format!("{}:\n  {}\n", one.title(), one.findings().join("\n  ")));
    loads.chain(endurance.wear.iter().map(|wear| wear.text() + "\n")).collect()
}

pub(crate) fn section(endurance: &Endurance) -> Section {
    let mut section = Section::new("endurance", "Sustained writes and wear");
    for result in &endurance.loads {
        section = section.with(Figure::new(result.title(), result.plot())).with(result.findings().join(" "));
    }
    section.blocks.extend(endurance.wear.iter().map(|wear| Block::Text(wear.text())));
    section
}

impl LoadResult {
    fn title(&self) -> String {
        format!("Durable writes of {}, {} at a time", bytes(self.load.write_bytes()), self.writers)
    }

    fn amount(&self, writes: f64) -> String {
        match self.load {
            Load::Bytes => bytes((writes * self.load.write_bytes() as f64) as u64),
            Load::Syncs => format!("{} syncs", rounded(writes)),
        }
    }

    fn findings(&self) -> Vec<String> {
        let Level { writes_per_second, steady, fall } = self.level;
        let (end, rate) = (last(&self.samples), self.amount(writes_per_second));
        if end.writes == 0.0 {
            return vec!["Not measured: give a larger --write.".to_owned()];
        }
        let until = |at: Sample| format!("{} ({})", self.amount(at.writes), seconds(at.seconds));
        let mut findings = vec![match fall {
            Some(at) => {
                format!("The rate fell after {} at {}/s.", until(at), self.amount(at.writes / at.seconds))
            }
            None => {
                format!("The rate did not fall within {}. A cache or a credit may be larger.", until(end))
            }
        }];
        findings.push(match steady {
            true => format!("Steady state: {rate}/s."),
            false => {
                format!("No steady state; {rate}/s at the end. Give a larger --write, --max-time or --round.")
            }
        });
        let missing = || "The recovery was not measured.".to_owned();
        findings.extend(fall.map(|_| self.recovery.map_or_else(missing, Recovery::text)));
        findings
    }

    fn plot(&self) -> Lines {
        let is_large = last(&self.samples).writes * self.load.write_bytes() as f64 > 4e9;
        let (unit, unit_bytes) = if is_large { ("GiB", 1 << 30) } else { ("MiB", 1 << 20) };
        let written = |at: Sample| at.writes * self.load.write_bytes() as f64 / f64::from(unit_bytes);
        let [mut mean, mut longest] =
            ["mean", "longest"].map(|name| Line { name: name.into(), points: Vec::new() });
        let mut before = Sample::default();
        for group in self.samples.chunks(self.samples.len().div_ceil(MAX_POINTS).max(1)) {
            let end = last(group);
            // An axis that does not begin at 0 would be logarithmic.
            let x = if before.writes == 0.0 { 0.0 } else { written(end) };
            mean.points
                .push((x, (end.latency_sum_us - before.latency_sum_us) / (end.writes - before.writes)));
            longest.points.push((x, group.iter().map(|sample| sample.longest_us).fold(0.0, f64::max)));
            before = end;
        }
        let fast = |at| Span { from: 0.0, to: written(at), label: "cache or credit".to_owned() };
        Lines {
            x: format!("{unit} written"),
            unit: "us".to_owned(),
            scale: Scale::Log,
            lines: vec![mean, longest],
            spans: self.level.fall.map(fast).into_iter().collect(),
            thresholds: Vec::new(),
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
        let life = self.years.map(|years| format!(": the drive's TBW last {} years", number(years)));
        let (gigabytes, life) = (number(self.gigabytes_per_day), life.unwrap_or_default());
        format!("{} writes {gigabytes} GB a day at the load of the verdict{without}{life}.", self.program)
    }
}
