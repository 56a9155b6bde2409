//! Stands in for a member's event loop: passes the RPCs of scenarios to the production router, and ends each with its
//! response, its timeout or the loss of its connection.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use net::front;
use net::front::grpc::{
    Call, CallId, CallTimer, Code, Frame, Metadata, Method, Outcome, Services, Status, Stream,
};
use net::front::loops::LoopId;
use net::front::testing::FakeStreamClient;

use super::rpc_checks::SentRpc;
use super::world::World;
use crate::Member;
use crate::config::HttpOptions;
use crate::services::Router;

/// What a client sees if its member is down, or is killed before it responds.
pub(super) const CONNECTION_LOST: Status = Status::fixed(Code::Unavailable, "the connection is lost");

/// Lower numbers belong to the calls of the random clients.
const FIRST_CALL: u32 = 1 << 31;

pub(super) fn is_rpc(call: CallId) -> bool {
    call.to_bits() >= front::testing::call(FIRST_CALL).to_bits()
}

/// The RPCs of a scenario, by the bits of their call ids.
#[derive(Default)]
pub(super) struct Rpcs {
    sent: u32,
    /// The event loops do not end their batches, as if they were still busy with other connections.
    pub(super) keeps_batches_open: bool,
    /// The event loops do not run what other threads have posted to them.
    pub(super) holds_posts: bool,
    open: BTreeMap<u128, OpenRpc>,
    results: BTreeMap<u128, Result<Frame, Status>>,
}

impl Rpcs {
    pub(super) fn open_at(&self, member: u64) -> Vec<CallId> {
        self.open.values().filter(|rpc| rpc.member == member).map(|rpc| rpc.id).collect()
    }

    pub(super) fn result(&self, id: CallId) -> Option<&Result<Frame, Status>> {
        self.results.get(&id.to_bits())
    }
}

struct OpenRpc {
    id: CallId,
    member: u64,
    metadata: Metadata,
    sent: SentRpc,
    phase: Phase,
    /// The result of a step of a lock or an election, until its stream runs.
    completion: Option<Result<Frame, Status>>,
}

enum Phase {
    /// The member has not read the request.
    Sent,
    Pending {
        deadline: Instant,
        late: Status,
    },
    /// The client waits for the first response.
    Streaming(Box<dyn Stream>, FakeStreamClient),
}

impl OpenRpc {
    /// Passes the request to its handler. Returns the result, if that is ready.
    fn begin(&mut self, router: &Router, now: Instant) -> Option<Result<Frame, Status>> {
        let call = Call {
            method: self.sent.method,
            id: self.id,
            metadata: &self.metadata,
            common_name: None,
            address: None,
            now,
            alone: false,
            laps: &CallTimer::default(),
            buffer: &mut BytesMut::new(),
        };
        let request = self.sent.request.clone();
        if !call.method.runs_as_stream() {
            match router.unary(call, request) {
                Outcome::Ready(result) => return Some(result),
                Outcome::Pending(timeout) => {
                    self.phase = Phase::Pending { deadline: now + timeout.limit, late: timeout.late }
                }
            }
            return None;
        }
        let mut client = FakeStreamClient::new(usize::MAX);
        let mut stream = match router.open_stream(call, client.waker()) {
            Ok(stream) => stream,
            Err(status) => return Some(Err(status)),
        };
        client.enter(now, |out| stream.message(request, out));
        self.phase = Phase::Streaming(stream, client);
        self.poll(router, now)
    }

    /// Handles a timeout or the wake-up of a stream. The result of a unary call arrives as a completion instead.
    fn poll(&mut self, router: &Router, now: Instant) -> Option<Result<Frame, Status>> {
        match &mut self.phase {
            Phase::Pending { deadline, late } if now >= *deadline => {
                router.abandoned(self.sent.method, self.id);
                Some(Err(late.clone()))
            }
            Phase::Sent | Phase::Pending { .. } => None,
            Phase::Streaming(stream, client) => {
                if let Some(result) = self.completion.take() {
                    client.enter(now, |out| stream.answered(result, out));
                }
                while client.ended().is_none() && client.run(now, |out| stream.wake(out)) {}
                let response = client.take_sent().into_iter().next();
                response.map(Ok).or_else(|| client.ended().cloned().map(Err))
            }
        }
    }
}

