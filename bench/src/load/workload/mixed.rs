//! A random mix of single puts and single reads.

use rand::RngExt;

use super::super::response;
use super::range::ReadOptions;
use super::{
    Expected, MALFORMED, RequestInfo, RequestSource, Success, Violation, Workload, check_write, encode,
};
use crate::client::Method;

pub(crate) struct Mixed {
    source: RequestSource,
    /// The fraction of reads, from 0 to 1.
    reads: f64,
    options: ReadOptions,
    name: Vec<u8>,
}

const READ: usize = 0;
const WRITE: usize = 1;

impl Mixed {
    pub(crate) fn new(source: RequestSource, reads: f64, options: ReadOptions) -> Mixed {
        Mixed { source, reads, options, name: Vec::new() }
    }
}

impl Workload for Mixed {
    fn kinds(&self) -> &'static [&'static str] {
        &["range", "put"]
    }

    fn next(&mut self, message: &mut Vec<u8>, key: &mut Vec<u8>) -> RequestInfo {
        if self.source.random.random::<f64>() < self.reads {
            self.options.encode(&mut self.source, key, message);
            return RequestInfo { method: Method::Range, kind: READ };
        }
        let RequestSource { random, keys, values } = &mut self.source;
        keys.write(keys.number(random), &mut self.name);
        encode::put(&self.name, values.next(random), message);
        RequestInfo { method: Method::Put, kind: WRITE }
    }

    fn check(&self, expected: Expected<'_>, response: &[u8]) -> Result<Success, Violation> {
        match expected.kind {
            READ => self.options.check(expected, response),
            _ => check_write(response::revision(response).map_err(|_| MALFORMED)?, expected.max_revision)
                .map(Success::of),
        }
    }
}
