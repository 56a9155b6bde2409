//! The admission of each request of a stream, and of its earlier requests again after a permission was revoked.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use net::front::grpc::{Call, CallId, Frame, Metadata, Status, Stream, StreamOut};
use state::auth::Access;

use super::Decode;
use crate::Member;
use crate::auth::{Caller, Credentials};

pub(in crate::services) type PermissionCheck<'a> = &'a dyn Fn(Access<'_>) -> Result<(), Status>;

/// The handler of a streaming RPC, which receives only admitted requests; see [`Stream`].
pub(in crate::services) trait Handler<M> {
    /// Passes the caller of the next request to a handler that needs it.
    fn admitted(&mut self, _: &Caller) {}

    /// A permission was revoked after earlier requests were admitted. Cancel all work that is no longer allowed, before
    /// anything else is sent.
    fn recheck(&mut self, _: PermissionCheck<'_>, _: &mut StreamOut<'_>) {}

    fn request(&mut self, request: M, out: &mut StreamOut<'_>);

    fn denied(&mut self, why: Status, out: &mut StreamOut<'_>) {
        out.finish(why);
    }

    /// As in etcd, a stream usually goes on sending.
    fn half_closed(&mut self, _: &mut StreamOut<'_>) {}

    /// Handles a completion addressed to the stream's call id.
    fn answered(&mut self, _: Result<Frame, Status>, _: &mut StreamOut<'_>) {}

    fn wake(&mut self, out: &mut StreamOut<'_>);
}

pub(in crate::services) struct StreamAdmission {
    pub(in crate::services) member: Arc<Member>,
    metadata: Metadata,
    common_name: Option<Box<str>>,
    id: CallId,
    method: &'static str,
    address: Option<IpAddr>,
}

impl StreamAdmission {
    pub(in crate::services) fn new(member: &Arc<Member>, call: &Call<'_>) -> StreamAdmission {
        StreamAdmission {
            member: Arc::clone(member),
            metadata: call.metadata.clone(),
            common_name: call.common_name.map(Box::from),
            id: call.id,
            method: call.method.name(),
            address: call.address,
        }
    }

    /// Wraps `handler`, so that each request is admitted as in [`super::Admission::admit_unary`].
    pub(in crate::services) fn guard<M: Decode + 'static>(
        self,
        check: fn(&M) -> Result<(), Status>,
        access: fn(&M) -> Access<'_>,
        handler: impl Handler<M> + 'static,
    ) -> Box<dyn Stream> {
        let (revocations, caller) = (self.member.authorizer().revocations(), Caller::default());
        Box::new(AdmittedStream { admission: self, check, access, handler, caller, revocations })
    }
}

struct AdmittedStream<M, H> {
    admission: StreamAdmission,
    check: fn(&M) -> Result<(), Status>,
    access: fn(&M) -> Access<'_>,
    handler: H,
    /// The caller of the last admitted request. All requests of a stream use the same token.
    caller: Caller,
    /// The authorizer's count of revocations at the last recheck.
    revocations: u64,
}

impl<M, H: Handler<M>> AdmittedStream<M, H> {
    /// Call this before the handler can send anything.
    fn recheck(&mut self, out: &mut StreamOut<'_>) {
        let member = &self.admission.member;
        let revocations = member.authorizer().revocations();
        if revocations != self.revocations {
            self.revocations = revocations;
            let may = |access: Access<'_>| {
                let decided = member.authorizer().recheck(&self.caller, access, member.reader());
                decided.map_err(|failure| member.status_of(failure))
            };
            self.handler.recheck(&may, out);
        }
    }
}

impl<M: Decode, H: Handler<M>> Stream for AdmittedStream<M, H> {
    fn message(&mut self, message: Bytes, out: &mut StreamOut<'_>) {
        let request = match M::decode(&message) {
            Ok(request) => request,
            Err(status) => return out.finish(status),
        };
        if let Err(status) = (self.check)(&request) {
            return out.finish(status);
        }
        self.recheck(out);
        let StreamAdmission { member, metadata, common_name, id, method, address } = &self.admission;
        let credentials = Credentials::new(metadata, common_name.as_deref(), id.loop_id(), out.now());
        match member.authorizer().admit(credentials, (self.access)(&request), member.reader()) {
            Ok(caller) => {
                self.handler.admitted(&caller);
                if caller.is_authenticated() {
                    features::usage::note_user(*id, caller.name());
                    self.caller = caller;
                }
                self.handler.request(request, out);
            }
            Err(failure) => {
                let status = member.status_of(failure);
                member.authorizer().log_denial(credentials, method, *address, &status);
                self.handler.denied(status, out);
            }
        }
    }

    fn half_closed(&mut self, out: &mut StreamOut<'_>) {
        self.handler.half_closed(out);
    }

    fn answered(&mut self, response: Result<Frame, Status>, out: &mut StreamOut<'_>) {
        self.recheck(out);
        self.handler.answered(response, out);
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        self.recheck(out);
        self.handler.wake(out);
    }
}
