//! The loads `beside-...`: an open loop of puts and gets, first alone and then for as long as some maintenance takes.

mod report;
mod tasks;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) use report::{section, table};
pub(super) use tasks::{Task, compact, wait_until_idle};

use super::document::KindSample;
use crate::load::Results;

/// The requests that were due during a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Beside {
    /// The name of the load.
    name: String,
    seconds: f64,
    /// Of the client that has caused the task.
    client_cpu_seconds: f64,
    kinds: Vec<KindSample>,
    /// The p99 of the puts in each second.
    put_p99_us_before: Vec<f64>,
    put_p99_us: Vec<f64>,
}

impl Beside {
    pub(super) fn new(
        name: &str,
        before: &Results,
        during: &Results,
        took: Duration,
        client_cpu: Duration,
    ) -> Beside {
        let by_second = |results: &Results| {
            let puts = results.kinds.iter().filter(|kind| kind.name == "put");
            puts.flat_map(|puts| puts.timeline.intervals()).map(|second| second.micros(0.99)).collect()
        };
        Beside {
            name: name.to_owned(),
            seconds: took.as_secs_f64(),
            client_cpu_seconds: client_cpu.as_secs_f64(),
            kinds: KindSample::all_of(during),
            put_p99_us_before: by_second(before),
            put_p99_us: by_second(during),
        }
    }
}
