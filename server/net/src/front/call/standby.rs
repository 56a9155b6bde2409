//! Keeps a loop serving while its thread is blocked in an inline write.
//!
//! A write runs inline only while the loop has one connection with one call. For the time of the write, the thread puts
//! that connection into a slot, in a form that any thread can take. It then holds nothing that the loop needs.
//!
//! - Normally the thread takes the connection back. That costs no system call and wakes no thread.
//! - A standby thread (`loops/running.rs`) checks the slot a few times a second. If a write takes long, the standby
//!   starts a new thread for the loop and moves the connection there.
//! - The old thread finishes the write, and its response goes through the inbox, as from any other thread. It then finds
//!   the slot empty, and ends without running the loop's tasks again.

use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Instant;

use base::threads::lock;

use super::event_loop::EventLoop;

thread_local! {
    static IS_REPLACED: Cell<bool> = const { Cell::new(false) };
}

/// A connection that waits for its inline write.
pub(crate) trait DetachedConnection: Any + Send {
    /// Serves it on the current thread, which has replaced the blocked one.
    fn resume(self: Box<Self>, event_loop: Rc<EventLoop>);
}

/// What one thread of a loop shares with its standby. The thread that replaces it has a slot of its own.
#[derive(Default)]
pub(crate) struct WriteSlot {
    /// When the latest write has started. `None` while no standby runs.
    pub(crate) started_at: Option<Instant>,
    /// Set during a write.
    pub(crate) connection: Option<Box<dyn DetachedConnection>>,
}

/// Starts a standby thread for the slot. Returns false if that is not possible.
type StartStandby = Box<dyn Fn(Arc<Mutex<WriteSlot>>) -> bool>;

/// The loop's side.
pub(crate) struct Standby {
    slot: Arc<Mutex<WriteSlot>>,
    start: StartStandby,
}

impl Standby {
    pub(crate) fn new(start: StartStandby) -> Standby {
        Standby { slot: Arc::default(), start }
    }
}

impl EventLoop {
    /// Runs the queued work of the loop's only connection. Returns the connection, unless a new thread has it now.
    pub(crate) fn write_inline<C: DetachedConnection>(
        &self,
        connection: Box<C>,
        now: Instant,
    ) -> Option<Box<C>> {
        let standby = self.standby.as_ref().expect("only a loop with a standby detaches its connection");
        let mut slot = lock(&standby.slot);
        if slot.started_at.is_none() && !(standby.start)(standby.slot.clone()) {
            drop(slot);
            self.single_client.reset();
            self.services.work_alone(false);
            return Some(connection);
        }
        // A new thread must not repeat the ids of calls.
        self.inbox.generation.store(self.generation.get(), Ordering::Relaxed);
        slot.started_at = Some(now);
        slot.connection = Some(connection);
        drop(slot);

        self.services.work_alone(true);

        let Some(connection) = lock(&standby.slot).connection.take() else {
            IS_REPLACED.set(true);
            return None;
        };
        let connection: Box<dyn Any> = connection;
        Some(connection.downcast().expect("only this thread fills its slot"))
    }
}

/// Whether another thread runs this thread's loop now.
pub(crate) fn is_thread_replaced() -> bool {
    IS_REPLACED.get()
}

/// For each task of a loop that changes what the loops share. Its thread does not poll it after being replaced.
pub(crate) async fn until_replaced(task: impl Future<Output = ()>) {
    let mut task = pin!(task);
    poll_fn(|cx| if is_thread_replaced() { Poll::Ready(()) } else { task.as_mut().poll(cx) }).await
}
