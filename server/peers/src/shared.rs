//! The state shared by all tasks of the transport.

mod checks;
mod membership;
mod rejection_log;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use http::HeaderMap;
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};

pub(crate) use self::checks::{check_cluster, check_message, check_witness};
pub(crate) use self::membership::Membership;
use self::rejection_log::log_rejected;
pub(crate) use self::rejection_log::{log_unreachable, stream_rejected};
use crate::client::{Client, Request, Response};
use crate::error::Error;
use crate::metrics::Metrics;
use crate::options::Options;
use crate::peer::{UNKNOWN_LABEL, UnflushedStreams};
use crate::rejection::{DUPLICATE_STATUS, LogLimiter, Rejection, Topic};
use crate::{Raft, headers, lock};

pub(crate) struct TransportState {
    pub(crate) client: Client,
    pub(crate) options: Options,
    pub(crate) unflushed: UnflushedStreams,
    /// This member's ID, for metrics and logs.
    pub(crate) label: String,
    /// This process's [`PROCESS`](headers::PROCESS) header.
    pub(crate) process: String,
    pub(crate) metrics: Metrics,
    pub(crate) has_witness: AtomicBool,
    pub(crate) membership: Mutex<Membership>,
    pub(crate) log_limiter: LogLimiter,
    /// Present from `serve` until `stop`.
    pub(crate) raft: watch::Sender<Option<Arc<dyn Raft>>>,
    pub(crate) removed: watch::Sender<bool>,
    pub(crate) rejected_as_duplicate: Notify,
    /// `None` after `stop`.
    pub(crate) tasks: Mutex<Option<JoinSet<()>>>,
}

impl TransportState {
    pub(crate) fn has_witness(&self) -> bool {
        self.has_witness.load(Ordering::Relaxed)
    }

    /// Adds the headers that identify this process, its member and its cluster.
    pub(crate) fn with_identity(&self, request: Request) -> Request {
        request.with_identity(&self.options).header(headers::PROCESS, &self.process)
    }

    pub(crate) fn with_stored_form(&self, request: Request) -> Request {
        match &self.options.stored_form {
            Some(form) => request.header(headers::STORED_FORM, form),
            None => request,
        }
    }

    /// Whether a peer's headers name this member's stored form.
    pub(crate) fn is_own_stored_form(&self, head: &HeaderMap) -> bool {
        self.options
            .stored_form
            .as_ref()
            .is_some_and(|own| headers::text(head, headers::STORED_FORM) == Some(own.as_str()))
    }

    /// Spawns a task that is aborted when the transport stops. `None` if it already has.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Option<AbortHandle> {
        let mut tasks = lock(&self.tasks);
        let tasks = tasks.as_mut()?;
        while tasks.try_join_next().is_some() {}
        Some(tasks.spawn_on(task, self.client.runtime()))
    }

    /// Waits until the member serves its peers.
    pub(crate) async fn raft(&self) -> Option<Arc<dyn Raft>> {
        self.raft.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }

    pub(crate) fn unreachable(&self, id: u64) {
        // The borrow is a lock, and raft may send inside the call.
        let raft = self.raft.borrow().clone();
        if let Some(raft) = raft {
            raft.unreachable(id);
        }
    }

    /// Converts an unexpected response to an error. Trusts a "removed member" response only from this cluster: a proxy
    /// uses the same status codes, and etcd also returns 403 for a message addressed to its predecessor.
    pub(crate) fn error_from(&self, response: &Response) -> Error {
        let (status, text) = (response.status, response.text());
        let is_ours = response.cluster_id() == Some(self.options.cluster_id);
        if is_ours && matches!(status, 403 | 410) && text.contains("removed member") {
            self.removed.send_replace(true);
        }
        if is_ours && status == DUPLICATE_STATUS {
            self.rejected_as_duplicate.notify_one();
        }
        Error::Refused { status, text }
    }

    /// Counts and logs the rejection of a caller that claims to be `from`. `head` has the headers of its request, if it
    /// made one.
    pub(crate) fn record_rejection(&self, from: u64, rejection: &Rejection, head: Option<&HeaderMap>) {
        let peer = lock(&self.membership).member(from);
        let label = peer.as_ref().map_or(UNKNOWN_LABEL, |peer| &peer.label);
        let topic = if peer.is_some() { Topic::Rejected } else { Topic::RejectedUnknown };
        self.metrics.received_failures.with_label_values(&[label]).inc();
        if self.log_limiter.is_due(topic, from) {
            log_rejected(self, from, rejection, head);
        }
    }
}
