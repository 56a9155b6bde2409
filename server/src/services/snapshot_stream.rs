//! The Snapshot RPC: streams the store to a client as a file in etcd's format. Snapshots for peers are in
//! `crate::transport`.
//!
//! ```text
//!   producer thread                                                    event loop
//!   view -> lengths -> file -> chunks, SHA-256 -> [bounded channel] -> StreamOut -> client
//! ```
//!
//! The file is never stored as a whole. A thread reads one view as fast as the client consumes the chunks, and the view
//! pins its pages until then. So the stream is aborted if the view expires because older views pin too much, or if
//! the client has read nothing for a minute and no further snapshot can begin.

use std::io::{self, Write};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Instant;

use api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use bytes::BytesMut;
use engine::View;
use front::grpc::{Code, Frame, Status, StreamOut, StreamWaker};
use snapshot::SnapshotWriter;
use state::kv::Failure;

use super::admission::Handler;
use crate::Member;
use crate::kv::READ_TOO_SLOWLY;
use crate::limits::{MAX_SNAPSHOTS, SNAPSHOT_IDLE_TIMEOUT, VIEW_CHECK_INTERVAL};
use crate::logging::events;
use crate::member::SnapshotSlots;

/// Bytes of the file in each message, as in etcd.
const CHUNK_BYTES: usize = 32 << 10;
/// The caller hashes what a write has taken, and cannot yield to requests meanwhile.
const HASHED_BYTES: usize = 8 << 10;
const MAX_QUEUED_CHUNKS: usize = 16;

pub(crate) struct SnapshotStream {
    member: Arc<Member>,
    waker: StreamWaker,
    sending: Option<(Sending, View)>,
}

struct Sending {
    chunks: Receiver<Chunk>,
    /// Shows the thread that the client is still there, before it has anything to send.
    _waiting: Arc<()>,
    /// Bytes passed to the connection, bytes that the client has consumed, and when that count last changed.
    sent: usize,
    consumed: usize,
    changed: Instant,
    permits: SnapshotSlots,
}

enum Chunk {
    Message(Frame),
    End(Status),
}

impl SnapshotStream {
    pub(crate) fn new(member: Arc<Member>, waker: StreamWaker) -> SnapshotStream {
        SnapshotStream { member, waker, sending: None }
    }

    fn begin(&self, view: View, waiting: Weak<()>) -> Result<Receiver<Chunk>, Status> {
        let running = self.member.reads.snapshots().begin().ok_or_else(|| {
            let text = format!("etcdserver: no further snapshot: {MAX_SNAPSHOTS} are being sent");
            Status::new(Code::ResourceExhausted, text)
        })?;
        let (out, chunks) = sync_channel(MAX_QUEUED_CHUNKS);
        let (member, waker) = (Arc::clone(&self.member), self.waker.clone());
        let work = move || {
            let _running = running;
            let started = member.now();
            let chunks = ChunkSender { out, waker, waiting };
            let end = match send(&member, view, &chunks) {
                Ok(()) => Status::OK,
                Err(snapshot::Error::Store(error)) => member.status_of(Failure::Storage(error)),
                Err(error) => Status::new(Code::Internal, format!("etcdserver: {error}")),
            };
            member
                .metrics()
                .disk_backend_snapshot_duration_seconds
                .observe(member.elapsed(started).as_secs_f64());
            // This fails only if the client has left.
            let _ = chunks.send_chunk(Chunk::End(end));
        };
        SnapshotSlots::pool().run(work);
        Ok(chunks)
    }
}

impl Handler<SnapshotRequest> for SnapshotStream {
    fn request(&mut self, _: SnapshotRequest, out: &mut StreamOut<'_>) {
        let (view, waiting) = (self.member.reader().view(), Arc::new(()));
        match self.begin(view.clone(), Arc::downgrade(&waiting)) {
            Ok(chunks) => {
                let (changed, permits) = (out.now(), self.member.reads.snapshots().clone());
                let sending = Sending { chunks, _waiting: waiting, sent: 0, consumed: 0, changed, permits };
                self.sending = Some((sending, view));
            }
            Err(status) => return out.finish(status),
        }
        self.wake(out);
    }

