//! The messages of a stream that are not encoded yet, and which thread encodes them.
//!
//! One thread at a time flushes a stream, which keeps its messages in order. Another thread that finds it busy returns
//! at once, so the flushing thread checks for new messages before it stops.

use std::mem;

use base::mutants::fault;
use replication::Message;

/// About the encoded size of a message, or of an entry, without its data.
const FRAMING_BYTES: usize = 32;

pub(super) struct SendQueue {
    messages: Vec<Message>,
    /// The bytes of `messages`, of those that are being encoded, and of those that wait for the socket.
    queued_bytes: usize,
    taken_bytes: usize,
    pub(super) unsent_bytes: usize,
    max_bytes: usize,
    is_flushing: bool,
}

impl SendQueue {
    pub(super) fn new(max_bytes: usize) -> SendQueue {
        SendQueue {
            messages: Vec::new(),
            queued_bytes: 0,
            taken_bytes: 0,
            unsent_bytes: 0,
            max_bytes,
            is_flushing: false,
        }
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Takes messages until the limit is reached. Returns whether the caller must flush: otherwise the sender of an
    /// earlier message does.
    pub(super) fn push(&mut self, messages: &mut impl Iterator<Item = Message>) -> bool {
        let was_empty = self.messages.is_empty();
        while self.queued_bytes + self.taken_bytes + self.unsent_bytes < self.max_bytes
            && let Some(message) = messages.next()
        {
            let entries: usize = message.entries.iter().map(|entry| FRAMING_BYTES + entry.data.len()).sum();
            self.queued_bytes += FRAMING_BYTES + entries + message.context.len();
            self.messages.push(message);
        }
        was_empty && !self.messages.is_empty()
    }

    /// Whether the caller is now the flusher. It then calls `take` and `continues_flush` until that returns false.
    pub(super) fn begin_flush(&mut self) -> bool {
        let begins = !self.is_flushing && !self.messages.is_empty();
        self.is_flushing |= begins;
        begins
    }

    pub(super) fn take(&mut self) -> Vec<Message> {
        self.taken_bytes = mem::take(&mut self.queued_bytes);
        mem::take(&mut self.messages)
    }

    /// Call it once the taken messages count as unsent.
    pub(super) fn continues_flush(&mut self) -> bool {
        self.taken_bytes = 0;
        let has_more = !self.messages.is_empty();
        fault!(DriverFault::LeavesQueuedMessages, let has_more = false);
        self.is_flushing = has_more;
        has_more
    }

    pub(super) fn clear(&mut self) {
        self.queued_bytes = 0;
        self.messages.clear();
    }
}

#[cfg(test)]
mod tests {
    use base::mutants::DriverFault;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;
    use replication::MessageKind;

    use super::*;

    /// The next step of a thread. Each runs under one of the stream's locks.
    #[derive(Clone, PartialEq)]
    enum Step {
        Push,
        Begin,
        Take,
        Write(Vec<Message>),
        Continue,
    }

    /// Runs 16 senders in a random order. Returns whether all messages were written in order.
    fn writes_all_in_order(seed: u64) -> bool {
        let (mut rng, mut queue) = (ChaCha8Rng::seed_from_u64(seed), SendQueue::new(usize::MAX));
        let (mut threads, mut written) = (vec![Step::Push; 16], Vec::new());
        let mut messages =
            (0..100).map(|index| Message { index, ..Message::empty(MessageKind::Append) }).peekable();
        while messages.peek().is_some() || threads.iter().any(|step| *step != Step::Push) {
            let step = &mut threads[rng.random_range(0..16)];
            let next_if = |continues: bool, next: Step| if continues { next } else { Step::Push };
            *step = match mem::replace(step, Step::Push) {
                Step::Push => next_if(queue.push(&mut messages.next().into_iter()), Step::Begin),
                Step::Begin => next_if(queue.begin_flush(), Step::Take),
                Step::Take => Step::Write(queue.take()),
                Step::Write(taken) => {
                    written.extend(taken.iter().map(|message| message.index));
                    Step::Continue
                }
                Step::Continue => next_if(queue.continues_flush(), Step::Take),
            };
        }
        written.into_iter().eq(0..100)
    }

    #[test]
    fn every_schedule_writes_all_messages_in_order() {
        harness::test_size::seeds(0..200).for_each(|seed| assert!(writes_all_in_order(seed), "seed {seed}"));
        base::mutants::plant_fault(Some(DriverFault::LeavesQueuedMessages.into()));
        assert!(!(0..200).all(writes_all_in_order), "the planted fault is not found");
        base::mutants::plant_fault(None);
    }
}
