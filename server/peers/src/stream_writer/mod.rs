//! Writes a stream that a peer has requested, as an endless chunked response.
//!
//! Under its lock, raft only queues messages. A flush then encodes them into one chunk ([`ChunkEncoder`]),
//! which is compressed unless no core is free and the link is faster ([`LinkSpeed`]). If nothing is unsent, the
//! flushing thread writes that with one non-blocking system call, without waking another thread. The connection's task
//! writes the rest (`socket.rs`).
//!
//! While other threads keep adding messages, a caller leaves the rest to the stream's own thread, so that it can go on with
//! its other work. That thread starts on demand, and ends when it is idle. If it cannot start, the caller does its work.
//!
//! The locks are taken in the order encoder, socket, state. Raft needs only the last, which is never held for long.

mod link_speed;
mod socket;
mod unsent;

use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use base::mutants::fault;
use base::threads::{Kind, Pool};
use net::front::NetStream;
use prometheus::IntCounter;
use replication::Message;
use tokio::time;

use self::link_speed::{LinkSpeed, SentChunk};
use self::socket::Socket;
use self::unsent::Unsent;
use crate::codec::{BlockEncoder, Encoder, Output, StreamKind};
use crate::error::Error;
use crate::headers::{
    CLUSTER, PROCESS, STORED_FORM, STREAM_COMPRESSION, VERSION, WITNESS, WITNESS_VERSION, ZSTD,
};
use crate::lock;
use crate::options::{Options, StreamCompression};

/// A third of the shortest read timeout.
const LINK_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1600);

/// A stream that has written within this time needs no link heartbeat. Raft's own heartbeats are more frequent.
const MIN_SILENCE: Duration = Duration::from_millis(300);

/// Only a paused process is silent for this long. The peer has given up the stream or is about to, which a write does
/// not show, and raft would not resend a forwarded proposal.
const MAX_SILENCE: Duration = Duration::from_secs(4);

/// Backpressure: beyond this many unsent bytes, messages are dropped.
pub(crate) const MAX_UNSENT_BYTES: usize = 64 << 20;

/// A caller has work of its own, so it encodes at most this many chunks while other threads keep adding messages.
const MAX_CALLER_CHUNKS: usize = 4;

/// The writes of a chunk by the stream's thread. The connection's task must wait for them.
const MAX_THREAD_WRITES: usize = 8;

/// Smaller chunks are not compressed.
const MIN_MEASURED_BYTES: usize = 512;

/// The snapshot compression that a peer accepts. Valid for the lifetime of the stream that declared it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Zstd,
}

pub(crate) struct StreamWriter {
    pub(crate) compression: Compression,
    /// It carries appends, and may compress them.
    measures_link: bool,
    sent_bytes: IntCounter,
    link_heartbeat: Vec<u8>,
    encoder: Mutex<ChunkEncoder>,
    socket: Mutex<Socket>,
    state: Mutex<State>,
    thread: Pool,
}

struct State {
    queue: SendQueue,
    link: LinkSpeed,
    /// When the socket last accepted bytes.
    progress: Instant,
    is_closed: bool,
}

impl StreamWriter {
    pub(crate) fn new(
        wire: NetStream,
        kind: StreamKind,
        blocks: Option<StreamCompression>,
        max_unsent_bytes: usize,
        options: &Options,
        process: &str,
        sent_bytes: IntCounter,
    ) -> StreamWriter {
        let agreement =
            if blocks.is_some() { format!("{STREAM_COMPRESSION}: {ZSTD}\r\n") } else { String::new() };
        let form =
            options.stored_form.as_ref().map(|form| format!("{STORED_FORM}: {form}\r\n")).unwrap_or_default();
        let head = format!(
            "HTTP/1.1 200 OK\r\n{CLUSTER}: {:x}\r\n{VERSION}: {}\r\n{PROCESS}: {process}\r\n\
             {WITNESS}: {WITNESS_VERSION}\r\n{agreement}{form}Transfer-Encoding: chunked\r\n\r\n",
            options.cluster_id, options.version
        );
        let measures_link = kind == StreamKind::Appends && blocks.is_some();
        let (mut encoder, mut unsent) = (ChunkEncoder::new(kind, blocks), Unsent::default());
        unsent.buffer().extend_from_slice(head.as_bytes());
        let queue = SendQueue::new(max_unsent_bytes);
        StreamWriter {
            compression: Compression::None,
            measures_link,
            sent_bytes,
            link_heartbeat: encoder.link_heartbeat(),
            encoder: Mutex::new(encoder),
            socket: Mutex::new(Socket::new(wire, unsent)),
            state: Mutex::new(State {
                queue,
                link: LinkSpeed::new(),
                progress: Instant::now(),
                is_closed: false,
            }),
            thread: Pool::new(Kind::Replication, 1),
        }
    }

    /// Takes messages up to the stream's limit. Returns whether the caller must call `flush`.
    pub(crate) fn queue(&self, messages: &mut impl Iterator<Item = Message>) -> bool {
        lock(&self.state).queue.push(messages)
    }

