//! `perf` and `datascale`: the scenarios of `etcdctl check`, with its thresholds and output, plus percentiles.
//!
//! The keys use a prefix that must be empty, and are deleted afterwards, also after Ctrl-C. As in etcd, each client has
//! its own connection and one put in flight. Keys and values have etcd's sizes.

mod arguments;
mod clean;
mod config;
mod datascale;
mod document;
mod memory;
mod perf;
mod puts;

pub(crate) use arguments::{DatascaleArguments, PerfArguments, Size, check_prefix};
pub(crate) use clean::slow_call;
pub(crate) use config::CheckConfig;
pub(crate) use datascale::{check as check_datascale, run as run_datascale};
pub(crate) use document::{DATASCALE, Document, PERF};
pub(crate) use perf::{check as check_perf, run as run_perf};
