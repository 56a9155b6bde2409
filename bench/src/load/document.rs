//! The results of a load as JSON. The table and the HTML page are rendered from it.

use std::borrow::Cow;
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

pub(crate) use super::driver::Ending;
use super::embedded::EngineResults;
use super::limit::{Cause, Limit, ThreadUsage};
use super::part::Part;
use super::plan::{Kind, Plan};
use super::schedule::{End, Pace};
use super::search::Search;
use super::stats::{EMPTY_READS, Stats};
use crate::activity::{Activity, ActivityMeter, Stages};
use crate::client::Target;
use crate::document::{FORMAT, VERSION};
use crate::measure::machine::Machine;
use crate::measure::{Latencies, Summary, Timeline, units};
use crate::process::ProcessMonitor;
use crate::runner::counters::{Counters, ratio};
use crate::runner::series::{Point, Trend};

pub(crate) const KIND: &str = "load";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Document {
    pub(crate) format: String,
    pub(crate) version: u32,
    pub(crate) kind: String,
    pub(crate) program: String,
    /// The start of the measurement, in seconds since the Unix epoch.
    pub(crate) started: f64,
    pub(crate) machine: Machine,
    pub(crate) server: Server,
    pub(crate) load: Settings,
    pub(crate) ending: Ending,
    pub(crate) results: Results,
    /// The pauses of the client's machine, if they can affect the results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pauses: Option<crate::measure::Pauses>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) search: Option<Search>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Server {
    pub(crate) endpoints: Vec<String>,
    pub(crate) version: String,
    pub(crate) tls: bool,
    /// The program and its own version, if its metrics could be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
}

impl Server {
    pub(crate) fn new(target: &Target, version: String, name: Option<String>) -> Server {
        let endpoints = (0..target.endpoints.len()).map(|at| target.name(at)).collect();
        Server { endpoints, version, tls: target.tls.is_some(), name }
    }

    pub(crate) fn title(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("a server with the API of etcd {}", self.version))
    }

    /// The line for the terminal.
    pub(crate) fn line(&self) -> String {
        if self.endpoints.is_empty() {
            return self.title();
        }
        let name = self.name.as_ref().map_or(String::new(), |name| format!(" ({name})"));
        format!("server {} at {}{name}", self.version, self.endpoints.join(", "))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// `put`, `range` and so on.
    pub(crate) name: String,
    /// The unit of throughput: `requests`, `transactions` and so on.
    pub(crate) counted: String,
    pub(crate) client: String,
    pub(crate) threads: usize,
    pub(crate) connections: usize,
    pub(crate) clients: usize,
    /// Requests per second in an open loop. `None` in a closed loop.
    pub(crate) rate: Option<f64>,
    /// Requests are sent at fixed intervals instead of at random times.
    pub(crate) fixed: bool,
    pub(crate) warm_up_seconds: f64,
    /// The value of `--total`, if the load ends after a number of requests.
    pub(crate) total: Option<u64>,
    /// The value of `--duration`, if the load ends after a time.
    pub(crate) duration_seconds: Option<f64>,
    pub(crate) key_space: u64,
    pub(crate) key_bytes: usize,
    pub(crate) distribution: String,
    pub(crate) value_bytes: String,
    /// The options specific to this load, as text: `limit 10, serializable`.
    pub(crate) details: String,
    pub(crate) seed: u64,
    /// `rate` and `total` are those of all parts together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) part: Option<Part>,
    /// Identifies the cluster of a part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) joined_parts: Option<usize>,
}

impl Settings {
    /// `per request`, `per event` and so on.
    pub(crate) fn per_unit(&self) -> String {
        format!("per {}", self.counted.strip_suffix('s').unwrap_or(&self.counted))
    }

    /// The rate without those of other parts.
    fn own_rate(&self) -> Option<f64> {
        Some(self.rate? / self.part.unwrap_or(Part::WHOLE).count as f64)
    }