    /// Sends the queued messages, unless another thread is doing so. Never blocks, and works on any thread.
    pub(crate) fn flush(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        if !state.queue.begin_flush() {
            return;
        }
        for _ in 0..MAX_CALLER_CHUNKS {
            state = self.send_queued(state, 1);
            if !state.queue.continues_flush() {
                return;
            }
        }
        drop(state);
        let writer = Arc::clone(self);
        self.thread.run(move || writer.flush_on_thread());
    }

    fn flush_on_thread(&self) {
        let mut state = lock(&self.state);
        while state.queue.continues_flush() {
            state = self.send_queued(state, MAX_THREAD_WRITES);
        }
    }

    /// Unlocks the state while it encodes and writes.
    fn send_queued<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        max_writes: usize,
    ) -> MutexGuard<'a, State> {
        let (bytes, is_link_faster) = (state.queue.queued_bytes, state.link.is_faster());
        let messages = state.queue.take();
        drop(state);
        let last_entry = messages.iter().rev().find_map(|message| message.entries.last());
        let is_measured = self.measures_link && bytes >= MIN_MEASURED_BYTES;
        let measured = last_entry.filter(|_| is_measured).map(|entry| (entry.index, Instant::now()));
        let mut encoder = lock(&self.encoder);
        let is_compressed = encoder.encode(&messages, is_link_faster);
        if let Some((last_index, started)) = measured {
            let sent = Instant::now();
            let compression_time = is_compressed.then(|| sent - started);
            lock(&self.state).link.on_sent(SentChunk { last_index, bytes, compression_time, sent });
        }
        self.sent_bytes.inc_by(encoder.chunk.len() as u64);
        let mut socket = lock(&self.socket);
        let failure = socket.send(&mut encoder.chunk, max_writes).err();
        drop((encoder, messages));
        let has_failed = failure.is_some();
        if let Some(error) = failure {
            socket.end(error.into());
        }
        let mut state = self.update_state(&socket);
        state.is_closed |= has_failed;
        state
    }

    fn update_state(&self, socket: &Socket) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        state.queue.unsent_bytes = socket.unsent.len();
        state.progress = socket.progress;
        state
    }

    /// The peer has the entries up to `index`.
    pub(crate) fn on_acknowledged(&self, index: u64) {
        if self.measures_link {
            lock(&self.state).link.on_acknowledged(index, Instant::now());
        }
    }

    /// Whether the peer skips the compression of the entries that it sends to this member.
    pub(crate) fn set_peer_skipping(&self, is_skipping: bool) {
        lock(&self.state).link.is_peer_skipping = is_skipping;
    }

    /// Whether the peer still reads this stream, as far as this end knows.
    pub(crate) fn is_open(&self) -> bool {
        let state = lock(&self.state);
        if state.is_closed || !state.is_silent() {
            return !state.is_closed;
        }
        drop(state);
        self.end(Error::Timeout);
        false
    }

    pub(crate) fn close(&self) {
        self.end(Error::Stopped);
    }

    fn end(&self, why: Error) {
        lock(&self.socket).end(why);
        let mut state = lock(&self.state);
        state.is_closed = true;
        state.queue.clear();
    }

    /// Runs the stream until it ends, and returns the reason. The socket may accept nothing for `max_wait`. Call
    /// `close` afterwards.
    pub(crate) async fn run(&self, max_wait: impl Fn() -> Duration) -> Error {
        loop {
            let ended = poll_fn(|cx| {
                let mut socket = lock(&self.socket);
                let ended = socket.poll_end(cx);
                drop(self.update_state(&socket));
                ended
            });
            if let Ok(why) = time::timeout_at(next_heartbeat(Instant::now()).into(), ended).await {
                return why;
            }
            if !self.keep_alive(max_wait()) {
                return Error::Timeout;
            }
        }
    }

    /// Queues a link heartbeat and frees the memory of a burst, if nothing is unsent. Returns false after a timeout.
    fn keep_alive(&self, max_wait: Duration) -> bool {
        if let Ok(mut encoder) = self.encoder.try_lock() {
            encoder.release_memory();
        }
        let mut socket = lock(&self.socket);
        let silence = socket.progress.elapsed();
        if !socket.unsent.is_empty() {
            return silence <= max_wait;
        }
        socket.unsent = Unsent::default();
        if silence >= MIN_SILENCE {
            socket.unsent.push_chunk(|out| out.buffer().extend_from_slice(&self.link_heartbeat));
        }
        silence <= MAX_SILENCE
    }
}

impl State {
    fn is_silent(&self) -> bool {
        self.queue.unsent_bytes == 0 && self.progress.elapsed() > MAX_SILENCE
    }
}

/// The same for all streams, so that their link heartbeats share one wake-up.
fn next_heartbeat(now: Instant) -> Instant {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    let past = now.saturating_duration_since(*FIRST).as_nanos() % LINK_HEARTBEAT_INTERVAL.as_nanos();
    now.max(*FIRST) + (LINK_HEARTBEAT_INTERVAL - Duration::from_nanos(past as u64))
}

