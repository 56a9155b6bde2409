//! Writes the history that the watches catch up on.

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;

use super::super::response;
use super::super::values::Values;
use super::super::workload::encode;
use crate::calls::{CallResult, CallSource, NextCall, drive};
use crate::client::{Client, Method};
use crate::error::{Error, Result};
use crate::measure::Stop;

/// The number of requests in flight.
const CLIENTS: usize = 256;

/// Puts each key `events` times. Returns the sorted revisions of each key. Fails with [`Error::Usage`] if the server
/// rejects a put, and on Ctrl-C.
pub(super) fn put(
    client: &mut Client,
    keys: &[Bytes],
    events: usize,
    values: &mut Values,
    random: &mut ChaCha8Rng,
    stop: &Stop,
) -> Result<Vec<Vec<i64>>> {
    let mut puts = Puts {
        keys,
        left: events * keys.len(),
        in_flight: [0; CLIENTS],
        revisions: vec![Vec::with_capacity(events); keys.len()],
        values,
        random,
    };
    drive(client, CLIENTS, stop, &mut puts)?;
    puts.revisions.iter_mut().for_each(|of_key| of_key.sort_unstable());
    Ok(puts.revisions)
}

struct Puts<'a> {
    keys: &'a [Bytes],
    left: usize,
    /// The key of each client's current put.
    in_flight: [usize; CLIENTS],
    revisions: Vec<Vec<i64>>,
    values: &'a mut Values,
    random: &'a mut ChaCha8Rng,
}

impl CallSource for Puts<'_> {
    fn next(&mut self, client: usize, _: std::time::Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(NextCall::End) };
        self.left = left;
        let key = left % self.keys.len();
        self.in_flight[client] = key;
        encode::put(&self.keys[key], self.values.next(self.random), message);
        Ok(NextCall::Call(Method::Put))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        let rejected = |why: String| Error::Usage(format!("--history: cannot write the events: {why}"));
        let response = done.response.map_err(|failure| rejected(failure.to_string()))?;
        match response::revision(response) {
            Ok(revision @ 1..) => {
                self.revisions[self.in_flight[done.client]].push(revision);
                Ok(())
            }
            _ => Err(rejected("a response has no revision".to_owned())),
        }
    }
}
