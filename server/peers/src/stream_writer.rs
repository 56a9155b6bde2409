//! A stream that a peer has asked for: the answer to its request, in chunks, without an end.
//!
//! A turn's messages are encoded once, into one chunk. If nothing waits before it and it is small, the driver's thread
//! writes it itself, with one system call that never blocks and without waking another thread. What is left is written by
//! the connection's task.

use std::future::poll_fn;
use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use front::Wire;
use replication::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;

use crate::codec::{Encoder, StreamKind};
use crate::headers::{CLUSTER, VERSION};
use crate::{Error, Options, lock};

/// A third of the shortest time for which a reader waits.
const SIGN_OF_LIFE: Duration = Duration::from_millis(1600);

/// With so much unsent, further messages are dropped.
const UNSENT_BYTES_MAX: usize = 64 << 20;

/// More would keep the driver from its own disk for too long.
const DIRECT_BYTES_MAX: usize = 64 << 10;

/// Written at a time, while the driver may be waiting for the lock.
const SLICE_BYTES: usize = 256 << 10;

/// Filled in once the length is known.
const CHUNK_HEAD: &[u8] = b"00000000\r\n";

/// Whether the peer takes compressed snapshots. It holds for as long as the stream on which it was said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Zstd,
}

pub(crate) struct Outlet {
    pub(crate) offer: Compression,
    state: Mutex<State>,
}

struct State {
    wire: Wire,
    encoder: Encoder,
    unsent: BytesMut,
    /// When the socket last took something.
    progress: Instant,
    task: Waker,
    ended: Option<Error>,
}

impl Outlet {
    pub(crate) fn new(wire: Wire, kind: StreamKind, offer: Compression, options: &Options) -> Outlet {
        let head = format!(
            "HTTP/1.1 200 OK\r\n{CLUSTER}: {:x}\r\n{VERSION}: {}\r\nTransfer-Encoding: chunked\r\n\r\n",
            options.cluster_id, options.version
        );
        let (encoder, unsent, task) = (Encoder::new(kind), head.as_str().into(), Waker::noop().clone());
        Outlet {
            offer,
            state: Mutex::new(State { wire, encoder, unsent, progress: Instant::now(), task, ended: None }),
        }
    }

    /// Never waits. How many bytes were taken, and how many of the messages were dropped.
    pub(crate) fn send(&self, messages: &[Message]) -> (usize, usize) {
        let mut state = lock(&self.state);
        let (before, mut left) = (state.unsent.len(), messages.iter());
        state.chunk(|encoder, out| {
            while out.len() < UNSENT_BYTES_MAX
                && let Some(message) = left.next()
            {
                encoder.encode(message, out);
            }
        });
        let (bytes, task) = (state.unsent.len() - before, state.task.clone());
        if before > 0 || bytes > DIRECT_BYTES_MAX {
            drop(state);
            task.wake();
        } else if let Poll::Ready(Err(error)) = state.poll_write(&mut Context::from_waker(&task)) {
            state.end(error.into());
        }
        (bytes, left.len())
    }

    pub(crate) fn close(&self) {
        lock(&self.state).end(Error::Stopped);
    }

    /// Keeps the stream going; why it ended.
    pub(crate) async fn run(&self, patience: Duration) -> Error {
        loop {
            if let Ok(why) = timeout(SIGN_OF_LIFE, poll_fn(|cx| lock(&self.state).poll_end(cx))).await {
                return why;
            }
            let mut state = lock(&self.state);
            if state.unsent.is_empty() {
                // The memory that a burst took goes back.
                state.unsent = BytesMut::new();
                state.chunk(Encoder::sign_of_life);
            } else if state.progress.elapsed() > patience {
                return Error::Timeout;
            }
        }
    }
}

impl State {
    fn chunk(&mut self, fill: impl FnOnce(&mut Encoder, &mut BytesMut)) {
        let start = self.unsent.len();
        self.unsent.extend_from_slice(CHUNK_HEAD);
        fill(&mut self.encoder, &mut self.unsent);
        let length = self.unsent.len() - start - CHUNK_HEAD.len();
        if length == 0 {
            // An empty chunk would end the answer.
            return self.unsent.truncate(start);
        }
        write!(&mut self.unsent[start..start + 8], "{length:08x}").expect("a chunk is far below 4 GiB");
        self.unsent.extend_from_slice(b"\r\n");
    }

    fn end(&mut self, why: Error) {
        self.ended = Some(why);
        self.task.wake_by_ref();
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.unsent.is_empty() {
            let slice = &self.unsent[..self.unsent.len().min(SLICE_BYTES)];
            match ready!(Pin::new(&mut self.wire).poll_write(cx, slice))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
            self.progress = Instant::now();
        }
        if !self.unsent.is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Pin::new(&mut self.wire).poll_flush(cx)
    }

    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        self.task.clone_from(cx.waker());
        if let Poll::Ready(Err(error)) = self.poll_write(cx) {
            return Poll::Ready(error.into());
        }
        if let Some(why) = self.ended.take() {
            return Poll::Ready(why);
        }
        // The peer has nothing more to say here, but that it has gone.
        let gone = ready!(Pin::new(&mut self.wire).poll_read(cx, &mut ReadBuf::new(&mut [0])));
        Poll::Ready(gone.err().unwrap_or(io::ErrorKind::UnexpectedEof.into()).into())
    }
}
