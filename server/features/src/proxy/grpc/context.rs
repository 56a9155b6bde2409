//! What all calls through the proxy share.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use net::front::grpc::Frame;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::cache::Cache;
use super::metrics::Metrics;
use super::namespace::Namespace;
use crate::proxy::upstream::Upstream;

/// The most bytes of unary requests that wait for a member.
const MAX_PENDING_BYTES: usize = 256 << 20;
/// The most relayed streams that wait for their clients to read. Each holds a part of its connection's window.
const MAX_STALLED_STREAMS: usize = 256;

pub(super) struct Context {
    pub(super) upstream: Arc<Upstream>,
    pub(super) namespace: Namespace,
    pub(super) cache: Cache,
    pub(super) metrics: Arc<Metrics>,
    /// Runs the connections to members, and the sessions.
    pub(super) runtime: Handle,
    pub(super) pending_bytes: Arc<Semaphore>,
    pub(super) stalled_streams: Arc<Semaphore>,
}

impl Context {
    pub(super) fn new(
        upstream: Arc<Upstream>,
        namespace: Namespace,
        cache: Cache,
        runtime: Handle,
    ) -> Context {
        Context {
            upstream,
            namespace,
            cache,
            metrics: Arc::default(),
            runtime,
            pending_bytes: Arc::new(Semaphore::new(MAX_PENDING_BYTES)),
            stalled_streams: Arc::new(Semaphore::new(MAX_STALLED_STREAMS)),
        }
    }
}

/// Frames a message without copying it.
pub(super) fn frame(message: Bytes) -> Frame {
    Frame::build(&mut BytesMut::new()).finish_with(message)
}
