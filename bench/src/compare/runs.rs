//! Saved runs of a load, side by side. Each run takes the place of a server in the tables and charts of a comparison.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

use super::{Load, Sample, Server, page, table};
use crate::load::{Document, Results};
use crate::measure::report::{Fact, Figure, Line, Lines, Page, Scale, Verdict};
use crate::measure::{Latencies, Table, Timeline, Tone, print_line};

/// The settings that may differ between runs of the same load.
const INCIDENTAL: [&str; 5] = ["seed", "cluster", "joined_parts", "client", "counted"];

/// Ratios are relative to the first run.
pub(crate) struct Runs {
    documents: Vec<Document>,
    /// One for each document, with one load.
    servers: Vec<Server>,
}

impl Runs {
    /// Each run is named by its file, and by the directory too if the names of two files are equal.
    pub(crate) fn new(files: Vec<(&Path, Document)>) -> Runs {
        let names_differ =
            BTreeSet::from_iter(files.iter().map(|(path, _)| path.file_name())).len() == files.len();
        let mut servers: Vec<Server> = Vec::new();
        for (path, document) in &files {
            let name = path.file_name().filter(|_| names_differ).unwrap_or(path.as_os_str());
            let load =
                Load::of(&[(&Sample::of(document), None)], servers.first().map(|first| &first.loads[0]));
            servers.push(Server { name: name.display().to_string(), loads: vec![load], ..Server::default() });
        }
        Runs { documents: files.into_iter().map(|(_, document)| document).collect(), servers }
    }

    pub(crate) fn print(&self) {
        self.facts().iter().for_each(|fact| print_line(format_args!("{}: {}", fact.name, fact.value)));
        self.tables().iter().for_each(|(_, table)| print_line(format_args!("\n{table}")));
        print_line("");
        self.warnings().iter().for_each(|text| print_line(format_args!("CAUTION: {text}")));
        print_line(self.headline());
    }

    pub(crate) fn page(&self) -> Page {
        let (names, reasons) = (Vec::from_iter(self.each().map(|(name, _)| name)), self.warnings());
        let tone = if reasons.is_empty() { Tone::Good } else { Tone::Warn };
        let rates = self.over_time("requests/s", |latencies, seconds| latencies.count() as f64 / seconds);
        // A second without requests has no p99, and breaks the line.
        let tails = self.over_time("us", |it, _| if it.count() > 0 { it.micros(0.99) } else { f64::NAN });
        let over_time = vec![
            Figure::new("Requests started per second", rates),
            Figure::new("p99 in each second", Lines { scale: Scale::Log, ..tails }),
        ];
        Page {
            title: names.join(" and "),
            subtitle: "Runs of graven-bench, side by side".to_owned(),
            verdict: Some(Verdict {
                tone,
                headline: self.headline(),
                reasons,
                figures: page::ratios(&self.servers),
            }),
            facts: self.facts(),
            sections: page::sections(&self.servers, self.tables(), over_time),
            footer: format!("graven-bench {} report", env!("CARGO_PKG_VERSION")),
        }
    }

    fn each(&self) -> impl Iterator<Item = (&str, &Document)> {
        self.servers.iter().map(|server| server.name.as_str()).zip(&self.documents)
    }

    fn tables(&self) -> Vec<(&'static str, Table)> {
        table::of_loads(&self.servers, None, true)
    }

    fn headline(&self) -> String {
        if self.documents.iter().any(|document| document.load.name != self.documents[0].load.name) {
            return "the runs have different loads".to_owned();
        }
        page::conclusion(&self.servers).unwrap_or_else(|| "too few runs have results".to_owned())
    }

    /// What each run has measured.
    fn facts(&self) -> Vec<Fact> {
        let fact = |(name, Document { server, load, .. }): (&str, &Document)| {
            let place = if server.endpoints.is_empty() { "" } else { " at " };
            let target = format!("{}{place}{}", server.title(), server.endpoints.join(", "));
            Fact::new(name, format!("{target}; {}: {}", load.name, load.pace()))
        };
        self.each().map(fact).collect()
    }

    /// The settings that differ, and what is wrong with each run.
    fn warnings(&self) -> Vec<String> {
        let settings = Vec::from_iter(self.each().map(|(name, document)| (name, json!(document.load))));
        let fields =
            settings.iter().filter_map(|(_, fields)| fields.as_object()).flat_map(|fields| fields.keys());
        // The rate of a search is its result.
        let are_searches = self.documents.iter().all(|document| document.search.is_some());
        let is_setting = |field: &&str| !(INCIDENTAL.contains(field) || are_searches && *field == "rate");
        let mut warnings = Vec::new();
        for field in BTreeSet::from_iter(fields.map(String::as_str).filter(is_setting)) {
            if settings.iter().any(|(_, fields)| fields[field] != settings[0].1[field]) {
                let values = Vec::from_iter(settings.iter().map(|(name, fields)| match &fields[field] {
                    Value::Null => format!("not set in {name}"),
                    value => format!("{value} in {name}"),
                }));
                warnings.push(format!(
                    "the settings differ: {} is {}",
                    field.replace('_', " "),
                    values.join(", ")
                ));
            }
        }
        for (name, document) in self.each() {
            let own =
                document.error_text().into_iter().chain(document.failure_text()).chain(document.warnings());
            warnings.extend(own.map(|text| format!("{name}: {text}")));
        }
        warnings
    }

    /// A line for each run, with a value of each interval and its seconds. An incomplete last interval is left out.
    fn over_time(&self, unit: &str, value: fn(&Latencies, f64) -> f64) -> Lines {
        let line = |(name, Document { results, .. }): (&str, &Document)| {
            let timeline = counted(results);
            let seconds = timeline.interval().as_secs_f64().min(results.seconds);
            let intervals = timeline.intervals().take((results.seconds / seconds) as usize).enumerate();
            let points =
                intervals.map(|(at, latencies)| ((at as f64 + 0.5) * seconds, value(&latencies, seconds)));
            Line { name: name.to_owned(), points: points.collect() }
        };
        page::over_time(unit, self.each().map(line).collect())
    }
}

/// The requests that count toward the throughput.
fn counted(results: &Results) -> Timeline {
    let timelines = || results.primary_kinds().map(|kind| &kind.timeline);
    if let Some(only) = timelines().find(|timeline| timeline.total().count() == results.requests) {
        return only.clone();
    }
    let mut all = timelines().next().cloned().unwrap_or_default();
    let interval = all.interval();
    timelines().skip(1).filter(|other| other.interval() == interval).for_each(|other| all.merge(other));
    all
}
