//! `--fill`: puts each key once, as fast as the server accepts them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::distribution::Distribution;
use super::job::calls::JobCalls;
use super::plan::Plan;
use super::response;
use super::schedule::{RngPurpose, random};
use super::workload::{Put, RequestSource, Workload as _};
use crate::calls::{BACKOFF, CallResult, CallSource, NextCall, drive};
use crate::client::{Client, Method};
use crate::error::{Error, Result};
use crate::measure::Stop;

const CLIENTS: usize = 256;
/// The fill fails if the server rejects all puts for this long.
const MAX_BACKPRESSURE: Duration = Duration::from_secs(120);

pub(super) fn fill(plan: &Plan, stop: &Stop) -> Result<()> {
    // The load must not repeat these values, because a server that compresses would gain from it.
    let plan = Plan { distribution: Distribution::Sequential, seed: !plan.seed, ..plan.clone() };
    let mut puts = Put::new(RequestSource::new(&plan, 0, &Arc::default()));
    let preload = plan.job.as_ref().map(|job| job.preload(plan.key_space, 0));
    let mut of_job = preload.map(|job| JobCalls::new(&job, random(plan.seed, 0, RngPurpose::Requests), 1));
    let next_put = |message: &mut Vec<u8>| match &mut of_job {
        Some(calls) => calls.encode_next(message),
        None => _ = puts.next(message, &mut Vec::new()),
    };
    let mut calls = FillCalls::new(plan.part.share(plan.key_space), next_put, Instant::now());
    let mut client = Client::connect(&plan.target, plan.connections.min(CLIENTS))?;
    while calls.unsent > 0 || !calls.rejected.is_empty() {
        drive(&mut client, CLIENTS, stop, None, &mut calls)?;
    }
    plan.job.iter().for_each(|job| job.records.add_preload(plan.key_space, calls.first_revision));
    Ok(())
}

struct FillCalls<F> {
    next_put: F,
    unsent: u64,
    /// By client: the request of its call.
    sent: Vec<Vec<u8>>,
    rejected: Vec<Vec<u8>>,
    accepted_at: Instant,
    resume_at: Instant,
    /// The lowest of all puts.
    first_revision: i64,
}

impl<F> FillCalls<F> {
    fn new(unsent: u64, next_put: F, now: Instant) -> FillCalls<F> {
        let sent = vec![Vec::new(); CLIENTS];
        FillCalls {
            next_put,
            unsent,
            sent,
            rejected: Vec::new(),
            accepted_at: now,
            resume_at: now,
            first_revision: i64::MAX,
        }
    }
}

impl<F: FnMut(&mut Vec<u8>)> CallSource for FillCalls<F> {
    fn next(&mut self, client: usize, now: Instant, message: &mut Vec<u8>) -> Result<NextCall> {
        if now < self.resume_at {
            return Ok(NextCall::At(self.resume_at));
        }
        match self.rejected.pop() {
            Some(rejected) => *message = rejected,
            None if self.unsent == 0 => return Ok(NextCall::End),
            None => {
                self.unsent -= 1;
                (self.next_put)(message);
            }
        }
        self.sent[client].clone_from(message);
        Ok(NextCall::Call(Method::Put))
    }

    fn done(&mut self, done: CallResult<'_>) -> Result<()> {
        match done.response {
            Ok(response) => {
                self.accepted_at = done.at;
                self.first_revision = self.first_revision.min(response::revision(response).unwrap_or(0));
            }
            Err(_) if done.is_backpressure() && done.at < self.accepted_at + MAX_BACKPRESSURE => {
                self.rejected.push(std::mem::take(&mut self.sent[done.client]));
                self.resume_at = done.at + BACKOFF;
            }
            Err(failure) => return Err(Error::Wrong(format!("--fill: cannot write the keys: {failure}"))),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Failure;

    #[test]
    fn a_rejected_put_is_repeated_after_a_backoff_but_not_forever() {
        let failure = Failure::Status { code: 8, message: "etcdserver: too many requests".into() };
        let (start, mut message) = (Instant::now(), Vec::new());
        let rejection = |at| CallResult { client: 0, sent: at, at, response: Err(&failure) };
        let mut calls = FillCalls::new(1, |message: &mut Vec<u8>| message.push(7), start);
        assert!(matches!(calls.next(0, start, &mut Vec::new()), Ok(NextCall::Call(_))));
        calls.done(rejection(start)).unwrap();
        assert!(matches!(calls.next(0, start, &mut message), Ok(NextCall::At(_))));
        assert!(matches!(calls.next(0, start + BACKOFF, &mut message), Ok(NextCall::Call(_))));
        assert_eq!(message, [7]);
        assert!(matches!(calls.next(1, start + BACKOFF, &mut Vec::new()), Ok(NextCall::End)));
        assert!(calls.done(rejection(start + MAX_BACKPRESSURE)).is_err());
    }
}
