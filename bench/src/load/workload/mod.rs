//! Workloads: they generate single requests and check the responses.

pub(super) mod encode;
mod range;
mod txn;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
pub(crate) use range::{Range, ReadOptions};
pub(crate) use txn::Txns;

use super::keys::Keys;
use super::plan::{Kind, Plan};
use super::response;
use super::schedule::{self, RngPurpose};
use super::values::Values;
use crate::client::Method;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestInfo {
    pub(crate) method: Method,
    pub(crate) kind: usize,
}

/// The data that a response is checked against.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected<'a> {
    /// An index into [`Workload::kinds`].
    pub(crate) kind: usize,
    /// The key that [`Workload::next`] stored.
    pub(crate) key: &'a [u8],
    /// The highest revision received before the request was sent. A write must return a higher one.
    pub(crate) max_revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Success {
    pub(crate) revision: i64,
    /// A read found no key, which is cheaper for the server.
    pub(crate) is_empty: bool,
}

impl Success {
    /// For a write, or a response whose keys are not inspected.
    pub(crate) fn of(revision: i64) -> Success {
        Success { revision, is_empty: false }
    }
}

/// Why a response is wrong. Violations are counted by this text.
pub(crate) type Violation = &'static str;

pub(super) const MALFORMED: Violation = "wrong response: the message is malformed";
pub(super) const NO_REVISION: Violation = "wrong response: the header has no revision";
pub(super) const STALE_REVISION: Violation =
    "wrong response: stale revision, older than one that was received before the request was sent";

/// A source of requests. Each thread has its own.
pub(crate) trait Workload {
    fn kinds(&self) -> &'static [&'static str];

    /// Encodes the next request into `message`, and stores in `key` what the check needs. Both are empty on entry.
    fn next(&mut self, message: &mut Vec<u8>, key: &mut Vec<u8>) -> RequestInfo;

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation>;
}

pub(crate) struct RequestSource {
    pub(crate) random: ChaCha8Rng,
    pub(crate) keys: Keys,
    pub(crate) values: Values,
}

impl RequestSource {
    /// For one thread of the plan. All threads share `counter`.
    pub(crate) fn new(plan: &Plan, thread: usize, counter: &Arc<AtomicU64>) -> RequestSource {
        let random = |purpose| schedule::random(plan.seed, plan.thread_position(thread), purpose);
        RequestSource {
            random: random(RngPurpose::Requests),
            keys: Keys::new(plan.key_format, plan.key_size, plan.key_space, plan.distribution, counter)
                .of_part(plan.part),
            values: Values::new(plan.value_sizes, random(RngPurpose::Values)),
        }
    }
}

pub(crate) fn make(plan: &Plan, thread: usize, counter: &Arc<AtomicU64>) -> Box<dyn Workload> {
    let source = RequestSource::new(plan, thread, counter);
    match &plan.kind {
        Kind::Put => Box::new(Put::new(source)),
        Kind::Range(options) => Box::new(Range::new(source, options.clone())),
        Kind::TxnPut { operations } => Box::new(Txns::new(source, *operations, None, ReadOptions::default())),
        Kind::TxnMixed { operations, reads, options } => {
            Box::new(Txns::new(source, *operations, Some(*reads), options.clone()))
        }
        Kind::Mixed { reads, options } => Box::new(Mixed::new(source, *reads, options.clone())),
        _ => unreachable!("the other loads have their own scenario"),
    }
}

/// Checks that a write's revision is higher than any that was received before the write was sent.
pub(super) fn check_write(revision: i64, max_revision: i64) -> Result<i64, Violation> {
    match revision {
        ..=0 => Err(NO_REVISION),
        revision if revision <= max_revision => Err(STALE_REVISION),
        revision => Ok(revision),
    }
}

/// Single puts.
pub(crate) struct Put {
    source: RequestSource,
    name: Vec<u8>,
}

impl Put {
    pub(crate) fn new(source: RequestSource) -> Put {
        Put { source, name: Vec::new() }
    }
}

impl Workload for Put {
    fn kinds(&self) -> &'static [&'static str] {
        &["put"]
    }

    fn next(&mut self, message: &mut Vec<u8>, _: &mut Vec<u8>) -> RequestInfo {
        let RequestSource { random, keys, values } = &mut self.source;
        keys.write(keys.number(random), &mut self.name);
        encode::put(&self.name, values.next(random), message);
        RequestInfo { method: Method::Put, kind: 0 }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        check_write(response::revision(response).map_err(|_| MALFORMED)?, expected.max_revision)
            .map(Success::of)
    }
}

/// A random mix of single puts and single reads.
pub(crate) struct Mixed {
    put: Put,
    /// The fraction of reads, from 0 to 1.
    reads: f64,
    options: ReadOptions,
}

const READ: usize = 0;
const WRITE: usize = 1;

impl Mixed {
    pub(crate) fn new(source: RequestSource, reads: f64, options: ReadOptions) -> Mixed {
        Mixed { put: Put::new(source), reads, options }
    }
}

impl Workload for Mixed {
    fn kinds(&self) -> &'static [&'static str] {
        &["range", "put"]
    }

    fn next(&mut self, message: &mut Vec<u8>, key: &mut Vec<u8>) -> RequestInfo {
        if self.put.source.random.random::<f64>() < self.reads {
            self.options.encode(&mut self.put.source, key, message);
            return RequestInfo { method: Method::Range, kind: READ };
        }
        RequestInfo { kind: WRITE, ..self.put.next(message, key) }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        match expected.kind {
            READ => self.options.check(expected, response),
            _ => self.put.check(expected, response),
        }
    }
}
