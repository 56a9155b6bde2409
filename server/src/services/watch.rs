//! The Watch service, where a watch starts. Each watcher of a stream is authorized separately here. `watch/stream.rs` then
//! creates it, `watch/hub.rs` routes new events to it and `watch/catch_up/` old ones; `watch/mod.rs` has the overview.

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use engine::{End, KeyRange};
use net::front::grpc::{Status, StreamOut};
use state::auth::Access;

use super::admission::{Handler, PermissionCheck};
use crate::auth::Caller;
use crate::watch::WatchStream;

/// Cancel and progress requests need no permission beyond that of the existing watchers.
pub(super) fn access(request: &WatchRequest) -> Access<'_> {
    match &request.request_union {
        Some(RequestUnion::CreateRequest(create)) => Access::Watch(create),
        _ => Access::Open,
    }
}

impl Handler<WatchRequest> for WatchStream {
    fn admitted(&mut self, caller: &Caller) {
        if caller.is_authenticated() {
            self.set_user(caller.name());
        }
    }

    /// Authorizes each watcher again.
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

    /// The stream stays open for its other watchers.
    fn denied(&mut self, why: Status, out: &mut StreamOut<'_>) {
        self.reject(why.to_string(), out);
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        self.advance(out);
    }
}
