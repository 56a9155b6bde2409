//! The one way to a handler: whatever a client sends, on a call or on a stream, is decoded, checked and asked for here,
//! and no handler sees it before.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use front::grpc::{Call, Frame, Metadata, Outcome, Status, Stream, StreamOut};
use front::loops::LoopId;
use prost::Message;

use crate::auth::{Access, Caller, Sender};
use crate::kv::{Costs, Txn};
use crate::member::Member;

/// A message of the API, from its bytes.
pub(super) trait Decode: Sized {
    fn decode(bytes: Bytes) -> Result<Self, Status>;
}

impl<M: Message + Default> Decode for M {
    fn decode(bytes: Bytes) -> Result<M, Status> {
        <M as Message>::decode(bytes).map_err(|error| Status::undecodable(&error))
    }
}

impl Decode for Txn {
    fn decode(bytes: Bytes) -> Result<Txn, Status> {
        Txn::decode_request(bytes).map_err(Status::from)
    }
}

/// A request that may run.
pub(crate) struct Admitted<M> {
    pub(super) request: M,
    /// As it came, for the log.
    pub(super) bytes: Bytes,
    /// Whoever asked.
    pub(super) caller: Caller,
}

/// For requests in which etcd refuses nothing without looking at data.
pub(super) fn anything<M>(_: &M) -> Result<(), Status> {
    Ok(())
}

/// A unary call on its way to its handler.
pub(super) struct Gate<'a> {
    pub(super) member: &'a Arc<Member>,
    pub(super) call: Call<'a>,
    pub(super) request: Bytes,
    pub(super) attempt: Attempt,
}

/// Whether a refusal for want of rights is final.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// Not if the member may be behind.
    First,
    /// The member has caught up.
    Last,
}