    fn half_closed(&mut self, _: &mut StreamOut<'_>) {}

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        let Some((sending, view)) = &mut self.sending else { return };
        if let Some(end) = view.is_expired().then_some(READ_TOO_SLOWLY).or_else(|| sending.advance(out)) {
            // The job ends when its channel is closed.
            self.sending = None;
            out.finish(end);
        }
    }
}

impl Sending {
    fn advance(&mut self, out: &mut StreamOut<'_>) -> Option<Status> {
        let waiting = out.unsent_bytes();
        let consumed = self.sent - waiting.min(self.sent);
        if waiting == 0 || consumed != self.consumed {
            (self.consumed, self.changed) = (consumed, out.now());
        }
        if out.now() - self.changed >= SNAPSHOT_IDLE_TIMEOUT && self.permits.is_full() {
            let message = format!(
                "etcdserver: snapshot given up: nothing of it was taken for {SNAPSHOT_IDLE_TIMEOUT:?}"
            );
            return Some(Status::new(Code::DeadlineExceeded, message));
        }
        out.wake_at(out.now() + VIEW_CHECK_INTERVAL);
        while out.ready() {
            match self.chunks.try_recv() {
                Ok(Chunk::Message(frame)) => {
                    self.sent += frame.len();
                    out.send(frame);
                }
                Ok(Chunk::End(status)) => return Some(status),
                Err(TryRecvError::Empty) => return None,
                Err(TryRecvError::Disconnected) => {
                    return Some(Status::fixed(
                        Code::Internal,
                        "etcdserver: the snapshot's thread has failed",
                    ));
                }
            }
        }
        None
    }
}

/// Sends chunks from the thread to the event loop.
struct ChunkSender {
    out: SyncSender<Chunk>,
    waker: StreamWaker,
    waiting: Weak<()>,
}

impl ChunkSender {
    /// Blocks while the queue is full.
    fn send_chunk(&self, chunk: Chunk) -> io::Result<()> {
        self.out.send(chunk).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        self.waker.wake();
        Ok(())
    }
}

fn send(member: &Member, view: View, chunks: &ChunkSender) -> Result<(), snapshot::Error> {
    let started = member.now();
    let saving = SnapshotWriter::for_client(view, || chunks.waiting.strong_count() > 0)?;
    let (total_bytes, revision, storage_version) = (saving.file_bytes(), saving.revision(), saving.version());
    events::snapshot::sending_to_client(total_bytes, storage_version, revision);
    let file = ChunkWriter {
        chunks,
        version: storage_version,
        left: total_bytes,
        chunk: Vec::with_capacity(CHUNK_BYTES),
    };
    let sent = saving.write_hashed(file).and_then(|(mut file, hash)| Ok(file.send_chunk(hash.to_vec())?));
    let took = member.elapsed(started);
    match &sent {
        Ok(()) => events::snapshot::sent_to_client(total_bytes, storage_version, revision, took),
        Err(error) => tracing::warn!(total_bytes, revision, ?took, %error, "database snapshot was not sent"),
    }
    sent
}

struct ChunkWriter<'s> {
    chunks: &'s ChunkSender,
    version: &'s str,
    /// Bytes not sent yet.
    left: u64,
    chunk: Vec<u8>,
}

