//! Single puts.

use super::super::response;
use super::{
    Expected, MALFORMED, RequestInfo, RequestSource, Success, Violation, Workload, check_write, encode,
};
use crate::client::Method;

pub(crate) struct Put {
    pub(super) source: RequestSource,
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
