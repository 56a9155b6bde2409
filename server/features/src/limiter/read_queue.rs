//! The reads that wait for one rate. They take their turns in the order of their arrival, except that no list begins
//! while a page of another one waits. So lists end one after the other, instead of all of them slowly.

use std::collections::BTreeMap;
use std::task::Waker;

/// One rate cannot take all the memory for waiting reads.
const MAX_WAITERS: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It may begin a list.
    FirstPage,
    NextPage,
    Other,
}

/// A read in a queue.
#[derive(Clone, Copy)]
pub(crate) struct Waiter {
    pub(crate) kind: Kind,
    /// Lower for a read that began to wait earlier.
    pub(crate) number: u64,
    /// The length of its response, or 0 if that is unknown.
    pub(crate) bytes: u64,
}

#[derive(Default)]
pub(crate) struct Queue {
    /// By kind and number.
    wakers: [BTreeMap<u64, Waker>; 3],
    /// The known bytes of the waiters that no later read can pass.
    pub(crate) waiting_bytes: u64,
    /// The expected bytes of the reads that have their turn, and are not counted yet.
    pub(crate) running_bytes: u64,
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.wakers.iter().map(BTreeMap::len).sum()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= MAX_WAITERS
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.len() == 0 && self.running_bytes == 0
    }

    /// Adds a waiter, or replaces its waker.
    pub(crate) fn insert(&mut self, waiter: Waiter, waker: &Waker) {
        let is_new = self.wakers[waiter.kind as usize].insert(waiter.number, waker.clone()).is_none();
        if is_new && waiter.kind != Kind::FirstPage {
            self.waiting_bytes += waiter.bytes;
        }
    }

    pub(crate) fn remove(&mut self, waiter: Waiter) {
        let was_waiting = self.wakers[waiter.kind as usize].remove(&waiter.number).is_some();
        if was_waiting && waiter.kind != Kind::FirstPage {
            self.waiting_bytes -= waiter.bytes;
        }
        self.wake_first();
    }

    pub(crate) fn is_first(&self, waiter: Waiter) -> bool {
        self.first().is_some_and(|(number, _)| *number == waiter.number)
    }

    pub(crate) fn wake_first(&self) {
        if let Some((_, waker)) = self.first() {
            waker.wake_by_ref();
        }
    }

    pub(crate) fn wake_all(&self) {
        self.wakers.iter().flat_map(BTreeMap::values).for_each(Waker::wake_by_ref);
    }

    fn first(&self) -> Option<(&u64, &Waker)> {
        let first_of = |kind: Kind| self.wakers[kind as usize].first_key_value();
        let page = first_of(Kind::NextPage).or_else(|| first_of(Kind::FirstPage));
        [page, first_of(Kind::Other)].into_iter().flatten().min_by_key(|(number, _)| **number)
    }
}
