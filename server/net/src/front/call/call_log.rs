//! Lets the services log every call, also one that is rejected before it reaches them.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use server_base::grpc::Status;

use super::frame::Frame;
use super::{EventLoop, LoopId, Metadata, Method};
use crate::front::net::Origin;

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
