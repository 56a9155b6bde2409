//! Lets the services observe calls: count those of each connection, and log every one.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use server_base::grpc::{Code, Status};

use super::frame::Frame;
use super::service::CallId;
use super::{EventLoop, LoopId, Metadata, Method};
use crate::front::net::Origin;

/// A connection that makes its first call.
pub struct NewConnection<'a> {
    /// That call.
    pub call: CallId,
    /// The client's address. `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// As in `Call::common_name`.
    pub common_name: Option<&'a str>,
}

/// Receives the size of the first response to a request, or 0 if the call ends without one.
pub type OnResponse = Box<dyn FnOnce(usize)>;

/// Sees the messages of one connection, on its loop's thread. It is dropped with the connection. No clock is read for
/// it, so its times may be early by one turn of the connection.
pub trait ConnectionObserver {
    /// A request message has arrived, and is neither decoded nor authorized yet.
    fn request(&self, method: Method, message: &[u8], call_started: Instant) -> Option<OnResponse>;

    /// A response message of this size is sent.
    fn response(&self, method: Method, bytes: usize);

    /// A call has ended.
    fn end(&self, method: Method, code: Code, took: Duration);

    /// Follows `response` for a sampled call and for a short response of a long-lived stream. Precedes [`OnResponse`].
    fn inspect(&self, _method: Method, _frame: &Frame) {}

    /// Follows `end` if a sampled call or a stream has failed. Precedes [`OnResponse`].
    fn failed(&self, _method: Method, _code: &'static str, _error: &'static str) {}

    /// The server closes the connection for an error, or accepts no further stream on it.
    fn refused(&self, _code: &'static str, _error: &'static str) {}

    /// Another thread may take over the loop. With `None` that thread observes the connection as a new one. If this
    /// thread stays, the result is dropped and this observer goes on.
    fn depart(&self) -> Option<MovedObserver> {
        None
    }
}

/// Builds the observer again on the loop's new thread.
pub type MovedObserver = Box<dyn FnOnce() -> Rc<dyn ConnectionObserver> + Send>;

// Lets the services log every call, also one that is rejected before it reaches them.

pub struct NewCall<'a> {
    pub method: Method,
    pub path: &'static str,
    pub metadata: &'a Metadata,
    pub address: Option<SocketAddr>,
    pub common_name: Option<&'a str>,
    pub loop_id: LoopId,
}

/// `None` for a call that is not logged.
pub(super) type Record = Option<Box<dyn CallRecord>>;

pub type CallLog = Arc<dyn Fn(&NewCall<'_>) -> Record + Send + Sync>;

/// Sees the messages of one call, each before its receiver does.
pub trait CallRecord: Send {
    fn request(&mut self, message: &Bytes);
    fn response(&mut self, frame: &Frame);
    /// The request was executed, but its caller gets an error instead of this response. Only its header is certain.
    fn unsent_response(&mut self, frame: &Frame);
    fn end(self: Box<Self>, status: &Status);
}

impl EventLoop {
    #[inline]
    pub(super) fn record(&self, origin: &Origin, method: Method, metadata: &Metadata) -> Record {
        let (log, common_name) = (self.call_log.as_ref()?, origin.common_name.as_deref());
        let path = metadata.extension.unwrap_or(method.path());
        log(&NewCall { method, metadata, address: origin.address, common_name, loop_id: self.id, path })
    }

    /// Logs a call that ends without having become an `ActiveCall`.
    pub(crate) fn log_rejected(&self, origin: &Origin, method: Method, metadata: &Metadata, why: &Status) {
        if let Some(record) = self.record(origin, method, metadata) {
            record.end(why);
        }
    }
}
