//! Classifies and counts errors.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;

use tonic::{Code, Status};

use crate::history::Outcome;

/// The errors that etcd's clients receive while members restart, apart from broken connections.
const OUTAGES: [&str; 11] = [
    "etcdserver: request timed out",
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: server stopped",
    "etcdserver: request cancelled",
    "raft proposal dropped",
    "raft: stopped",
    "context canceled",
    "the stream ended",
    NOT_PROPOSED,
    "use another member",
];
const NOT_PROPOSED: &str = "there is no connection available";
const COMPACTED: &str = "required revision has been compacted";
const NO_LEASE: &str = "requested lease not found";

/// Whether a rolling restart of etcd also causes this error.
pub(crate) fn is_outage(status: &Status) -> bool {
    status.source().is_some() || status.code() == Code::DeadlineExceeded || has_message(status, &OUTAGES)
}

/// What an error implies about the request's effect. A put that exceeds the quota fails but is still applied.
pub(super) fn outcome(status: &Status) -> Outcome {
    if has_message(status, &[COMPACTED]) {
        Outcome::Compacted
    } else if has_message(
        status,
        &[NO_LEASE, NOT_PROPOSED, "too many requests", "raft proposal dropped", "tcp connect error"],
    ) {
        Outcome::Rejected
    } else {
        Outcome::Unknown
    }
}

fn has_message(status: &Status, texts: &[&str]) -> bool {
    texts.iter().any(|text| status.message().contains(text))
}

#[derive(Debug, Default)]
pub(crate) struct Errors {
    counts: BTreeMap<String, usize>,
    /// Those that an outage explains.
    pub(super) outages: usize,
    /// The first that neither an outage nor the traffic itself explains.
    pub(crate) unexpected: Option<String>,
}

impl Errors {
    pub(super) fn count(&mut self, member: usize, status: &Status) {
        let text = match status.source() {
            Some(_) => "connection failed".to_owned(),
            None => format!("{:?}: {}", status.code(), status.message()),
        };
        if !is_outage(status)
            && !has_message(status, &[COMPACTED, NO_LEASE, "session is expired", "lost watcher"])
        {
            self.unexpected.get_or_insert_with(|| format!("{text} (m{member})"));
        }
        self.outages += usize::from(is_outage(status));
        *self.counts.entry(text).or_default() += 1;
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.counts.iter().try_for_each(|(text, count)| write!(out, "\n{count:>8} {text}"))
    }
}
