//! Lets the services count the calls of each connection.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use server_base::grpc::Code;

use super::Method;
use super::frame::Frame;
use super::service::CallId;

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
