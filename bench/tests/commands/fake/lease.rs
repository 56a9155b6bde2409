//! The Lease service of the fake. Leases never expire: they live until they are revoked.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse,
};
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use h2::server::SendResponse;
use http::Response;
use prost::Message;

use super::{Rejection, State, framed, success};

pub(super) const NOT_FOUND: Rejection = ("5", "etcdserver: requested lease not found");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    OtherId,
    ShortGrant,
    OtherTtl,
    /// The keep-alive returns another lease's id.
    OtherLease,
    /// The keep-alive reports an early expiry.
    Expired,
    StreamEnds,
    /// The lease is revoked, but the response is a timeout.
    RevokeTimesOut,
}

/// The TTL of each live lease in seconds, by id, and request counters.
#[derive(Default)]
pub(super) struct Leases {
    live: Mutex<BTreeMap<i64, i64>>,
    granted: AtomicU64,
    kept: AtomicU64,
}

impl Leases {
    pub(super) fn exists(&self, id: i64) -> bool {
        self.live.lock().unwrap().contains_key(&id)
    }

    pub(super) fn count(&self) -> (usize, u64) {
        (self.live.lock().unwrap().len(), self.granted.load(Ordering::Relaxed))
    }
}

impl State {
    fn lease_fault(&self, count: u64) -> Option<Fault> {
        self.faults.lease.filter(|(_, period)| count.is_multiple_of(*period)).map(|(fault, _)| fault)
    }

    pub(super) fn grant(&self, request: &[u8], request_count: u64) -> Result<Vec<u8>, Rejection> {
        let LeaseGrantRequest { ttl, id } = LeaseGrantRequest::decode(request).unwrap();
        assert!(ttl > 0 && id >= 0, "a lease for {ttl} s with number {id}");
        // The server picks the id if the request has none.
        let id = if id == 0 { request_count as i64 | 1 << 50 } else { id };
        let fault = self.lease_fault(request_count);
        let id = if fault == Some(Fault::OtherId) { id ^ 1 << 61 } else { id };
        let ttl = if fault == Some(Fault::ShortGrant) { ttl - 1 } else { ttl };
        let before = self.leases.live.lock().unwrap().insert(id, ttl);
        assert_eq!(before, None, "lease ids are unique");
        self.leases.granted.fetch_add(1, Ordering::Relaxed);
        Ok(LeaseGrantResponse { header: self.now(), id, ttl, error: String::new() }.encode_to_vec())
    }

    pub(super) fn revoke(&self, request: &[u8]) -> Result<Vec<u8>, Rejection> {
        let LeaseRevokeRequest { id } = LeaseRevokeRequest::decode(request).unwrap();
        self.leases.live.lock().unwrap().remove(&id).ok_or(NOT_FOUND)?;
        self.delete_of_lease(id);
        if self.lease_fault(id.cast_unsigned()) == Some(Fault::RevokeTimesOut) {
            return Err(("14", "etcdserver: request timed out"));
        }
        Ok(LeaseRevokeResponse { header: self.now() }.encode_to_vec())
    }
}

/// Serves a keep-alive stream until the client closes it.
pub(super) async fn keep_alive(
    mut body: RecvStream,
    mut respond: SendResponse<Bytes>,
    state: &State,
    token: Option<String>,
) {
    let head = Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let Ok(mut send) = respond.send_response(head, false) else { return };
    let mut bytes = BytesMut::new();
    while let Some(message) = super::next_message(&mut body, &mut bytes).await {
        if let Err((code, message)) = state.check_token(token.as_deref()) {
            let mut trailers = success();
            trailers.insert("grpc-status", code.parse().unwrap());
            trailers.insert("grpc-message", message.parse().unwrap());
            let _ = send.send_trailers(trailers);
            return;
        }
        let LeaseKeepAliveRequest { id } = LeaseKeepAliveRequest::decode(message).unwrap();
        let kept = state.leases.kept.fetch_add(1, Ordering::Relaxed) + 1;
        let ttl = state.leases.live.lock().unwrap().get(&id).copied().unwrap_or(0);
        let (id, ttl) = match state.lease_fault(kept) {
            Some(Fault::OtherTtl) => (id, ttl + 1),
            Some(Fault::OtherLease) => (id ^ 1 << 60, ttl),
            Some(Fault::Expired) => (id, 0),
            Some(Fault::StreamEnds) => {
                let _ = send.send_trailers(success());
                return;
            }
            _ => (id, ttl),
        };
        let response = LeaseKeepAliveResponse { header: state.now(), id, ttl };
        if send.send_data(framed(&response.encode_to_vec()), false).is_err() {
            return;
        }
    }
    let _ = send.send_trailers(success());
}
