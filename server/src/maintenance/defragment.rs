//! Tracks Defragment calls from request to response.
//!
//! The [`Maintainer`] does the work, in slices and checkpoints beside normal traffic. A call that arrives
//! during a run waits for that run. A call succeeds only when deleted data is erased from the database and the log.
//! Its response names the old copies of the data that remain.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use base::threads::lock;
use bytes::BytesMut;
use engine::DefragmentFinished;
use net::front::grpc::{CallId, Code, Frame, Method, STOPPED, Status};
use net::front::loops::Completions;
use server_base::admin_api::Defragmented;
use state::data_dir::DataDir;
use state::maintenance::{ErasureFailure, Maintainer};

use crate::kv::request_log::warn_if_slow_maintenance;
use crate::metrics::Metrics;

/// The queue of Defragment calls from the event loops to the driver.
pub(crate) struct DefragmentRequests {
    completions: Completions,
    queued: Mutex<Queued>,
}

#[derive(Default)]
struct Queued {
    /// Each call with the time of its arrival.
    calls: Vec<(CallId, Instant)>,
    closed: bool,
}

impl DefragmentRequests {
    /// An empty queue.
    pub(crate) fn new(completions: Completions) -> DefragmentRequests {
        DefragmentRequests { completions, queued: Mutex::default() }
    }

    /// Queues a call, which completes when the file is defragmented.
    pub(crate) fn enqueue(&self, call: CallId, received_at: Instant) -> Result<(), Status> {
        let mut queued = lock(&self.queued);
        if queued.closed {
            return Err(STOPPED);
        }
        queued.calls.push((call, received_at));
        Ok(())
    }

    /// For shutdown: fails all waiting calls, and stops a run in progress.
    pub(crate) fn close(&self) {
        let calls = {
            let mut queued = lock(&self.queued);
            queued.closed = true;
            std::mem::take(&mut queued.calls)
        };
        self.respond(calls, &Err(STOPPED));
    }

    fn respond(&self, calls: Vec<(CallId, Instant)>, result: &Result<Defragmented, Status>) {
        for (call, _) in calls {
            let response = result.clone().map(|response| Frame::encode(&response, &mut BytesMut::new()));
            self.completions.complete(call, response);
        }
    }
}

/// The calls that the driver has taken from the queue.
pub(crate) struct DefragmentCalls {
    queued: Arc<DefragmentRequests>,
    waiting: Vec<(CallId, Instant)>,
    metrics: Arc<Metrics>,
}

impl DefragmentCalls {
    pub(crate) fn new(queued: Arc<DefragmentRequests>, metrics: Arc<Metrics>) -> Self {
        DefragmentCalls { queued, waiting: Vec::new(), metrics }
    }

    pub(crate) fn poll(&mut self, maintainer: &mut Maintainer) {
        let (calls, closed) = {
            let mut queued = lock(&self.queued.queued);
            (std::mem::take(&mut queued.calls), queued.closed)
        };
        if closed {
            if let Some(took) = maintainer.stop_defragmenting() {
                tracing::info!(?took, "defragmentation stopped");
                self.metrics.disk_defrag_inflight.set(0);
            }
            self.queued.respond(std::mem::take(&mut self.waiting), &Err(STOPPED));
            return;
        }
        for _ in &calls {
            tracing::info!("starting defragment");
            maintainer.defragment();
        }
        self.waiting.extend(calls);
        self.metrics.disk_defrag_inflight.set(i64::from(!self.waiting.is_empty()));
    }

    /// Counts the end of a run, and responds to the waiting calls.
    pub(crate) fn ended(
        &mut self,
        run: DefragmentFinished,
        failure: Option<ErasureFailure>,
        data_dir: Option<&DataDir>,
    ) {
        let calls = std::mem::take(&mut self.waiting);
        if calls.is_empty() {
            self.metrics.auto_defragments_total.inc();
            return;
        }
        self.metrics.disk_backend_defrag_duration_seconds.observe(run.took.as_secs_f64());
        self.metrics.disk_defrag_inflight.set(0);
        for &call in &calls {
            tracing::info!("finished defragment");
            warn_if_slow_maintenance(
                Method::Defragment.path(),
                call,
                &self.queued.completions,
                &self.metrics,
            );
        }
        let rejection = failure.map(|failure| {
            tracing::warn!(error = %failure, "failed to erase deleted data");
            Status::new(Code::ResourceExhausted, format!("etcdserver: {failure}"))
        });
        let copies = data_dir.into_iter().flat_map(DataDir::old_copies);
        let old_copies: Vec<_> = copies.map(|path| path.display().to_string()).collect();
        for path in &old_copies {
            tracing::warn!(path, "this old copy of the data is not erased; remove it if it is not needed");
        }
        self.queued.respond(calls, &rejection.map_or(Ok(Defragmented { old_copies }), Err));
    }
}

impl Drop for DefragmentCalls {
    fn drop(&mut self) {
        self.queued.close();
        self.queued.respond(std::mem::take(&mut self.waiting), &Err(STOPPED));
    }
}
