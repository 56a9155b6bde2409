//! Calls that wait for something on another thread and go on from there on their own loop.

use std::sync::{Arc, Mutex, PoisonError};

use front::grpc::{CallId, Status};

use super::Member;

type Work = Box<dyn FnOnce(&Arc<Member>) + Send>;

/// What is left to do for a call, on the way to its loop.
pub(crate) struct Continuation(Mutex<Option<Work>>);

impl Continuation {
    /// Goes on.
    pub(crate) fn resume(&self, member: &Arc<Member>) {
        let work = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(work) = work {
            work(member);
        }
    }
}

impl Member {
    /// Does the rest of a call's work on its loop.
    pub(crate) fn resume_on_loop(&self, call: CallId, rest: impl FnOnce(&Arc<Member>) + Send + 'static) {
        self.inbox.post(call.loop_id(), Arc::new(Continuation(Mutex::new(Some(Box::new(rest))))));
    }

    /// Has a thread for passwords do `slow`, and the call's loop do what it returns. False if too many wait already.
    pub(crate) fn run_on_password_thread<W>(
        self: &Arc<Self>,
        call: CallId,
        slow: impl FnOnce(&Member) -> Result<W, Status> + Send + 'static,
    ) -> bool
    where
        W: FnOnce(&Arc<Member>) + Send + 'static,
    {
        let member = Arc::clone(self);
        self.rights.passwords.run(move || match slow(&member) {
            Ok(rest) => member.resume_on_loop(call, rest),
            Err(status) => member.completions.complete(call, Err(status)),
        })
    }
}
