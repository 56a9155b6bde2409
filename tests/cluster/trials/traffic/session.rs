//! One client. It uses one member for a while, switches after an error, and never retries a request.

use std::cell::RefMut;
use std::rc::Rc;
use std::time::Duration;

use api::etcdserverpb::ResponseHeader;
use bytes::Bytes;
use cluster_tests::Client;
use tests::SeededRng;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tonic::Status;

use super::{CLIENT_RATE, Shared, wire};
use crate::history::{EMPTY, History, LeaseCall, Op, Request, Response, Timestamp};

pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Some calls wait longer than a fault lasts, because the late response of a deposed leader matters most.
const LONG_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct Session {
    pub(super) shared: Rc<Shared>,
    pub(super) rng: SeededRng,
    pub(super) member: usize,
    must_switch: bool,
    pace: Interval,
}

impl Session {
    pub(super) fn new(shared: Rc<Shared>, rng: SeededRng) -> Self {
        let mut pace = interval(Duration::from_secs(1) / CLIENT_RATE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { shared, rng, member: 0, must_switch: true, pace }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.shared.stopping.get()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.shared.began.elapsed()
    }

    pub(super) fn history(&self) -> RefMut<'_, History> {
        self.shared.history.borrow_mut()
    }

    /// The newest revision in the recorded log.
    pub(super) fn logged(&self) -> i64 {
        EMPTY + self.history().log.len() as i64
    }

    /// A put of a unique value.
    pub(super) fn put(&mut self, key: &Bytes, lease: i64) -> Op {
        let repeats = if self.rng.one_in(50) { 300 } else { 1 };
        Op::Put {
            key: key.clone(),
            value: format!("{:016x}", self.rng.next_u64()).repeat(repeats).into(),
            lease,
        }
    }

    /// Makes the next call choose a member again.
    pub(super) fn switch_member(&mut self) {
        self.must_switch = true;
    }

    /// Waits until the next call is due, and returns the client to send it with.
    pub(super) async fn next_client(&mut self) -> Client {
        self.pace.tick().await;
        let members = self.shared.members.borrow();
        if std::mem::take(&mut self.must_switch)
            || self.rng.one_in(200)
            || !members.contains_key(&self.member)
        {
            self.member = **self.rng.pick(&Vec::from_iter(members.keys()));
        }
        members[&self.member].clone()
    }

    /// Awaits a call with a timeout, and counts its error.
    pub(super) async fn with_timeout<T>(
        &mut self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let wait = if self.rng.one_in(5) { LONG_TIMEOUT } else { SHORT_TIMEOUT };
        let result = timeout(wait, call)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("the client gave up")));
        result.inspect_err(|status| {
            self.shared.errors.borrow_mut().count(self.member, status);
            self.switch_member();
        })
    }

    /// Records a call that the current member has just acknowledged.
    pub(super) fn record_lease_call(
        &self,
        method: &'static str,
        began: Timestamp,
        header: Option<ResponseHeader>,
    ) {
        let revision = header.unwrap_or_default().revision;
        let call = LeaseCall { member: self.member, method, began, ended: self.now(), revision };
        self.history().lease_calls.push(call);
    }

    pub(super) async fn call(&mut self, request: impl Into<Request>) -> Option<Response> {
        let (request, client) = (request.into(), self.next_client().await);
        let began = self.now();
        let result = self.with_timeout(wire::send(&client, &request)).await;
        self.shared.record_call(self.member, began, request, &result);
        result.ok()
    }
}
