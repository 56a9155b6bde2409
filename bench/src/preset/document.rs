//! The results of a check as JSON. The output, the HTML page and the exit code are derived from it.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::document::{self, FORMAT, VERSION};
use crate::load::{Count, Server};
use crate::measure::machine::Machine;
use crate::measure::report::{Curve, Fact, Figure, Page, Percentiles, Section, Threshold, Verdict};
use crate::measure::{Latencies, Table, Tone, print_line, units};

pub(crate) const PERF: &str = "perf";
pub(crate) const DATASCALE: &str = "datascale";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Document {
    pub(super) format: String,
    pub(super) version: u32,
    pub(super) kind: String,
    pub(super) program: String,
    /// The start, in seconds since the Unix epoch.
    pub(super) started: f64,
    pub(super) machine: Machine,
    pub(super) server: Server,
    pub(super) settings: Settings,
    pub(super) results: Results,
    /// The output lines, in etcd's exact wording.
    pub(super) lines: Vec<String>,
    pub(super) passed: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Settings {
    /// `s`, `m`, `l` or `xl`.
    pub(super) load: String,
    pub(super) clients: usize,
    /// The rate of puts. `None` in a closed loop.
    pub(super) per_second: Option<u32>,
    /// The duration, if there is a rate.
    pub(super) seconds: Option<f64>,
    /// The number of puts, if there is no rate.
    pub(super) keys: Option<u64>,
    pub(super) prefix: String,
    /// Without the prefix.
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Results {
    /// From the first put to the last response.
    pub(super) seconds: f64,
    pub(super) requests: u64,
    pub(super) per_second: f64,
    /// Measured from when a put was sent. The check uses this latency.
    pub(super) latency: Latencies,
    /// Measured from when a put was due. A user would see this latency.
    pub(super) latency_from_due: Latencies,
    /// Puts that were due but never sent, because the queue (one slot per client) was full.
    pub(super) skipped: u64,
    pub(super) deviation_seconds: f64,
    pub(super) failures: Vec<Count>,
    /// The growth of the server's resident memory, for `datascale`.
    pub(super) memory_bytes: Option<f64>,
}

impl Document {
    pub(super) fn new(
        kind: &str,
        started: SystemTime,
        server: Server,
        settings: Settings,
        results: Results,
        (lines, passed): (Vec<String>, bool),
    ) -> Document {
        Document {
            format: FORMAT.to_owned(),
            version: VERSION,
            kind: kind.to_owned(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            started: started.duration_since(SystemTime::UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64()),
            machine: Machine::of(std::path::Path::new("."), String::new()),
            server,
            settings,
            results,
            lines,
            passed,
        }
    }

    fn describe(&self) -> String {
        let Settings { clients, per_second, seconds, keys, key_bytes, value_bytes, load, .. } =
            &self.settings;
        let pace = match (per_second, seconds, keys) {
            (Some(rate), Some(seconds), _) => {
                format!("{} puts/s for {}", units::number(f64::from(*rate)), units::seconds(*seconds))
            }
            (.., keys) => format!("{} puts", units::number(keys.unwrap_or(0) as f64)),
        };
        format!(
            "check {} (load {load}): {pace} from {clients} clients, keys of {key_bytes} bytes plus a prefix, values \
             of {value_bytes} bytes, all zeros, which compress",
            self.kind
        )
    }

    fn latencies(&self) -> Table {
        let columns = ["latency", "puts", "mean", "p50", "p90", "p99", "p99.9", "p99.99", "max"];
        let mut table = Table::labeled(1, columns);
        for (name, latencies) in self.named() {
            let summary = latencies.summary();
            let mut cells = vec![name.to_owned(), units::number(summary.count as f64)];
            cells.extend(summary.times_us().map(units::micros));
            table.row(cells);
        }
        table
    }

    /// Explains the two latencies and any skipped puts.
    fn latency_note(&self) -> String {
        let mut text =
            "The check measures from the time when a put was sent. This excludes the wait for a free client."
                .to_owned();
        if self.results.skipped > 0 {
            let skipped = units::number(self.results.skipped as f64);
            text.push_str(&format!(
                " Another {skipped} puts were skipped, as in etcd's check, because all clients were busy and the \
                 queue was full. The latencies exclude them."
            ));
        }
        text
    }

    fn named(&self) -> [(&'static str, &Latencies); 2] {
        let Results { latency, latency_from_due, .. } = &self.results;
        [("from when it was sent", latency), ("from when it was due", latency_from_due)]
    }
}

impl document::Document for Document {
    fn print(&self) {
        print_line(self.describe());
        print_line(self.server.line());
        print_line("");
        print_line(self.latencies());
        print_line("");
        self.lines.iter().for_each(print_line);
    }

    fn page(&self) -> Page {
        let Results { latency, per_second, deviation_seconds, .. } = &self.results;
        let endpoints = self.server.endpoints.join(", ");
        let curves = self
            .named()
            .map(|(name, latencies)| Curve { name: name.to_owned(), latencies: latencies.clone() });
        // The limit applies to the slowest put, which is where the curves end.
        let thresholds = match self.kind.as_str() {
            PERF => {
                vec![Threshold {
                    at: super::perf::MAX_LATENCY * 1e6,
                    label: "limit for the slowest put".to_owned(),
                }]
            }
            _ => Vec::new(),
        };
        let section = Section::new("latency", "Latency")
            .with(self.latency_note())
            .with(self.latencies())
            .with(Figure::new("Latency by percentile", Percentiles { curves: curves.into(), thresholds }));
        let mut figures = vec![
            Fact::new("puts/s", units::rounded(*per_second)),
            Fact::new("p99", units::micros(latency.micros(0.99))),
            Fact::new("longest", units::micros(latency.summary().max_us)),
            Fact::new("deviation", units::micros(deviation_seconds * 1e6)),
        ];
        figures.extend(
            self.results.memory_bytes.map(|bytes| Fact::new("memory", units::bytes(bytes.max(0.0) as u64))),
        );
        let word = if self.passed { "passed" } else { "not passed" };
        Page {
            title: format!("check {} of {endpoints}", self.kind),
            subtitle: format!("{}, {}", self.server.title(), self.describe()),
            verdict: Some(Verdict {
                tone: if self.passed { Tone::Good } else { Tone::Bad },
                headline: format!("etcd's check {}, load {}: {word}", self.kind, self.settings.load),
                reasons: self.lines.clone(),
                figures,
            }),
            facts: vec![
                Fact::new("load", self.describe()),
                Fact::new("server", format!("{} at {endpoints}", self.server.title())),
            ],
            sections: vec![section],
            footer: format!("graven-bench {} {}", self.program, self.kind),
        }
    }
}
