//! Writes a stream that a peer has requested, as an endless chunked response.
//!
//! The messages of one call are encoded into one chunk. If nothing is queued, the caller's thread writes it with one
//! non-blocking system call, without waking another thread. The connection's task writes the rest.
//!
//! Every write passes the task's waker to the socket. So while bytes are unsent, the task is either scheduled or waits
//! for the socket, and later calls only add to the queue.

mod unsent;

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use front::NetStream;
use prometheus::IntCounter;
use replication::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;
use tokio::time;

use self::unsent::{MIN_SHARED_BYTES, Unsent};
use crate::codec::{BlockEncoder, Encoder, Output, StreamKind};
use crate::error::Error;
use crate::headers::{CLUSTER, PROCESS, STREAM_COMPRESSION, VERSION, ZSTD};
use crate::lock;
use crate::options::Options;

/// A third of the shortest read timeout.
const LINK_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1600);

/// Only a paused process is silent for this long. The peer has given up the stream or is about to, which a write does
/// not show, and raft would not resend a forwarded proposal.
const MAX_SILENCE: Duration = Duration::from_secs(4);

/// Backpressure: beyond this many unsent bytes, messages are dropped.
pub(crate) const MAX_UNSENT_BYTES: usize = 64 << 20;

/// Bytes per write. Raft waits while its caller copies or encrypts them, or while the task does and holds the lock.
const MAX_WRITE_BYTES: usize = 256 << 10;

/// Enough for a write in which shared data and its framing alternate.
const MAX_WRITE_SLICES: usize = 2 * (MAX_WRITE_BYTES / MIN_SHARED_BYTES) + 1;

/// The snapshot compression that a peer accepts. Valid for the lifetime of the stream that declared it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Zstd,
}

/// How this member compresses the streams that it writes.
#[derive(Clone)]
pub(crate) struct StreamCompression {
    pub(crate) filter: wal::CompressionFilter,
    pub(crate) uncompressed_bytes: IntCounter,
    pub(crate) sent_bytes: IntCounter,
}

pub(crate) struct StreamWriter {
    pub(crate) compression: Compression,
    /// The peer has named the same stored form as this member.
    pub(crate) accepts_stored_form: bool,
    max_unsent_bytes: usize,
    state: Mutex<State>,
}

struct State {
    wire: NetStream,
    encoder: Encoder,
    /// Set if the stream is compressed.
    blocks: Option<(BlockEncoder, StreamCompression)>,
    unsent: Unsent,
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
        blocks: Option<StreamCompression>,
        max_unsent_bytes: usize,
        options: &Options,
        process: &str,
    ) -> StreamWriter {
        let agreement =
            if blocks.is_some() { format!("{STREAM_COMPRESSION}: {ZSTD}\r\n") } else { String::new() };
        let blocks = blocks.map(|settings| (BlockEncoder::new(settings.filter.clone()), settings));
        let head = format!(
            "HTTP/1.1 200 OK\r\n{CLUSTER}: {:x}\r\n{VERSION}: {}\r\n{PROCESS}: {process}\r\n\
             {agreement}Transfer-Encoding: chunked\r\n\r\n",
            options.cluster_id, options.version
        );
        let (encoder, mut unsent, task) = (Encoder::new(kind), Unsent::default(), Waker::noop().clone());
        unsent.buffer().extend_from_slice(head.as_bytes());
        StreamWriter {
            compression,
            accepts_stored_form: false,
            max_unsent_bytes,
            state: Mutex::new(State {
                wire,
                encoder,
                blocks,
                unsent,
                progress: Instant::now(),
                task,
                ended: None,
            }),
        }
    }

    /// Never blocks, and works on any thread. Returns the number of bytes accepted and of messages dropped.
    pub(crate) fn send(&self, mut messages: impl Iterator<Item = Message>) -> (usize, usize) {
        let mut state = lock(&self.state);
        let State { encoder, blocks, unsent, .. } = &mut *state;
        let before = unsent.len();
        unsent.push_chunk(|out| {
            let start = out.len();
            let mut encode_plain = |out: &mut Unsent| {
                let start = out.len();
                while out.len() < self.max_unsent_bytes
                    && let Some(message) = messages.next()
                {
                    encoder.encode_to(&message, out);
                }
                out.len() - start
            };
            let Some((blocks, settings)) = blocks else {
                encode_plain(out);
                return;
            };
            let frame_bytes = if blocks.is_backing_off() {
                blocks.plain_block(out, encode_plain)
            } else {
                let mut output = blocks.output(out);
                while output.out.len() + output.buffer().len() < self.max_unsent_bytes
                    && let Some(message) = messages.next()
                {
                    encoder.encode_to(&message, &mut output);
                }
                output.finish()
            };
            settings.uncompressed_bytes.inc_by(frame_bytes as u64);
            settings.sent_bytes.inc_by((out.len() - start) as u64);
        });
        let bytes = unsent.len() - before;
        if before == 0 {
            state.write_for_task();
        }
        (bytes, messages.count())
    }

    /// Whether the peer still reads this stream, as far as this end knows.
    pub(crate) fn is_open(&self) -> bool {
        let mut state = lock(&self.state);
        if state.is_silent() {
            state.end(Error::Timeout);
        }
        state.ended.is_none()
    }

    pub(crate) fn close(&self) {
        lock(&self.state).end(Error::Stopped);
    }

    /// Runs the stream until it ends, and returns the reason. The socket may accept nothing for `max_wait`.
    pub(crate) async fn run(&self, max_wait: impl Fn() -> Duration) -> Error {
        loop {
            if let Ok(why) =
                time::timeout(LINK_HEARTBEAT_INTERVAL, poll_fn(|cx| lock(&self.state).poll_end(cx))).await
            {
                return why;
            }
            let timeout = max_wait();
            let mut state = lock(&self.state);
            if state.is_silent() {
                return Error::Timeout;
            } else if state.unsent.is_empty() {
                // Release the memory of a burst.
                let State { encoder, blocks, unsent, .. } = &mut *state;
                *unsent = Unsent::default();
                unsent.push_chunk(|out| match blocks {
                    None => encoder.link_heartbeat(out.buffer()),
                    Some((blocks, _)) => {
                        blocks.release_memory();
                        let mut output = blocks.output(out);
                        encoder.link_heartbeat(output.buffer());
                        output.finish();
                    }
                });
            } else if state.progress.elapsed() > timeout {
                return Error::Timeout;
            }
        }
    }
}

impl State {
    fn is_silent(&self) -> bool {
        self.unsent.is_empty() && self.progress.elapsed() > MAX_SILENCE
    }

    /// Writes once, in place of the connection's task.
    fn write_for_task(&mut self) {
        let task = self.task.clone();
        // The caller may be a task that has used up its budget, for which tokio would not even try the write.
        let written =
            pin!(unconstrained(poll_fn(|cx| self.poll_write(cx)))).poll(&mut Context::from_waker(&task));
        if let Poll::Ready(Err(error)) = written {
            self.end(error.into());
        }
    }

    fn end(&mut self, why: Error) {
        self.ended = Some(why);
        self.task.wake_by_ref();
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.unsent.is_empty() {
            let wire = Pin::new(&mut self.wire);
            let written = match self.unsent.as_slice(MAX_WRITE_BYTES) {
                Some(slice) => wire.poll_write(cx, slice),
                None => {
                    let mut slices = [IoSlice::new(&[]); MAX_WRITE_SLICES];
                    let count = self.unsent.fill(&mut slices, MAX_WRITE_BYTES);
                    wire.poll_write_vectored(cx, &slices[..count])
                }
            };
            match ready!(written)? {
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
