//! Response bytes inside h2, counted until they are written or dropped.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::{Buf, Bytes};

use crate::call::{Frame, UnsentBytes};

/// Unsent bytes of one stream, or of all unary calls of a connection.
pub(crate) struct SendAccount {
    unsent: Cell<usize>,
    total: Rc<UnsentBytes>,
    notice: Option<DrainNotice>,
}

/// Reports the end of a stream's backpressure.
struct DrainNotice {
    slot: u32,
    /// Backpressure ends at this many unsent bytes.
    low_watermark: Cell<usize>,
    wanted: Cell<bool>,
    list: Rc<RefCell<Vec<u32>>>,
}

impl SendAccount {
    /// For the unary calls of a connection.
    pub(crate) fn shared(total: Rc<UnsentBytes>) -> Rc<SendAccount> {
        Rc::new(SendAccount { unsent: Cell::new(0), total, notice: None })
    }

    /// For one stream. After `notify_when_drained`, adds `slot` to `list` when the unsent bytes fall to the low
    /// watermark.
    pub(crate) fn for_stream(
        total: Rc<UnsentBytes>,
        slot: u32,
        list: Rc<RefCell<Vec<u32>>>,
    ) -> Rc<SendAccount> {
        let notice = DrainNotice { slot, low_watermark: Cell::new(0), wanted: Cell::new(false), list };
        Rc::new(SendAccount { unsent: Cell::new(0), total, notice: Some(notice) })
    }

    pub(crate) fn unsent(&self) -> usize {
        self.unsent.get()
    }

    pub(crate) fn set_low_watermark(&self, low_watermark: usize) {
        if let Some(notice) = &self.notice {
            notice.low_watermark.set(low_watermark);
        }
    }

    pub(crate) fn notify_when_drained(&self) {
        if let Some(notice) = &self.notice {
            notice.wanted.set(true);
            self.notify_if_drained();
        }
    }

    fn add(&self, bytes: usize) {
        self.unsent.set(self.unsent.get() + bytes);
        self.total.set(self.total.get() + bytes);
    }

    fn take(&self, bytes: usize) {
        self.unsent.set(self.unsent.get() - bytes);
        self.total.set(self.total.get() - bytes);
        self.notify_if_drained();
    }

    fn notify_if_drained(&self) {
        if let Some(notice) = &self.notice
            && notice.wanted.get()
            && self.unsent.get() <= notice.low_watermark.get()
        {
            notice.wanted.set(false);
            notice.list.borrow_mut().push(notice.slot);
        }
    }
}

/// The payload of a DATA frame. Its bytes count as unsent until h2 has copied, written or dropped them.
pub(crate) struct Payload {
    head: Bytes,
    tail: Bytes,
    account: Rc<SendAccount>,
}

impl Payload {
    pub(crate) fn new(frame: Frame, account: &Rc<SendAccount>) -> Payload {
        let (head, tail) = frame.into_parts();
        Payload::of(head, tail, account)
    }

    pub(crate) fn plain(bytes: Bytes, account: &Rc<SendAccount>) -> Payload {
        Payload::of(bytes, Bytes::new(), account)
    }

    fn of(head: Bytes, tail: Bytes, account: &Rc<SendAccount>) -> Payload {
        account.add(head.len() + tail.len());
        Payload { head, tail, account: account.clone() }
    }
}

impl Buf for Payload {
    fn remaining(&self) -> usize {
        self.head.len() + self.tail.len()
    }

    fn chunk(&self) -> &[u8] {
        if self.head.is_empty() { &self.tail } else { &self.head }
    }

    fn advance(&mut self, count: usize) {
        let from_head = count.min(self.head.len());
        self.head.advance(from_head);
        self.tail.advance(count - from_head);
        self.account.take(count);
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        let left = self.remaining();
        if left > 0 {
            self.account.take(left);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::BytesMut;

    use super::*;

    #[test]
    fn accounts_follow_sending_and_dropping() {
        let total = Rc::new(UnsentBytes::new(Arc::default(), 0));
        let list = Rc::new(RefCell::new(Vec::new()));
        let account = SendAccount::for_stream(total.clone(), 7, list.clone());
        account.set_low_watermark(4);
        let mut arena = BytesMut::new();
        let frame = |arena: &mut BytesMut| Frame::build(arena).finish_with(Bytes::from_static(b"12345"));
        let mut first = Payload::new(frame(&mut arena), &account);
        let second = Payload::new(frame(&mut arena), &account);
        assert_eq!((account.unsent(), total.get()), (20, 20));
        account.notify_when_drained();
        let mut sent = Vec::new();
        while first.has_remaining() {
            let chunk = first.chunk().len().min(2);
            sent.extend_from_slice(&first.chunk()[..chunk]);
            first.advance(chunk);
        }
        assert_eq!(sent, b"\0\0\0\0\x0512345");
        assert!(list.borrow().is_empty(), "10 bytes are still unsent");
        drop(second);
        assert_eq!((account.unsent(), total.get()), (0, 0));
        assert_eq!(*list.borrow(), [7]);
    }
}
