//! Resumes a call on its event loop after work on another thread.

use std::sync::{Arc, Weak};

use front::grpc::{CallId, Status};

use super::Member;
use crate::watch::Post;

/// A post that runs `rest`, unless the member is gone by then.
pub(super) fn resume(member: Weak<Member>, rest: impl FnOnce(&Arc<Member>) + Send + 'static) -> Post {
    Post::Resume(Box::new(move || {
        if let Some(member) = member.upgrade() {
            rest(&member);
        }
    }))
}

impl Member {
    /// Runs `rest` on the call's event loop.
    pub(crate) fn resume_on_loop(
        self: &Arc<Self>,
        call: CallId,
        rest: impl FnOnce(&Arc<Member>) + Send + 'static,
    ) {
        self.hub.loop_queue.post(call.loop_id(), resume(Arc::downgrade(self), rest));
    }

    /// Runs `slow` on a password thread, then runs the closure that it returns on the call's event loop. Returns false
    /// if the queue is full.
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
