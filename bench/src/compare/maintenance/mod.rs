//! The loads `beside-...`: an open loop of puts and gets, first alone and then for as long as some maintenance takes.

mod periodic;
mod report;
mod tasks;

pub(super) use report::{section, table};
use serde::{Deserialize, Serialize};
pub(super) use tasks::{Task, compact, wait_until_idle};

use self::tasks::Finished;
use super::document::{KINDS, KindSample};
use crate::load::{Results, Trace};
use crate::measure::Timeline;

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