/// About the encoded size of a message, or of an entry, without its data.
const FRAMING_BYTES: usize = 32;

/// The messages of a stream that are not encoded yet, and which thread encodes them.
///
/// One thread at a time flushes a stream, which keeps its messages in order. Another thread that finds it busy returns
/// at once, so the flushing thread checks for new messages before it stops.
#[derive(Default)]
struct SendQueue {
    messages: Vec<Message>,
    /// The bytes of `messages`, of those that are being encoded, and of those that wait for the socket.
    queued_bytes: usize,
    taken_bytes: usize,
    unsent_bytes: usize,
    max_bytes: usize,
    is_flushing: bool,
}

impl SendQueue {
    fn new(max_bytes: usize) -> SendQueue {
        SendQueue { max_bytes, ..SendQueue::default() }
    }

    /// Takes messages until the limit is reached. Returns whether the caller must flush: otherwise the sender of an
    /// earlier message does.
    fn push(&mut self, messages: &mut impl Iterator<Item = Message>) -> bool {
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
    fn begin_flush(&mut self) -> bool {
        let begins = !self.is_flushing && !self.messages.is_empty();
        self.is_flushing |= begins;
        begins
    }

    fn take(&mut self) -> Vec<Message> {
        self.taken_bytes = mem::take(&mut self.queued_bytes);
        mem::take(&mut self.messages)
    }

    /// Call it once the taken messages count as unsent.
    fn continues_flush(&mut self) -> bool {
        self.taken_bytes = 0;
        let has_more = !self.messages.is_empty();
        fault!(DriverFault::LeavesQueuedMessages, let has_more = false);
        self.is_flushing = has_more;
        has_more
    }

    fn clear(&mut self) {
        self.queued_bytes = 0;
        self.messages.clear();
    }
}

/// Encodes and compresses the messages of a stream, as one HTTP chunk for each flush.
struct ChunkEncoder {
    encoder: Encoder,
    /// Set if the stream is compressed.
    blocks: Option<(BlockEncoder, StreamCompression)>,
    /// Empty between flushes.
    chunk: Unsent,
}

impl ChunkEncoder {
    fn new(kind: StreamKind, compression: Option<StreamCompression>) -> ChunkEncoder {
        let blocks = compression.map(|settings| (BlockEncoder::new(settings.filter.clone()), settings));
        ChunkEncoder { encoder: Encoder::new(kind), blocks, chunk: Unsent::default() }
    }

    /// Appends to `chunk`. Returns whether it has compressed any part.
    fn encode(&mut self, messages: &[Message], is_link_faster: bool) -> bool {
        let ChunkEncoder { encoder, blocks, chunk } = self;
        let mut is_compressed = false;
        chunk.push_chunk(|out| {
            let start = out.len();
            let mut encode_plain = |out: &mut Unsent| {
                let start = out.len();
                messages.iter().for_each(|message| encoder.encode_to(message, out));
                out.len() - start
            };
            let Some((blocks, settings)) = blocks else {
                encode_plain(out);
                return;
            };
            let compressed_blocks = blocks.compressed_blocks;
            let skips_compression = is_link_faster && settings.cpu_shortage.is_set();
            let frame_bytes = if skips_compression || blocks.is_backing_off() {
                blocks.plain_block(out, encode_plain)
            } else {
                let mut output = blocks.output(out);
                messages.iter().for_each(|message| encoder.encode_to(message, &mut output));
                output.finish()
            };
            settings.uncompressed_bytes.inc_by(frame_bytes as u64);
            settings.sent_bytes.inc_by((out.len() - start) as u64);
            is_compressed = blocks.compressed_blocks > compressed_blocks;
        });
        is_compressed
    }

    /// The contents of a chunk that carries no message. It is valid between any two chunks.
    fn link_heartbeat(&mut self) -> Vec<u8> {
        let mut out = bytes::BytesMut::new();
        match &mut self.blocks {
            None => self.encoder.link_heartbeat(&mut out),
            Some((blocks, _)) => {
                blocks.plain_block(&mut out, |out| {
                    let start = out.len();
                    self.encoder.link_heartbeat(out.buffer());
                    out.len() - start
                });
            }
        }
        out.to_vec()
    }

    /// Frees the buffers of a burst.
    fn release_memory(&mut self) {
        self.chunk = Unsent::default();
        self.blocks.iter_mut().for_each(|(blocks, _)| blocks.release_memory());
    }
}

#[cfg(test)]
mod tests {
    use base::mutants::DriverFault;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;
    use replication::MessageKind;

    use super::*;

    #[test]
    fn all_streams_have_their_link_heartbeats_at_the_same_times() {
        let first = next_heartbeat(Instant::now());
        for millis in [0, 1, 1599] {
            assert_eq!(
                next_heartbeat(first + Duration::from_millis(millis)),
                first + LINK_HEARTBEAT_INTERVAL
            );
        }
    }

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
