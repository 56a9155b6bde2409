//! What becomes of a call's work when the call ends without its result. Every route ends such a call with
//! `Member::abandon`, which sets its `Cancellation` and removes it from the queues.
//!
//! | where the work waits | how it ends |
//! |---|---|
//! | a task: a catch-up, the quota, a limit on reads, a membership change | the task is dropped (`task_queue.rs`) |
//! | a read thread, also for the memory of a write's response | the future is dropped (`reads/read_threads.rs`) |
//! | the queues for passwords | the job is skipped (`auth/passwords.rs`) |
//! | the queues for the device and for hashes | the job is removed (`call_queue.rs`) |
//! | a continuation for the event loop | `Member::resume_on_loop` skips it |
//! | a batch, the writes that wait for room, raft's queue | the write is removed (`writes/propose.rs`) |
//! | a change of the witness | its checks finish and clean up, and it leaves raft's queue (`cluster/witness_changes.rs`) |
//!
//! A job that has started runs to its end, and so does a defragmentation. A write that is in the log or was sent to the
//! leader may be applied, but is not sent again.

use std::sync::Arc;

use base::mutants::fault;
use net::front::grpc::{CallId, Cancellation, Method};

use crate::Member;

impl Member {
    /// For work that continues outside of the call's handler. Take it in the handler, or while another one is held.
    pub(crate) fn cancellation(&self, call: CallId) -> Cancellation {
        self.cancellations.of(call)
    }

    /// The call's client has left, or its time is over. A write that was not yet proposed is never applied.
    pub(crate) fn abandon(&self, method: Method, call: CallId) {
        self.cancellations.cancel(call);
        self.reads.remove(call);
        self.handles.fetch.cancel(call);
        self.handles.budget.release(call);
        // This may wake raft's thread, which a range does not need.
        if !matches!(method, Method::Range | Method::RangeStream) {
            self.withdraw_write(call);
        }
    }

    /// Runs `rest` on the call's event loop, unless the call is canceled.
    pub(crate) fn resume_on_loop(
        &self,
        cancellation: Cancellation,
        rest: impl FnOnce(&Arc<Member>) + Send + 'static,
    ) {
        self.continuations.post(cancellation.call().loop_id(), move |member| {
            fault!(CancellationFault::ResumesCall, return rest(member));
            if !cancellation.is_canceled() {
                rest(member);
            }
        });
    }
}
