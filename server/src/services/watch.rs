//! The Watch service: each watcher that a stream creates is asked for by itself.

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use engine::{End, KeyRange};
use front::grpc::{Status, StreamOut};

use super::admission::{Handler, PermissionCheck};
use crate::auth::Access;
use crate::watch::WatchStream;

/// Canceling a watcher and asking how far the stream has come touch nothing that was not granted before.
pub(super) fn access(request: &WatchRequest) -> Access<'_> {
    match &request.request_union {
        Some(RequestUnion::CreateRequest(create)) => Access::Watch(create),
        _ => Access::Open,
    }
}

impl Handler<WatchRequest> for WatchStream {
    /// Each watcher as if it were asked for now.
    fn recheck(&mut self, may: PermissionCheck<'_>, out: &mut StreamOut<'_>) {
        let may = |range: &KeyRange| {
            let range_end = match &range.end {
                End::Single => Default::default(),
                End::Before(end) => end.clone(),
                End::Unbounded => b"\0"[..].into(),
            };
            let create =
                WatchCreateRequest { key: range.start.clone(), range_end, ..WatchCreateRequest::default() };
            may(Access::Watch(&create)).map_err(|status| status.to_string())
        };
        self.cancel_unless(may, out);
    }

    fn request(&mut self, request: WatchRequest, out: &mut StreamOut<'_>) {
        WatchStream::request(self, request, out);
    }

    /// The stream goes on: its other watchers have nothing to do with this one.
    fn denied(&mut self, why: Status, out: &mut StreamOut<'_>) {
        self.reject(why.to_string(), out);
    }

    fn half_closed(&mut self, _out: &mut StreamOut<'_>) {
        // etcd goes on sending to a client that has nothing more to ask.
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        self.advance(out);
    }
}