/// Runs `work`, and also returns the ids that it has taken for proposals. No task runs meanwhile, so they are all for
/// clients.
fn with_proposal_ids<T>(member: &Member, work: impl FnOnce() -> T) -> (T, Range<u64>) {
    let before = member.writes.ids.next();
    let result = work();
    (result, before + 1..member.writes.ids.next())
}

fn router(member: &Arc<Member>) -> Router {
    Router::new(Arc::clone(member), HttpOptions::default())
}

impl World {
    pub(super) fn send_rpc(
        &mut self,
        member: u64,
        method: Method,
        metadata: Metadata,
        request: Bytes,
    ) -> CallId {
        let id = front::testing::call(FIRST_CALL + self.rpcs.sent);
        self.rpcs.sent += 1;
        self.trace_line(format_args!("client > {member}: {method:?}"));
        let sent = SentRpc { method, request, at: self.oracle.now, floor: self.oracle.acknowledged };
        self.rpcs.open.insert(
            id.to_bits(),
            OpenRpc { id, member, metadata, sent, phase: Phase::Sent, completion: None },
        );
        if self.running().contains(&member) {
            self.run_event_loop(member);
            self.wake(member);
        } else {
            self.close_connections(member);
        }
        id
    }

    /// One iteration of the member's event loop, if it has an RPC and is not frozen.
    pub(super) fn run_event_loop(&mut self, id: u64) {
        let calls = self.rpcs.open_at(id);
        if calls.is_empty() || self.hosts[&id].busy_until > self.now {
            return;
        }
        let now = self.host(id).clock()();
        let member = Arc::clone(&self.process(id).member);
        let router = router(&member);
        // A call that had to wait, as for its member to catch up, continues here.
        let resume = || {
            if !self.rpcs.holds_posts {
                router.drain_posts(LoopId(0), &mut bytes::BytesMut::new());
            }
        };
        let ((), resumed) = with_proposal_ids(&member, resume);
        for proposal in resumed {
            self.oracle.submit_rpc(proposal);
            self.wake(id);
        }
        router.begin_batch(LoopId(0));
        for call in calls {
            let rpc = self.rpcs.open.get_mut(&call.to_bits()).unwrap();
            let (result, proposals) = match rpc.phase {
                Phase::Sent => with_proposal_ids(&member, || rpc.begin(&router, now)),
                Phase::Streaming(..) => with_proposal_ids(&member, || rpc.poll(&router, now)),
                Phase::Pending { .. } => (rpc.poll(&router, now), 0..0),
            };
            if let Some(result) = result {
                self.end_call(id, call);
                self.finish_rpc(call, result);
            } else if let Some(proposal) = proposals.last() {
                let request = self.oracle.submit_rpc(proposal);
                self.process(id).calls.insert(request, call);
                self.wake(id);
            }
        }
        if !self.rpcs.keeps_batches_open {
            router.end_batch(LoopId(0));
        }
    }

    /// A completion ends a unary call. A stream handles it in the next iteration.
    pub(super) fn complete_rpc(&mut self, call: CallId, result: Result<Frame, Status>) {
        match self.rpcs.open.get_mut(&call.to_bits()) {
            Some(OpenRpc { phase: Phase::Streaming(..), completion, member, .. }) => {
                *completion = Some(result);
                let member = *member;
                self.wake(member);
            }
            _ => self.finish_rpc(call, result),
        }
    }

    /// Passes a result to the client, unless the call has already ended.
    pub(super) fn finish_rpc(&mut self, call: CallId, result: Result<Frame, Status>) {
        let Some(OpenRpc { member, sent, .. }) = self.rpcs.open.remove(&call.to_bits()) else { return };
        self.trace_line(format_args!("{member} > client: {:?} {:?}", sent.method, result.as_ref().err()));
        if let Ok(response) = &result {
            self.oracle.check_rpc(&sent, &response.message());
        }
        self.rpcs.results.insert(call.to_bits(), result);
    }

    /// The client leaves before it has a result.
    pub(super) fn abandon_rpc(&mut self, call: CallId) {
        let rpc = self.rpcs.open.remove(&call.to_bits()).expect("the call has no result yet");
        if matches!(rpc.phase, Phase::Pending { .. }) {
            router(&self.process(rpc.member).member).abandoned(rpc.sent.method, call);
        }
        self.end_call(rpc.member, call);
    }

    pub(super) fn close_connections(&mut self, member: u64) {
        for call in self.rpcs.open_at(member) {
            self.finish_rpc(call, Err(CONNECTION_LOST));
        }
    }
}