    /// Describes when requests are sent.
    pub(crate) fn pace(&self) -> String {
        if self.name == Kind::SNAPSHOT {
            return "one snapshot after another on each stream".to_owned();
        }
        let Settings { clients, connections, .. } = self;
        let outstanding = units::number(*clients as f64);
        let pace = match self.own_rate() {
            Some(rate) => {
                let spacing = if self.fixed { "evenly" } else { "at random times" };
                format!(
                    "open loop, {} requests/s {spacing}, at most {outstanding} outstanding",
                    units::number(rate)
                )
            }
            None => format!("closed loop, {outstanding} outstanding"),
        };
        let parts = match (self.part, self.joined_parts) {
            (Some(part), _) => format!("part {part}, "),
            (_, Some(count)) => format!("{count} parts, "),
            _ => String::new(),
        };
        match connections {
            0 => pace,
            _ => format!("{parts}{pace} on {}", units::counted_plain(*connections as u64, "connection")),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Results {
    /// From the start of the measurement to the last response, or to the end of an open loop if that is later.
    pub(crate) seconds: f64,
    pub(crate) requests: u64,
    pub(crate) per_second: f64,
    pub(crate) latency: Latencies,
    pub(crate) kinds: Vec<KindResults>,
    pub(crate) failures: Vec<Count>,
    /// The number of failures that were wrong responses.
    pub(crate) wrong: u64,
    pub(crate) lost_connections: u64,
    /// CPU time of the load generator per completed request.
    pub(crate) client_cpu_us: f64,
    pub(crate) process: Option<ProcessResults>,
    /// The counters specific to this load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) counts: Vec<Count>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) streamed: Option<Streamed>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) verified: Option<Verified>,
    /// The serial stages of a Graven, including the warm-up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stages: Option<Stages>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<Activity>,
    /// The busiest thread.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) generator: Option<ThreadUsage>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<Limit>,
    /// The requests that a cluster has completed in each second.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) completed: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) engine: Option<EngineResults>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trend: Option<Trend>,
}

impl Results {
    /// That of a cluster has only the calls, and no incomplete last second. Older documents have none.
    fn series(&self) -> Cow<'_, [Counters]> {
        let sample = |(second, calls): (usize, &u64)| Counters {
            start: second as f64,
            seconds: 1.0,
            calls: *calls as f64,
            ..Counters::default()
        };
        match &self.engine {
            Some(engine) => Cow::from(&engine.series),
            None => self.completed.iter().enumerate().take(self.seconds as usize).map(sample).collect(),
        }
    }

    /// The completed requests over time.
    pub(super) fn rates(&self) -> Vec<Point> {
        Point::of(&self.series(), |it| it.calls)
    }

    pub(super) fn find_trend(&mut self) {
        let has_series = self.engine.is_some() || !self.completed.is_empty();
        self.trend = has_series.then(|| Trend::of_stores(&self.series(), |it| it.calls, 1));
    }

    /// Whether there are several primary kinds and their counts add up to `requests`.
    pub(crate) fn kinds_add_up(&self) -> bool {
        let primary_kinds: Vec<u64> =
            self.primary_kinds().map(|kind| kind.timeline.total().count()).collect();
        primary_kinds.len() > 1 && primary_kinds.iter().sum::<u64>() == self.requests
    }

    /// The kinds that may count toward throughput.
    pub(crate) fn primary_kinds(&self) -> impl Iterator<Item = &KindResults> {
        self.kinds.iter().filter(|kind| !kind.aside)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Count {
    pub(crate) what: String,
    pub(crate) count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Streamed {
    pub(crate) bytes: u64,
    /// From the first request to the last byte.
    pub(crate) seconds: f64,
    pub(crate) bytes_per_second: f64,
}

/// The result of `stm --verify`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verified {
    /// Increments that the server acknowledged.
    pub(crate) committed: u64,
    /// Increments whose outcome is unknown.
    pub(crate) unknown: u64,
    /// The sum of the counters.
    pub(crate) found: u64,
}

impl Verified {
    /// Whether no increment was lost or applied twice.
    pub(crate) fn is_consistent(&self) -> bool {
        (self.committed..=self.committed + self.unknown).contains(&self.found)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct KindResults {
    pub(crate) name: String,
    /// A secondary kind: a part or an effect of another kind, excluded from the overall throughput and latency.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) aside: bool,
    /// The duration of a kind that ran during the setup. Its timeline has its own start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seconds: Option<f64>,
    /// The duration of this kind's phase, if the measurement has several phases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) part_seconds: Option<f64>,
    pub(crate) timeline: Timeline,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProcessResults {
    /// During the measurement.
    pub(crate) cpu_seconds: f64,
    /// Per request.
    pub(crate) cpu_us: f64,
    /// Per request.
    pub(crate) written_bytes: Option<f64>,
    /// At the end.
    pub(crate) rss_anon_bytes: u64,
    pub(crate) rss_file_bytes: u64,
    /// The peak, sampled twice per second.
    pub(crate) peak_rss_anon_bytes: u64,
}

impl ProcessResults {
    pub(super) fn new(process: &ProcessMonitor, requests: u64) -> ProcessResults {
        let ProcessMonitor { before, last: after, peak_rss_anon_bytes: peak, .. } = *process;
        let each = |value: f64| value / requests.max(1) as f64;
        let cpu_seconds = after.cpu_seconds - before.cpu_seconds;
        let written = after.written_bytes.zip(before.written_bytes);
        ProcessResults {
            cpu_seconds,
            cpu_us: each(cpu_seconds * 1e6),
            written_bytes: written.map(|(after, before)| each(after.saturating_sub(before) as f64)),
            rss_anon_bytes: after.rss_anon_bytes,
            rss_file_bytes: after.rss_file_bytes,
            peak_rss_anon_bytes: peak.max(after.rss_anon_bytes),
        }
    }
}

impl Document {
    pub(super) fn new(
        plan: &Plan,
        server: String,
        started: SystemTime,
        ending: Ending,
        stats: &Stats,
        cpu: Duration,
    ) -> Document {
        let seconds = stats.duration.as_secs_f64();
        let part_seconds = |kind: &str| match &plan.kind {
            Kind::Snapshot(load) => load.part_seconds(kind, seconds, plan.end),
            _ => None,
        };
        // Snapshots may start later than the measurement.
        let primary_seconds = part_seconds(Kind::SNAPSHOT).unwrap_or(seconds);
        let requests = stats.successes();
        let completed = (requests + stats.failed()).max(1);
        let (rate, fixed) = match plan.pace {
            Pace::Closed => (None, false),
            Pace::Open { per_second, is_fixed } => (Some(per_second), is_fixed),
        };
        let is_shown = |at: usize, name: &str| match (&plan.kind, &plan.job) {
            (Kind::Ycsb { .. }, Some(job)) => job.shares[at] > 0.0,
            _ => !name.is_empty(),
        };
        let kinds = stats.kinds().enumerate().filter(|(at, (name, _))| is_shown(*at, name));
        let kinds = kinds.map(|(at, (name, timeline))| KindResults {
            name: name.to_owned(),
            aside: stats.secondary.contains(&at),
            seconds: stats.setup_duration(name).map(|duration| duration.as_secs_f64()),
            part_seconds: part_seconds(name),
            timeline: timeline.clone(),
        });
        let count = |what: &str, count: &u64| Count { what: what.to_owned(), count: *count };
        let counts = stats.counts.iter().filter(|(_, count)| **count > 0);
        Document {
            format: FORMAT.to_owned(),
            version: VERSION,
            kind: KIND.to_owned(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            started: started.duration_since(SystemTime::UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64()),
            machine: Machine::of(Path::new("."), String::new()),
            server: Server::new(&plan.target, server, None),
            load: Settings {
                name: plan.kind.name().to_owned(),
                counted: plan.kind.counted().to_owned(),
                client: "lean".to_owned(),
                threads: plan.threads,
                connections: plan.all_connections(),
                clients: plan.clients,
                rate,
                fixed,
                warm_up_seconds: plan.warm_up.as_secs_f64(),
                total: if let End::Total(total) = plan.end { Some(total) } else { None },
                duration_seconds: plan.max_time().map(|time| time.as_secs_f64()),
                key_space: plan.key_space,
                key_bytes: plan.key_bytes(),
                distribution: format!("{:?}", plan.distribution).to_lowercase(),
                value_bytes: plan.value_sizes.to_string(),
                details: plan.details(),
                seed: plan.seed,
                part: Some(plan.part).filter(|part| *part != Part::WHOLE),
                cluster: None,
                joined_parts: None,
            },
            ending,
            pauses: None,
            search: None,
            results: Results {
                seconds,
                requests,
                per_second: ratio(requests as f64, primary_seconds),
                latency: stats.latencies(),
                kinds: kinds.collect(),
                failures: stats.failures().iter().map(|(what, number)| count(what, number)).collect(),
                wrong: stats.wrong,
                lost_connections: stats.lost_connections,
                client_cpu_us: cpu.as_secs_f64() * 1e6 / completed as f64,
                counts: counts.map(|(what, number)| count(what, number)).collect(),
                streamed: stats.streamed,
                generator: Some(stats.usage),
                completed: stats.completed.clone(),
                ..Results::default()
            },
        }
    }

    /// Adds what the member did since `meter` started, names the limit, and finds the falls and the steady state.
    pub(crate) fn explain(&mut self, meter: Option<ActivityMeter>) {
        (self.results.member, self.results.stages) = meter.map(ActivityMeter::finish).unwrap_or_default();
        self.results.limit = (self.results.requests > 0).then(|| Limit::of(self));
        self.results.find_trend();
    }

    pub(crate) fn summary(&self) -> Summary {
        self.results.latency.summary()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.results.failures.iter().map(|failure| failure.count).sum()
    }

    /// Says that requests have failed, if any have.
    pub(crate) fn failure_text(&self) -> Option<String> {
        let most = self.results.failures.iter().max_by_key(|failure| failure.count)?;
        Some(format!("{} requests failed; most frequent error: {}", self.failed(), most.what))
    }

    /// Why the results are incomplete or invalid, if they are.
    pub(crate) fn error_text(&self) -> Option<String> {
        let Results { requests, wrong, lost_connections, verified, .. } = &self.results;
        match &self.ending {
            Ending::Lost(why) => Some(format!("the load ended early: {why}; the results are partial")),
            _ if let Some(Verified { committed, unknown, found }) =
                verified.filter(|it| !it.is_consistent()) =>
            {
                let unknown = if unknown > 0 {
                    format!(" ({unknown} more have an unknown outcome)")
                } else {
                    String::new()
                };
                Some(format!(
                    "updates were lost or applied twice: {committed} increments were committed{unknown}, but the \
                     counters add up to {found}"
                ))
            }
            _ if *wrong > 0 => {
                Some(format!("{wrong} responses were wrong: the server does not behave like etcd"))
            }
            Ending::Interrupted => Some("the load was interrupted; the results are partial".to_owned()),
            Ending::Complete if *requests == 0 => {
                let max = self.results.failures.iter().max_by_key(|failure| failure.count);
                let why =
                    max.map_or(String::new(), |failure| format!("; most frequent error: {}", failure.what));
                Some(format!("no request succeeded{why}"))
            }
            Ending::Complete if *lost_connections > 0 => Some(format!(
                "{lost_connections} of {} connections were lost, so the rest of the load differed from the requested \
                 one",
                self.load.connections
            )),
            _ => None,
        }
    }

    /// The seconds from the planned end of an open loop to its last response, and how many of them chance can explain.
    fn lag(&self) -> Option<(f64, f64)> {
        let Settings { rate, total, duration_seconds, .. } = self.load;
        let (rate, own_rate) = (rate?, self.load.own_rate()?);
        let planned =
            total.map(|total| total as f64 / rate).into_iter().chain(duration_seconds).reduce(f64::min)?;
        // Each thread draws the times of its own share of the total.
        let chance = total.map_or(0.0, |_| 3.0 * (planned * self.load.threads as f64 / own_rate).sqrt());
        (self.ending == Ending::Complete).then_some((self.results.seconds - planned, chance))
    }

    /// Whether an open loop ended without a backlog. Its last request may wait for one other.
    pub(super) fn keeps_up(&self) -> bool {
        let allowed = 0.05 * self.results.seconds + 2.0 * self.results.latency.micros(0.01) / 1e6;
        self.lag().is_none_or(|(late, chance)| late <= allowed.min(1.0) + chance)
    }

    /// A warning if an open loop fell behind by more than chance and a short stall can explain.
    pub(crate) fn lag_warning(&self) -> Option<String> {
        let (late, _) = self.lag().filter(|(late, chance)| *late > 1.0 + chance)?;
        let problem = match self.results.limit.as_ref().map(|limit| limit.by) {
            Some(Cause::Clients) => "--clients is too low for",
            Some(Cause::Generator) => "the generator did not keep up with",
            Some(Cause::Machine) => "this machine did not keep up with",
            _ if self.results.engine.is_some() => "the engine did not keep up with",
            _ => "the server did not keep up with",
        };
        Some(format!(
            "{problem} {} requests/s: the last response arrived {} after the end of the load",
            units::number(self.load.own_rate()?),
            units::seconds(late)
        ))
    }

    pub(crate) fn pause_warning(&self) -> Option<String> {
        self.pauses.as_ref()?.warning()
    }

    /// Warnings about results that are valid but easy to misread.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let empty = self.results.counts.iter().find(|count| count.what == EMPTY_READS);
        let empty = empty.map(|Count { what, count }| format!("{} {what}", units::number(*count as f64)));
        let remarks = self.results.engine.iter().flat_map(|engine| engine.remarks.clone());
        self.lag_warning().into_iter().chain(empty).chain(remarks).chain(self.pause_warning()).collect()
    }

    pub(crate) fn lost_a_server(&self) -> bool {
        let Results { wrong, lost_connections, .. } = &self.results;
        matches!(self.ending, Ending::Lost(_)) || *wrong == 0 && *lost_connections > 0
    }
}
