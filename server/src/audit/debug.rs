//! Logs a unary call at the debug level, and passes it on to the audit log.

use std::net::SocketAddr;
use std::time::Instant;

use api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::Bytes;
use net::front::grpc::{CallRecord, Frame, Method, NewCall, Status};
use state::kv::Txn;

use crate::kv::request_log::RequestStats;

pub(super) struct DebugRecord {
    audit: Option<Box<dyn CallRecord>>,
    call: (Method, &'static str, Option<SocketAddr>, Instant),
    request: Bytes,
    response: Option<Frame>,
}

impl DebugRecord {
    pub(super) fn around(audit: Option<Box<dyn CallRecord>>, call: &NewCall<'_>) -> Box<dyn CallRecord> {
        let call = (call.method, call.path, call.address, Instant::now());
        Box::new(DebugRecord { audit, call, request: Bytes::new(), response: None })
    }
}

impl CallRecord for DebugRecord {
    fn request(&mut self, message: &Bytes) {
        self.audit.iter_mut().for_each(|audit| audit.request(message));
        self.request = message.clone();
    }

    fn response(&mut self, frame: &Frame) {
        self.audit.iter_mut().for_each(|audit| audit.response(frame));
        self.response = Some(frame.clone());
    }

    fn unsent_response(&mut self, frame: &Frame) {
        self.audit.iter_mut().for_each(|audit| audit.unsent_response(frame));
    }

    fn end(self: Box<Self>, status: &Status) {
        let DebugRecord { audit, call: (method, path, client, started), request, response } = *self;
        audit.into_iter().for_each(|audit| audit.end(status));
        let response = response.as_ref();
        let stats = match method {
            Method::Range => RequestStats::decode::<RangeRequest>(request, response),
            Method::Put => RequestStats::decode::<PutRequest>(request, response),
            Method::DeleteRange => RequestStats::decode::<DeleteRangeRequest>(request, response),
            Method::Txn => Txn::decode_request(request).ok().map(|txn| RequestStats::of(&txn, response)),
            _ => None,
        };
        stats.unwrap_or_else(RequestStats::unknown).debug(path, client, started.elapsed());
    }
}