impl ChunkWriter<'_> {
    fn send_chunk(&mut self, blob: Vec<u8>) -> io::Result<()> {
        let (remaining_bytes, version) = (self.left, self.version.to_owned());
        let response = SnapshotResponse { header: None, remaining_bytes, blob: blob.into(), version };
        self.chunks.send_chunk(Chunk::Message(Frame::encode(&response, &mut BytesMut::new())))
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let consumed = bytes.len().min(CHUNK_BYTES - self.chunk.len()).min(HASHED_BYTES);
        self.chunk.extend_from_slice(&bytes[..consumed]);
        if self.chunk.len() == CHUNK_BYTES {
            self.flush()?;
        }
        threads::pace(consumed);
        Ok(consumed)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_BYTES));
        self.left -= chunk.len() as u64;
        self.send_chunk(chunk)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use front::testing::FakeStreamClient;

    use super::*;

    /// A client that buffers one message.
    struct Fixture {
        out: SyncSender<Chunk>,
        sending: Sending,
        client: FakeStreamClient,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Fixture {
            let (out, chunks) = sync_channel(MAX_QUEUED_CHUNKS);
            let now = Instant::now();
            let (_waiting, permits) = Default::default();
            let sending = Sending { chunks, _waiting, sent: 0, consumed: 0, changed: now, permits };
            Fixture { out, sending, client: FakeStreamClient::new(1), now }
        }

        fn take_all_permits(&self) -> impl Sized + use<> {
            std::iter::from_fn(|| self.sending.permits.begin()).collect::<Vec<_>>()
        }

        fn make(&self) {
            let response = SnapshotResponse { blob: vec![1; 100].into(), ..SnapshotResponse::default() };
            self.out.send(Chunk::Message(Frame::encode(&response, &mut BytesMut::new()))).unwrap();
        }

        fn after(&mut self, time: Duration) -> Option<Status> {
            self.now += time;
            let mut end = None;
            self.client.enter(self.now, |out| end = self.sending.advance(out));
            end
        }
    }

    #[test]
    fn s28_a_slow_client_is_served_while_it_reads() {
        let mut fixture = Fixture::new();
        let _others = fixture.take_all_permits();
        for _ in 0..10 {
            fixture.make();
            assert_eq!(fixture.after(SNAPSHOT_IDLE_TIMEOUT - Duration::from_secs(1)), None);
            assert_eq!(fixture.client.take_sent().len(), 1);
            fixture.client.drain();
        }
        fixture.out.send(Chunk::End(Status::OK)).unwrap();
        assert_eq!(fixture.after(Duration::ZERO), Some(Status::OK));
    }

    #[test]
    fn an_idle_client_stays_while_another_snapshot_can_begin() {
        let mut fixture = Fixture::new();
        fixture.make();
        fixture.make();
        assert_eq!(fixture.after(Duration::ZERO), None);
        assert_eq!(fixture.after(100 * SNAPSHOT_IDLE_TIMEOUT), None);
    }

    #[test]
    fn s28_an_idle_client_times_out_after_a_minute_if_no_permit_is_free() {
        let mut fixture = Fixture::new();
        let _others = fixture.take_all_permits();
        fixture.make();
        fixture.make();
        assert_eq!(fixture.after(Duration::ZERO), None);
        assert_eq!(fixture.after(SNAPSHOT_IDLE_TIMEOUT - Duration::from_millis(1)), None);
        let end = fixture.after(Duration::from_millis(1)).unwrap();
        assert_eq!(end.code, Code::DeadlineExceeded);
        assert_eq!(end.message, "etcdserver: snapshot given up: nothing of it was taken for 60s");
    }

    #[test]
    fn a_slow_first_pass_does_not_count_as_idle() {
        let mut fixture = Fixture::new();
        let _others = fixture.take_all_permits();
        assert_eq!(fixture.after(10 * SNAPSHOT_IDLE_TIMEOUT), None);
        drop(fixture.out);
        let client = &mut fixture.client;
        let mut end = None;
        client.enter(fixture.now, |out| end = fixture.sending.advance(out));
        assert_eq!(end.unwrap().message, "etcdserver: the snapshot's thread has failed");
    }

    #[test]
    fn writing_yields_to_requests() {
        let fixture = Fixture::new();
        let chunks = ChunkSender { out: fixture.out, waker: fixture.client.waker(), waiting: Weak::new() };
        let mut file = ChunkWriter { chunks: &chunks, version: "", left: 1, chunk: Vec::new() };
        let calls = threads::PaceCalls::during(|| file.write_all(&[0]).unwrap());
        assert_eq!(calls.sites_in(file!()), 1);
    }
}
