//! Old names of public items, kept so that released programs compile.

use std::{any::Any, io, net::SocketAddr, sync::Arc, time::Duration};

use crate::call::{CallId, HttpRequest, InboxItem, LoopId, Metadata, Method, Status, StreamOut};
use crate::{IncomingConnection, NetStream, loops::LoopInbox, tls::PeerCertificate};

pub(crate) mod root {
    use crate::{IncomingConnection, LogRateLimiter, NetStream};
    #[doc(hidden)]
    #[deprecated(note = "use `IncomingConnection`")]
    pub type Arrival = IncomingConnection;
    #[doc(hidden)]
    #[deprecated(note = "use `LogRateLimiter`")]
    pub type LogLimit = LogRateLimiter;
    #[doc(hidden)]
    #[deprecated(note = "use `NetStream`")]
    pub type Wire = NetStream;
}

pub(crate) mod grpc {
    use crate::grpc::{CallTimer, Code, LOG_CORRUPT, NestedStream, Status, TOO_MANY_UNSENT_BYTES, Timeout};
    #[doc(hidden)]
    #[deprecated(note = "use `Timeout`")]
    pub type Patience = Timeout;
    #[doc(hidden)]
    #[deprecated(note = "use `CallTimer`")]
    pub type Laps = CallTimer;
    #[doc(hidden)]
    #[deprecated(note = "use `NestedStream`")]
    pub type Inner = NestedStream;
    #[doc(hidden)]
    #[deprecated(note = "use `LOG_CORRUPT`")]
    pub const LOG_DAMAGED: Status = LOG_CORRUPT;
    #[doc(hidden)]
    #[deprecated(note = "use `TOO_MANY_UNSENT_BYTES`")]
    pub const TOO_MUCH_UNREAD: Status = TOO_MANY_UNSENT_BYTES;
    #[doc(hidden)]
    #[deprecated(note = "Graven never returns this error")]
    pub const WATCH_CANCELED: Status = Status::fixed(Code::Canceled, "etcdserver: watch canceled");
    #[doc(hidden)]
    #[deprecated(note = "Graven never returns this error")]
    pub const CLUSTER_ID_MISMATCH: Status =
        Status::fixed(Code::FailedPrecondition, "etcdserver: cluster ID mismatch");
    #[doc(hidden)]
    #[deprecated(note = "Graven never returns this error")]
    pub const NOT_CAPABLE: Status = Status::fixed(Code::FailedPrecondition, "etcdserver: not capable");
    #[doc(hidden)]
    #[deprecated(note = "Graven never returns this error")]
    pub const TIMEOUT_DUE_TO_CONNECTION_LOST: Status =
        Status::fixed(Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost");
    #[doc(hidden)]
    #[deprecated(note = "Graven never returns this error")]
    pub const TIMEOUT_WAIT_APPLIED_INDEX: Status = Status::fixed(
        Code::Unavailable,
        "etcdserver: request timed out, waiting for the applied index took too long",
    );
    #[doc(hidden)]
    #[deprecated(note = "Graven never returns this error")]
    pub const NO_INFLIGHT_DOWNGRADE: Status =
        Status::fixed(Code::FailedPrecondition, "etcdserver: no inflight downgrade job");
}

pub(crate) mod http {
    use crate::http::{GatewayRpc, HttpResponse, ResponseFn};
    #[doc(hidden)]
    #[deprecated(note = "use `HttpResponse`")]
    pub type HttpAnswer = HttpResponse;
    #[doc(hidden)]
    #[deprecated(note = "use `ResponseFn`")]
    pub type Page = ResponseFn;
    #[doc(hidden)]
    #[deprecated(note = "use `GatewayRpc`")]
    pub type Rpc = GatewayRpc;
    #[doc(hidden)]
    #[deprecated(note = "use `GatewayCodec`")]
    pub use crate::http::GatewayCodec as Form;
}

pub(crate) mod loops {
    use crate::loops::{Acceptor, BoundSocket, PreparedLoops, Protocols};
    #[doc(hidden)]
    #[deprecated(note = "use `BoundSocket`")]
    pub type Bound = BoundSocket;
    #[doc(hidden)]
    #[deprecated(note = "use `Acceptor`")]
    pub type Door = Acceptor;
    #[doc(hidden)]
    #[deprecated(note = "use `PreparedLoops`")]
    pub type Prepared = PreparedLoops;
    #[doc(hidden)]
    #[deprecated(note = "use `Protocols`")]
    pub type Serves = Protocols;
}

pub(crate) mod tls {
    use {
        crate::tls::{AllowedNames, ClientAuth, PeerCertificate, TlsError, check_key_pair},
        std::path::Path,
    };
    #[doc(hidden)]
    #[deprecated(note = "use `AllowedNames`")]
    pub type Allowed = AllowedNames;
    #[doc(hidden)]
    #[deprecated(note = "use `ClientAuth`")]
    pub type Callers = ClientAuth;
    #[doc(hidden)]
    #[deprecated(note = "use `PeerCertificate`")]
    pub type Shown = PeerCertificate;
    #[doc(hidden)]
    #[deprecated(note = "use `check_key_pair`")]
    pub fn check_pair(certificate: &Path, key: &Path) -> Result<(), TlsError> {
        check_key_pair(certificate, key)
    }
}

#[cfg(feature = "testing")]
pub(crate) mod testing {
    use super::{Any, Arc, CallId, InboxItem, Status};
    use crate::{
        call::{Frame, InboxContents},
        loops::PreparedLoops,
        testing::{FakeStreamClient, take_completions},
    };
    #[doc(hidden)]
    #[deprecated(note = "use `FakeStreamClient`")]
    pub type StreamEnd = FakeStreamClient;
    #[doc(hidden)]
    #[deprecated(note = "use `take_completions`")]
    pub fn answers(loops: &PreparedLoops) -> Vec<(CallId, Result<Frame, Status>)> {
        take_completions(loops)
    }
    #[doc(hidden)]
    #[deprecated(note = "drain the `PostQueue` instead")]
    pub fn posts(loops: &PreparedLoops) -> Vec<Arc<dyn Any + Send + Sync>> {
        let mut contents = InboxContents::default();
        loops.inboxes[0].take(&mut contents);
        let signal = loops.inboxes[0].take_post_signal().then(|| Arc::new(()) as _);
        signal
            .into_iter()
            .chain(contents.items.into_iter().filter_map(|queued| match queued {
                InboxItem::Post(item) => Some(item),
                _ => None,
            }))
            .collect()
    }
}

impl CallId {
    #[doc(hidden)]
    #[deprecated(note = "use `none`")]
    pub fn nobody() -> CallId {
        Self::none()
    }
}
impl Metadata {
    #[doc(hidden)]
    #[deprecated(note = "use `from_http`")]
    pub fn of_http(head: &HttpRequest) -> Result<Metadata, Status> {
        Self::from_http(head)
    }
}
impl Method {
    #[doc(hidden)]
    #[deprecated(note = "use `is_long_lived`")]
    pub fn is_endless(self) -> bool {
        self.is_long_lived()
    }
}
impl StreamOut<'_> {
    #[doc(hidden)]
    #[deprecated(note = "use `unsent_bytes`")]
    pub fn waiting(&self) -> usize {
        self.unsent_bytes()
    }
}
impl HttpRequest {
    #[doc(hidden)]
    #[deprecated(note = "use `is_websocket_upgrade`")]
    pub fn is_for_websocket(&self) -> bool {
        self.is_websocket_upgrade()
    }
}
impl IncomingConnection {
    #[doc(hidden)]
    #[deprecated(note = "use `handshake`")]
    pub async fn admit(self, timeout: Duration) -> Option<NetStream> {
        self.handshake(timeout).await
    }
}
impl NetStream {
    #[doc(hidden)]
    #[deprecated(note = "use `peer_addr`")]
    pub fn caller(&self) -> Option<SocketAddr> {
        self.peer_addr()
    }
}
impl NetStream {
    #[doc(hidden)]
    #[deprecated(note = "use `set_user_timeout`")]
    pub fn give_up_after(&self, limit: Duration) -> io::Result<()> {
        self.set_user_timeout(limit)
    }
}
impl PeerCertificate {
    #[doc(hidden)]
    #[deprecated(note = "use `from_stream`")]
    pub fn on(stream: &NetStream) -> Option<Self> {
        Self::from_stream(stream)
    }
}
impl PeerCertificate {
    #[doc(hidden)]
    #[deprecated(note = "use `is_valid_for`")]
    pub fn is_good_for(&self, host: &str) -> bool {
        self.is_valid_for(host)
    }
}

#[doc(hidden)]
impl LoopInbox {
    #[deprecated(note = "post an enum through a `PostQueue` instead")]
    pub fn post(&self, to: LoopId, item: Arc<dyn Any + Send + Sync>) {
        if let Some(inbox) = self.inboxes.get(to.index()) {
            inbox.send(InboxItem::Post(item));
        }
    }
    #[deprecated(note = "post an enum through a `PostQueue` instead")]
    pub fn broadcast(&self, item: &Arc<dyn Any + Send + Sync>) {
        self.inboxes.iter().for_each(|inbox| inbox.send(InboxItem::Post(item.clone())));
    }
}
