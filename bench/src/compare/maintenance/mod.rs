//! The loads `beside-...`: an open loop of puts and gets, first alone and then for as long as some maintenance takes.

mod tasks;

use serde::{Deserialize, Serialize};
pub(super) use tasks::{Task, compact, wait_until_idle};

use self::tasks::Finished;
use super::document::{Document, KINDS, KindSample, Server};
use crate::load::{Results, Trace};
use crate::measure::report::{Figure, Line, Lines, Scale, Section, Span};
use crate::measure::{Table, Timeline, median, units};

/// The requests that were due during a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Beside {
    /// The name of the load.
    name: String,
    seconds: f64,
    /// Of the client that has caused the task.
    client_cpu_seconds: f64,
    /// Older reports lack it, and use the kinds of their sample.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kinds_before: Option<Vec<KindSample>>,
    kinds: Vec<KindSample>,
    /// The p99 of the puts in each second.
    put_p99_us_before: Vec<f64>,
    put_p99_us: Vec<f64>,
}

impl Beside {
    pub(super) fn new(name: &str, alone: &Results, trace: &Trace, task: &Finished) -> Beside {
        let during = |kind: &str| trace.timeline(kind, &task.period);
        let before = |kind: &str| match &task.quiet {
            Some(quiet) => trace.timeline(kind, quiet),
            None => alone
                .kinds
                .iter()
                .find(|it| it.name == kind)
                .map(|it| it.timeline.clone())
                .unwrap_or_default(),
        };
        let kinds = |of: &dyn Fn(&str) -> Timeline| {
            Vec::from_iter(KINDS.into_iter().filter_map(|kind| KindSample::of(kind, &of(kind))))
        };
        let by_second = |puts: &Timeline| Vec::from_iter(puts.intervals().map(|second| second.micros(0.99)));
        Beside {
            name: name.to_owned(),
            seconds: (task.period.end - task.period.start).as_secs_f64(),
            client_cpu_seconds: task.client_cpu.as_secs_f64(),
            kinds_before: Some(kinds(&before)),
            kinds: kinds(&during),
            put_p99_us_before: by_second(&before("put")),
            put_p99_us: by_second(&during("put")),
        }
    }
}

// The table and the chart of the latency beside maintenance.

/// Fewer requests have no p99.
const MIN_REQUESTS: u64 = 100;

/// The turns of the load at this position, each with its undisturbed requests.
fn turns<'a>(document: &'a Document, server: &'a Server, at: usize) -> Vec<(&'a [KindSample], &'a Beside)> {
    let counted = document.turns_of(server).filter(|turn| server.is_disturbed || !turn.moved);
    counted
        .filter_map(|turn| turn.samples.get(at))
        .filter_map(|sample| {
            let beside = sample.beside.as_ref()?;
            Some((beside.kinds_before.as_ref().unwrap_or(&sample.kinds).as_slice(), beside))
        })
        .collect()
}

fn p99(kinds: &[KindSample], name: &str) -> Option<f64> {
    kinds.iter().find(|kind| kind.name == name && kind.requests >= MIN_REQUESTS).map(|kind| kind.p99_us)
}

/// The medians of each load and server. `None` without these loads.
pub(super) fn table(document: &Document) -> Option<Table> {
    let columns = [
        "load",
        "server",
        "takes",
        "CPU of its client",
        "get p99 alone",
        "beside",
        "ratio",
        "put p99 alone",
        "beside",
        "ratio",
    ];
    let mut table = Table::labeled(2, columns);
    for at in document.load_positions() {
        for server in &document.servers {
            let turns = turns(document, server, at);
            let Some((_, first)) = turns.first() else { continue };
            let cell = |of: &dyn Fn(&[KindSample], &Beside) -> Option<f64>,
                        format: &dyn Fn(f64) -> String| {
                let values = Vec::from_iter(turns.iter().filter_map(|&(alone, beside)| of(alone, beside)));
                median(&values).map_or_else(|| "too short".to_owned(), format)
            };
            let mut cells = vec![
                first.name.clone(),
                server.name.clone(),
                cell(&|_, beside| Some(beside.seconds * 1e6), &units::micros),
                cell(&|_, beside| Some(beside.client_cpu_seconds / beside.seconds), &units::percent),
            ];
            for kind in KINDS {
                cells.extend([
                    cell(&|alone, _| p99(alone, kind), &units::micros),
                    cell(&|_, beside| p99(&beside.kinds, kind), &units::micros),
                    cell(&|alone, beside| Some(p99(&beside.kinds, kind)? / p99(alone, kind)?), &|ratio| {
                        format!("{ratio:.2}{}", if server.is_disturbed { " (?)" } else { "" })
                    }),
                ]);
            }
            table.row(cells);
        }
    }
    (!table.is_empty()).then_some(table)
}

pub(super) fn section(document: &Document) -> Option<Section> {
    let section = Section::new("maintenance", "Beside maintenance").with(table(document)?);
    let figure = Figure::new("p99 of the puts in each second", over_time(document))
        .caption("The first counted turn of each server. Its line ends when it has finished the task.");
    Some(section.with(figure))
}

/// Each load gets the time that its slowest server took.
fn over_time(document: &Document) -> Lines {
    let line = |server: &Server| Line { name: server.name.clone(), points: Vec::new() };
    let (mut lines, mut spans) = (Vec::from_iter(document.servers.iter().map(line)), Vec::<Span>::new());
    for at in document.load_positions() {
        let (start, mut span) = (spans.last().map_or(0.0, |last| last.to), None::<Span>);
        for (server, line) in document.servers.iter().zip(&mut lines) {
            let Some(&(_, beside)) = turns(document, server, at).first() else { continue };
            let values = beside.put_p99_us_before.iter().chain(&beside.put_p99_us).chain(&[f64::NAN]);
            let points = values.enumerate().map(|(second, p99)| (start + second as f64 + 0.5, *p99));
            // A second without puts has a p99 of zero.
            line.points.extend(points.filter(|(_, p99)| *p99 != 0.0));
            let from = start + beside.put_p99_us_before.len() as f64;
            let label = beside.name.trim_start_matches("beside-").to_owned();
            let span = span.get_or_insert(Span { from, to: from, label });
            span.to = span.to.max(from + beside.seconds.ceil());
        }
        spans.extend(span);
    }
    Lines {
        x: "seconds".to_owned(),
        unit: "us".to_owned(),
        scale: Scale::Log,
        lines,
        spans,
        ..Lines::default()
    }
}
