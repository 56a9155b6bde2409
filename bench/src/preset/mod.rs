//! `perf` and `datascale`: the scenarios of `etcdctl check`, with its thresholds and output, plus percentiles.
//!
//! The keys use a prefix that must be empty, and are deleted afterwards, also after Ctrl-C. As in etcd, each client has
//! its own connection and one put in flight. Keys and values have etcd's sizes.

mod arguments;
mod clean;
mod datascale;
mod document;
mod perf;
mod puts;

pub(crate) use arguments::{DatascaleArguments, PerfArguments, Size, check_prefix};
pub(crate) use clean::slow_call;
pub(crate) use datascale::{check as check_datascale, run as run_datascale};
pub(crate) use document::{DATASCALE, Document, PERF};
pub(crate) use perf::{check as check_perf, run as run_perf};

use crate::calls::Login;
use crate::client::Target;
use crate::load::Server;

/// The parameters of a check, from `graven-bench` or `gravenctl`.
pub(crate) struct CheckConfig<'a> {
    pub(crate) size: Size,
    pub(crate) prefix: &'a str,
    pub(crate) auto_compact: bool,
    pub(crate) auto_defrag: bool,
    pub(crate) target: Target,
    pub(crate) login: Option<&'a dyn Login>,
    pub(crate) server: Server,
}
