//! A socket that another thread can close. It lies below TLS, so no reader or writer can bypass it.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

use super::NetStream;

/// The socket of a connection whose other side may lose its right to it. Every read and write then fails.
pub struct Revocable {
    pub(super) socket: NetStream,
    revocation: Arc<Revocation>,
}

#[derive(Debug, Default)]
pub(crate) struct Revocation {
    is_revoked: AtomicBool,
    /// The tasks that wait for the socket, by [`Direction`].
    waiting: [AtomicWaker; 2],
}

#[derive(Clone, Copy)]
pub(super) enum Direction {
    Read,
    Write,
}

impl Revocable {
    /// The handle lives as long as the socket.
    pub(crate) fn wrap(socket: NetStream) -> (NetStream, Weak<Revocation>) {
        let revocation = Arc::default();
        let handle = Arc::downgrade(&revocation);
        (NetStream::Revocable(Box::new(Revocable { socket, revocation })), handle)
    }

    pub(super) fn poll<T>(
        &mut self,
        direction: Direction,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut NetStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        self.revocation.check()?;
        let polled = operation(Pin::new(&mut self.socket), cx);
        if polled.is_pending() {
            self.revocation.waiting[direction as usize].register(cx.waker());
            // A revocation before the registration has woken nobody.
            self.revocation.check()?;
        }
        polled
    }
}

impl Revocation {
    pub(crate) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        self.waiting.iter().for_each(AtomicWaker::wake);
    }

    fn check(&self) -> io::Result<()> {
        match self.is_revoked.load(Ordering::Acquire) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "certificate is no longer trusted")),
            false => Ok(()),
        }
    }
}