impl Gate<'_> {
    /// `check` is what etcd refuses without looking at data, `access` says what the request is about to do.
    pub(super) fn pass<M: Decode>(
        self,
        check: impl FnOnce(&M) -> Result<(), Status>,
        access: impl FnOnce(&M) -> Access<'_>,
        handler: impl FnOnce(&Arc<Member>, Call<'_>, Admitted<M>) -> Outcome,
    ) -> Outcome {
        match M::decode(self.request.clone()) {
            Ok(request) => self.admit(request, check, access, handler),
            Err(status) => status.into(),
        }
    }

    /// As [`Gate::pass`], for what may add data. Whether there is room for that is asked first, as in etcd.
    pub(super) fn pass_with_room<M: Decode + Costs>(
        self,
        check: impl FnOnce(&M) -> Result<(), Status>,
        access: impl FnOnce(&M) -> Access<'_>,
        handler: impl FnOnce(&Arc<Member>, Call<'_>, Admitted<M>) -> Outcome,
    ) -> Outcome {
        match M::decode(self.request.clone()) {
            Ok(request) if !self.member.quota.has_room(request.cost()) => {
                self.member.refuse_over_quota(self.call.id)
            }
            Ok(request) => self.admit(request, check, access, handler),
            Err(status) => status.into(),
        }
    }

    fn admit<M>(
        self,
        request: M,
        check: impl FnOnce(&M) -> Result<(), Status>,
        access: impl FnOnce(&M) -> Access<'_>,
        handler: impl FnOnce(&Arc<Member>, Call<'_>, Admitted<M>) -> Outcome,
    ) -> Outcome {
        let Gate { member, call, request: bytes, attempt } = self;
        if let Err(status) = check(&request) {
            return status.into();
        }
        let admitted = member.rights.admit(Sender::of(&call), access(&request), &member.reader);
        let admitted = admitted.map_err(|failure| member.status_of(failure));
        let is_doubtful = match &admitted {
            // A token that was passed over may be from after authentication was enabled.
            Ok(caller) => !caller.is_somebody() && member.is_behind_token(call.metadata),
            Err(_) => member.may_lag() || member.is_behind_token(call.metadata),
        };
        if is_doubtful && attempt == Attempt::First {
            return member.retry_caught_up(&call, bytes);
        }
        match admitted {
            Ok(caller) => handler(member, call, Admitted { request, bytes, caller }),
            Err(status) => member.alarm_or(call.method, bytes, status).into(),
        }
    }
}

/// Whether somebody may still do something.
pub(super) type May<'a> = &'a dyn Fn(Access<'_>) -> Result<(), Status>;

/// A streaming RPC behind the gate; see [`Stream`].
pub(super) trait Handler<M> {
    /// Whoever sends the next request, for a handler that has to know.
    fn admitted(&mut self, caller: &Caller) {
        let _ = caller;
    }

    /// Somebody has lost a right since requests of this stream were let in. What goes on and would not be let in any more has
    /// to end here, before anything else is sent.
    fn reconsider(&mut self, may: May<'_>, out: &mut StreamOut<'_>) {
        let _ = (may, out);
    }

    /// The client sent a request, and it may run.
    fn request(&mut self, request: M, out: &mut StreamOut<'_>);

    /// The caller has no right to what it asked for.
    fn denied(&mut self, why: Status, out: &mut StreamOut<'_>) {
        out.finish(why);
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>);

    /// For a handler that waits for an answer under the stream's id.
    fn answered(&mut self, answer: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        let _ = (answer, out);
    }

    fn wake(&mut self, out: &mut StreamOut<'_>);
}

/// What a stream needs to see to its requests.
pub(super) struct StreamGate {
    pub(super) member: Arc<Member>,
    metadata: Metadata,
    common_name: Option<Box<str>>,
    at: LoopId,
}

impl StreamGate {
    /// For the stream that this call opens.
    pub(super) fn new(member: &Arc<Member>, call: &Call<'_>) -> StreamGate {
        StreamGate {
            member: Arc::clone(member),
            metadata: call.metadata.clone(),
            common_name: call.common_name.map(Box::from),
            at: call.id.loop_id(),
        }
    }

    /// Each request of the stream passes as the one of a unary call does; see [`Gate::pass`].
    pub(super) fn guard<M: Decode + 'static>(
        self,
        check: impl Fn(&M) -> Result<(), Status> + 'static,
        access: impl Fn(&M) -> Access<'_> + 'static,
        handler: impl Handler<M> + 'static,
    ) -> Box<dyn Stream> {
        let (losses, caller) = (self.member.rights.losses(), Caller::default());
        Box::new(Guarded { gate: self, check, access, handler, caller, losses, requests: PhantomData })
    }
}

struct Guarded<M, C, A, H> {
    gate: StreamGate,
    check: C,
    access: A,
    handler: H,
    /// Of the last request that was let in; all are sent with the same token.
    caller: Caller,
    /// As of when the handler was last asked to think again.
    losses: u64,
    requests: PhantomData<fn(M)>,
}

impl<M, C, A, H: Handler<M>> Guarded<M, C, A, H> {
    /// To be called before the handler may send anything.
    fn reconsider(&mut self, out: &mut StreamOut<'_>) {
        let member = &self.gate.member;
        let losses = member.rights.losses();
        if losses != self.losses {
            self.losses = losses;
            let may = |access: Access<'_>| {
                let decided = member.rights.reconsider(&self.caller, access, &member.reader);
                decided.map_err(|failure| member.status_of(failure))
            };
            self.handler.reconsider(&may, out);
        }
    }
}

impl<M, C, A, H> Stream for Guarded<M, C, A, H>
where
    M: Decode,
    C: Fn(&M) -> Result<(), Status>,
    A: Fn(&M) -> Access<'_>,
    H: Handler<M>,
{
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>) {
        let request = match M::decode(message) {
            Ok(request) => request,
            Err(status) => return out.finish(status),
        };
        if let Err(status) = (self.check)(&request) {
            return out.finish(status);
        }
        self.reconsider(out);
        let StreamGate { member, metadata, common_name, at } = &self.gate;
        let sender = Sender::new(metadata, common_name.as_deref(), *at, out.now());
        match member.rights.admit(sender, (self.access)(&request), &member.reader) {
            Ok(caller) => {
                self.handler.admitted(&caller);
                if caller.is_somebody() {
                    self.caller = caller;
                }
                self.handler.request(request, out);
            }
            Err(failure) => self.handler.denied(member.status_of(failure), out),
        }
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        self.handler.half_closed(out);
    }

    fn answered(&mut self, answer: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        self.reconsider(out);
        self.handler.answered(answer, out);
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        self.reconsider(out);
        self.handler.wake(out);
    }
}
