//! The loads: which requests are sent, when they are sent, and the results.
//!
//! *Closed loop*: each client has one request in flight and sends the next after the response. This shows the peak
//! throughput. Its latencies say little, because a stall also delays the requests that would have observed it.
//!
//! *Open loop* (`--rate`): requests are due at scheduled times, whether or not earlier ones have completed, and latency
//! is measured from the due time. A stall then shows in the latency of every request that was due during it.
//!
//! A [`job`] describes operations on keys for any target, and verifies the values that it reads. It is made from the
//! [`plan`], or by [`ycsb`] from properties, and all loads take their keys and values from one. [`embedded`] runs a job on
//! the engine.
//!
//! On a cluster, a [`Scenario`](driver::Scenario) runs operations: those of a job, or others that span several calls
//! ([`stm`], [`lease`]) or expect events on streams ([`watching`], [`kubernetes`]). The [`driver`] runs a scenario on one
//! thread and records its [`Stats`](stats::Stats). [`run`] merges the threads' results into a [`document`], from which the
//! table and the HTML page are rendered.

mod arguments;
mod distributions;
mod document;
mod driver;
pub(crate) mod embedded;
pub(crate) mod job;
mod join;
mod keys;
mod kubernetes;
mod lease;
mod limit;
mod login;
mod manifests;
mod other_keys;
mod part;
mod plan;
mod replay;
mod run;
mod schedule;
mod search;
mod show;
mod snapshot;
mod stats;
mod stm;
mod watching;
pub(crate) mod wire;
mod ycsb;

use std::time::{Duration, SystemTime};

pub(crate) use arguments::{
    Load, LoadArguments, MixedArguments, NoArguments, RangeArguments, TxnArguments, TxnMixedArguments,
    range_options, rate,
};
pub(crate) use distributions::{Distribution, Lengths};
pub(crate) use document::{Count, Document, Ending, KIND, Results, Server};
pub(crate) use job::ReadOptions;
pub(crate) use job::values::ValueSizes;
pub(crate) use join::join;
pub(crate) use keys::{KeyFormat, Keys};
pub(crate) use kubernetes::Cluster;
pub use kubernetes::control_plane_writes;
pub(crate) use lease::LeaseLoad;
pub(crate) use limit::Limit;
pub(crate) use login::LoginArguments;
pub(crate) use other_keys::check_store;
pub(crate) use plan::{Kind, OPEN_CLIENTS, Plan};
pub(crate) use replay::{LIVE_BYTES, ReplayArguments, ReplayLoad, WRITTEN_BYTES};
pub(crate) use run::{measure, measure_during, run};
pub(crate) use schedule::{End, Pace};
pub(crate) use snapshot::SnapshotLoad;
pub(crate) use stats::Trace;
pub(crate) use stm::StmLoad;
pub(crate) use watching::{
    STAMP_BYTES, WATCH_LATENCY_RATE, WatchGetArguments, WatchOptions, watch_latency_default,
};
pub(crate) use ycsb::YcsbArguments;
pub use ycsb::ycsb_rates;

use crate::measure::Timeline;
use crate::measure::report::Page;

impl crate::document::Document for Document {
    fn print(&self) {
        show::print(self);
    }

    fn page(&self) -> Page {
        show::page(self)
    }

    fn timelines(&self) -> Option<(SystemTime, Vec<(&str, &Timeline)>)> {
        let started = Duration::try_from_secs_f64(self.started).unwrap_or_default();
        let kinds = self.results.kinds.iter().map(|kind| (kind.name.as_str(), &kind.timeline));
        Some((SystemTime::UNIX_EPOCH + started, kinds.collect()))
    }
}
