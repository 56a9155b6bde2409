//! The puts of the durability check.

use std::time::Instant;

use api::etcdserverpb::PutRequest;
use prost::Message;

use crate::calls::{CallResult, CallSource, NextCall};
use crate::client::Method;
use crate::error::Result;
use crate::measure::Latencies;

/// Sends one put at a time until a deadline.
pub(super) struct SequentialPuts {
    until: Instant,
    request: Vec<u8>,
    pub(super) latencies: Latencies,
    pub(super) failed: Option<String>,
}

impl SequentialPuts {
    pub(super) fn new(until: Instant) -> SequentialPuts {
        let (key, value) = (b"graven-bench/parity".to_vec().into(), vec![b'v'; 256].into());
        let request = PutRequest { key, value, ..PutRequest::default() }.encode_to_vec();
        SequentialPuts { until, request, latencies: Latencies::new(), failed: None }
    }
}

impl CallSource for SequentialPuts {
    fn next(&mut self, _: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if now >= self.until || self.failed.is_some() {
            return Ok(NextCall::End);
        }
        message.extend_from_slice(&self.request);
        Ok(NextCall::Call(Method::Put))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        match done.response {
            Ok(_) => self.latencies.record(done.at.saturating_duration_since(done.sent)),
            Err(failure) => self.failed = Some(failure.to_string()),
        }
        Ok(())
    }
}
