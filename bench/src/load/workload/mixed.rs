//! A random mix of single puts and single reads.

use rand::RngExt;

use super::range::ReadOptions;
use super::{Expected, Put, RequestInfo, RequestSource, Success, Violation, Workload};
use crate::client::Method;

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
