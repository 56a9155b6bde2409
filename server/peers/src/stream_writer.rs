//! Writes a stream that a peer has requested, as an endless chunked response.
//!
//! The messages of one driver iteration are encoded into one chunk. If it is small and nothing is queued, the driver's
//! thread writes it with one non-blocking system call, without waking another thread. The connection's task writes the
//! rest.

use std::future::poll_fn;
use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use front::NetStream;
use replication::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time;

use crate::codec::{Encoder, StreamKind};
use crate::error::Error;
use crate::headers::{CLUSTER, VERSION};
use crate::lock;
use crate::options::Options;

/// A third of the shortest read timeout.
const LINK_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1600);

/// Backpressure: beyond this many unsent bytes, messages are dropped.
const MAX_UNSENT_BYTES: usize = 64 << 20;

/// A larger write would delay the driver's disk write for too long.
const MAX_DIRECT_WRITE_BYTES: usize = 64 << 10;

/// Bytes per write, because the driver may be waiting for the lock.
const SLICE_BYTES: usize = 256 << 10;

/// Overwritten once the length is known.
const CHUNK_HEADER: &[u8] = b"00000000\r\n";

/// The snapshot compression that a peer accepts. Valid for the lifetime of the stream that declared it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Zstd,
}

pub(crate) struct StreamWriter {
    pub(crate) compression: Compression,
    state: Mutex<State>,
}

struct State {
    wire: NetStream,
    encoder: Encoder,
    unsent: BytesMut,
    /// When the socket last accepted bytes.
    progress: Instant,
    task: Waker,
    ended: Option<Error>,
}

impl StreamWriter {
    pub(crate) fn new(
        wire: NetStream,
        kind: StreamKind,
        compression: Compression,
        options: &Options,
    ) -> StreamWriter {
        let head = format!(
            "HTTP/1.1 200 OK\r\n{CLUSTER}: {:x}\r\n{VERSION}: {}\r\nTransfer-Encoding: chunked\r\n\r\n",
            options.cluster_id, options.version
        );
        let (encoder, unsent, task) = (Encoder::new(kind), head.as_str().into(), Waker::noop().clone());
        StreamWriter {
            compression,
            state: Mutex::new(State { wire, encoder, unsent, progress: Instant::now(), task, ended: None }),
        }
    }

    /// Never blocks. Returns the number of bytes accepted and of messages dropped.
    pub(crate) fn send(&self, messages: &[Message]) -> (usize, usize) {
        let mut state = lock(&self.state);
        let (before, mut left) = (state.unsent.len(), messages.iter());
        state.chunk(|encoder, out| {
            while out.len() < MAX_UNSENT_BYTES
                && let Some(message) = left.next()
            {
                encoder.encode(message, out);
            }
        });
        let (bytes, task) = (state.unsent.len() - before, state.task.clone());
        if before > 0 || bytes > MAX_DIRECT_WRITE_BYTES {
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

    /// Runs the stream until it ends, and returns the reason.
    pub(crate) async fn run(&self, timeout: Duration) -> Error {
        loop {
            if let Ok(why) =
                time::timeout(LINK_HEARTBEAT_INTERVAL, poll_fn(|cx| lock(&self.state).poll_end(cx))).await
            {
                return why;
            }
            let mut state = lock(&self.state);
            if state.unsent.is_empty() {
                // Release the memory of a burst.
                state.unsent = BytesMut::new();
                state.chunk(Encoder::link_heartbeat);
            } else if state.progress.elapsed() > timeout {
                return Error::Timeout;
            }
        }
    }
}

impl State {
    fn chunk(&mut self, fill: impl FnOnce(&mut Encoder, &mut BytesMut)) {
        let start = self.unsent.len();
        self.unsent.extend_from_slice(CHUNK_HEADER);
        fill(&mut self.encoder, &mut self.unsent);
        let length = self.unsent.len() - start - CHUNK_HEADER.len();
        if length == 0 {
            // An empty chunk would end the response.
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
        // The peer sends nothing on this connection, so a completed read means that it is gone.
        let gone = ready!(Pin::new(&mut self.wire).poll_read(cx, &mut ReadBuf::new(&mut [0])));
        Poll::Ready(gone.err().unwrap_or(io::ErrorKind::UnexpectedEof.into()).into())
    }
}
