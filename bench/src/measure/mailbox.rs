//! A queue between the writer thread and the commit thread, modeled on the one between the server's event loops and its
//! raft driver. The receiver takes all items at once, and is woken only if it is parked.

use std::mem;
use std::sync::Mutex;
use std::thread::{self, Thread};
use std::time::Duration;

use base::threads::lock;

/// A queue with one receiving thread.
#[derive(Debug, Default)]
pub struct Mailbox<T> {
    state: Mutex<State<T>>,
}

#[derive(Debug, Default)]
struct State<T> {
    items: Vec<T>,
    /// The receiver, while it waits.
    parked: Option<Thread>,
    closed: bool,
}

/// The result of [`Mailbox::take`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// At least one item.
    Some,
    /// The timeout has expired.
    Nothing,
    /// The mailbox is closed and empty.
    Closed,
}

impl<T> Mailbox<T> {
    /// Moves `items` to the end of the queue.
    pub fn put(&self, items: &mut Vec<T>) {
        if items.is_empty() {
            return;
        }
        self.change(|state| match state.items.is_empty() {
            true => mem::swap(&mut state.items, items),
            false => state.items.append(items),
        });
    }

    /// Tells the receiver that no more items follow.
    pub fn close(&self) {
        self.change(|state| state.closed = true);
    }

    fn change(&self, change: impl FnOnce(&mut State<T>)) {
        let wake = {
            let mut state = lock(&self.state);
            change(&mut state);
            state.parked.take()
        };
        if let Some(receiver) = wake {
            receiver.unpark();
        }
    }

    /// Takes all items, waiting up to `timeout` for the first.
    pub fn take(&self, into: &mut Vec<T>, timeout: Duration) -> Received {
        into.clear();
        let mut waited = timeout.is_zero();
        loop {
            let mut state = lock(&self.state);
            state.parked = None;
            if !state.items.is_empty() {
                mem::swap(&mut state.items, into);
                return Received::Some;
            }
            if state.closed {
                return Received::Closed;
            }
            if waited {
                return Received::Nothing;
            }
            state.parked = Some(thread::current());
            drop(state);
            // A spurious wakeup ends the wait early. All callers loop.
            thread::park_timeout(timeout);
            waited = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn delivers_in_order_and_then_reports_closed() {
        let mailbox = Mailbox::default();
        let mut received = Vec::new();
        assert_eq!(mailbox.take(&mut received, Duration::ZERO), Received::Nothing);
        mailbox.put(&mut vec![1, 2]);
        mailbox.put(&mut vec![3]);
        mailbox.close();
        assert_eq!((mailbox.take(&mut received, LONG), &received[..]), (Received::Some, &[1, 2, 3][..]));
        assert_eq!((mailbox.take(&mut received, LONG), received.len()), (Received::Closed, 0));
    }

    #[test]
    fn wakes_a_parked_receiver() {
        let (to, from) = (Mailbox::default(), Mailbox::default());
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut items = Vec::new();
                loop {
                    match to.take(&mut items, LONG) {
                        Received::Closed => break,
                        _ => from.put(&mut items),
                    }
                }
                from.close();
            });
            let (mut sent, mut received, mut items) = (0, 0, Vec::new());
            while received < 10_000 {
                if sent == received {
                    sent += 1;
                    to.put(&mut vec![sent]);
                }
                from.take(&mut items, LONG);
                assert!(items.is_empty() || items == [sent], "{items:?} after {sent}");
                received += items.len();
            }
            to.close();
        });
    }
}
