//! The thread that replaces a loop's thread if an inline write takes long. See `call/standby.rs`.
//!
//! It starts with an inline write, and ends a few seconds after the last one. So an idle member has none.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use base::threads::lock;

use super::running::LoopThreads;
use crate::front::call::{InboxItem, WriteSlot};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A check replaces a thread whose write has taken this long.
const MAX_WRITE_TIME: Duration = Duration::from_millis(100);

pub(super) fn run(shared: &Arc<LoopThreads>, index: usize, slot: &Mutex<WriteSlot>) {
    loop {
        thread::park_timeout(CHECK_INTERVAL);
        // While this is held, a write that ends cannot take its connection back.
        let mut slot = lock(slot);
        let elapsed = slot.started_at.map_or(Duration::ZERO, |at| at.elapsed());
        let is_writing = slot.connection.is_some();
        if shared.is_stopping() || !is_writing && elapsed >= base::threads::IDLE_TIMEOUT {
            slot.started_at = None;
            return;
        }
        if is_writing && elapsed >= MAX_WRITE_TIME && shared.replace_thread(index) {
            let connection = slot.connection.take().expect("the write has not ended");
            // A completion that arrives earlier is forwarded to the same inbox, and so follows the connection.
            shared.inboxes[index].send(InboxItem::Moved(Box::new(connection.into_moved())));
            drop(slot);
            return tracing::debug!(
                index,
                ?elapsed,
                "replaced an event loop's thread, which waits for a write"
            );
        }
    }
}
