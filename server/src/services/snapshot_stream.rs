//! The Snapshot RPC: streams the store to a client as a file in etcd's format. Snapshots for peers are in
//! `crate::transport`.
//!
//! ```text
//!   producer thread                                                    event loop
//!   view -> lengths -> file -> chunks, SHA-256 -> [bounded channel] -> StreamOut -> client
//! ```
//!
//! The file is never stored as a whole. A thread reads one view as fast as the client consumes the chunks, and the view
//! pins its pages until then. While the client keeps up, that view has priority: maintenance and other reads yield to
//! it. The stream is aborted if the view expires, or if the client has read nothing for a minute and no further snapshot
//! can begin.

use std::io::{self, Write};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use bytes::BytesMut;
use engine::{ExpiryCause, View, ViewPriority};
use net::front::grpc::{Code, Frame, Status, StreamOut, StreamWaker};
use state::snapshot::{self, SnapshotWriter};

use super::admission::Handler;
use crate::Member;
use crate::kv::{Failure, READ_TOO_SLOWLY};
use crate::limits::{
    MAX_SNAPSHOTS, SNAPSHOT_IDLE_TIMEOUT, SNAPSHOT_PROGRESS_BYTES, SNAPSHOT_PROGRESS_TIMEOUT,
    VIEW_CHECK_INTERVAL,
};
use crate::logging::events;
use crate::member::SnapshotSlots;

/// Bytes of the file in each message, as in etcd.
const CHUNK_BYTES: usize = 32 << 10;
/// The caller hashes what a write has taken, and cannot yield to requests meanwhile.
const HASHED_BYTES: usize = 8 << 10;
const MAX_QUEUED_CHUNKS: usize = 16;

const CLOSED: Status = Status::fixed(Code::Canceled, "the call was canceled, or its connection was closed");
const OUT_OF_MEMORY: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: snapshot given up: it and newer snapshots hold memory that writes need; save one at a time",
);
const OUT_OF_DISK_SPACE: Status = Status::fixed(
    Code::ResourceExhausted,
    "etcdserver: snapshot given up: the member's disk is nearly full, and the snapshot holds space that writes need; add space, or save it from another member",
);

/// Why the stream has ended. The thread checks it also before it has anything to send, and logs it.
type StreamEnd = Arc<OnceLock<Status>>;

pub(crate) struct SnapshotStream {
    member: Arc<Member>,
    waker: StreamWaker,
    sending: Option<Sending>,
}

struct Sending {
    chunks: Receiver<Chunk>,
    end: StreamEnd,
    view: View,
    /// `None` while the client is too slow.
    priority: Option<ViewPriority>,
    /// Bytes passed to the connection, bytes that the client has consumed, and when that count last changed.
    sent: usize,
    consumed: usize,
    changed: Instant,
    /// When the client has last kept up, and what it had consumed by then.
    kept_up_at: Instant,
    kept_up_bytes: usize,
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

    fn begin(&self, view: View, end: StreamEnd) -> Result<Receiver<Chunk>, Status> {
        let running = self.member.reads.snapshots.begin().ok_or_else(|| {
            let text = format!("etcdserver: no further snapshot: {MAX_SNAPSHOTS} are being sent");
            Status::new(Code::ResourceExhausted, text)
        })?;
        let (out, chunks) = sync_channel(MAX_QUEUED_CHUNKS);
        let (member, waker) = (Arc::clone(&self.member), self.waker.clone());
        let work = move || {
            let _running = running;
            let started = member.now();
            let chunks = ChunkSender { out, waker, end };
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
        let view = self.member.reader().view();
        let end = StreamEnd::default();
        match self.begin(view.clone(), Arc::clone(&end)) {
            Ok(chunks) => {
                let permits = self.member.reads.snapshots.clone();
                self.sending = Some(Sending::new(chunks, end, view, permits, out.now()));
            }
            Err(status) => return out.finish(status),
        }
        self.wake(out);
    }

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        let Some(sending) = &mut self.sending else { return };
        if let Some(end) = sending.advance(out) {
            // The job ends when its channel is closed.
            self.sending = None;
            out.finish(end);
        }
    }
}

impl Sending {
    fn new(
        chunks: Receiver<Chunk>,
        end: StreamEnd,
        view: View,
        permits: SnapshotSlots,
        now: Instant,
    ) -> Sending {
        Sending {
            chunks,
            end,
            priority: Some(view.prioritize()),
            view,
            sent: 0,
            consumed: 0,
            changed: now,
            kept_up_at: now,
            kept_up_bytes: 0,
            permits,
        }
    }

    /// Returns the status of the stream if it must end.
    fn advance(&mut self, out: &mut StreamOut<'_>) -> Option<Status> {
        let Some(status) = self.status_after_expiry().or_else(|| self.send_chunks(out)) else {
            self.update_priority(out);
            return None;
        };
        Some(self.end.get_or_init(|| status).clone())
    }

    fn status_after_expiry(&self) -> Option<Status> {
        Some(match self.view.expiry_cause()? {
            _ if self.priority.is_none() => READ_TOO_SLOWLY,
            ExpiryCause::Memory => OUT_OF_MEMORY,
            ExpiryCause::Disk => OUT_OF_DISK_SPACE,
        })
    }

    /// Call it after [`Sending::send_chunks`].
    fn update_priority(&mut self, out: &mut StreamOut<'_>) {
        let is_waiting_for_member = out.ready();
        if is_waiting_for_member || self.consumed >= self.kept_up_bytes + SNAPSHOT_PROGRESS_BYTES {
            self.kept_up_at = out.now();
            self.kept_up_bytes = self.consumed;
        }
        if out.now() - self.kept_up_at >= SNAPSHOT_PROGRESS_TIMEOUT {
            self.priority = None;
        } else if self.priority.is_none() {
            self.priority = Some(self.view.prioritize());
        }
    }

    /// Sends as many chunks as the connection takes.
    fn send_chunks(&mut self, out: &mut StreamOut<'_>) -> Option<Status> {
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

/// This runs before the channel is closed, so the thread always finds the cause.
impl Drop for Sending {
    fn drop(&mut self) {
        self.end.get_or_init(|| CLOSED);
    }
}

/// Sends chunks from the thread to the event loop.
struct ChunkSender {
    out: SyncSender<Chunk>,
    waker: StreamWaker,
    end: StreamEnd,
}

impl ChunkSender {
    /// Blocks while the queue is full.
    fn send_chunk(&self, chunk: Chunk) -> io::Result<()> {
        self.out.send(chunk).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        self.waker.wake();
        Ok(())
    }

    /// Once the stream has ended, the thread's own error is only a broken pipe.
    fn cause_of(&self, error: &snapshot::Error) -> String {
        match self.end.get() {
            Some(status) if !matches!(error, snapshot::Error::Store(_)) => status.message.to_string(),
            _ => error.to_string(),
        }
    }
}

fn send(member: &Member, view: View, chunks: &ChunkSender) -> Result<(), snapshot::Error> {
    let started = member.now();
    let revision = view.revision();
    // The length is unknown until the first pass has ended.
    let log_failure = |error: &snapshot::Error, total_bytes: Option<u64>| {
        let took = member.elapsed(started);
        let error = chunks.cause_of(error);
        tracing::warn!(total_bytes, revision, ?took, %error, "database snapshot was not sent");
    };
    let saving = SnapshotWriter::for_client(view, || chunks.end.get().is_none());
    let saving = saving.inspect_err(|error| log_failure(error, None))?;
    let (total_bytes, storage_version) = (saving.file_bytes(), saving.version());
    events::snapshot::sending_to_client(total_bytes, storage_version, revision);
    let file = ChunkWriter {
        chunks,
        version: storage_version,
        left: total_bytes,
        chunk: Vec::with_capacity(CHUNK_BYTES),
    };
    let sent = saving.write_hashed(file).and_then(|(mut file, hash)| Ok(file.send_chunk(hash.to_vec())?));
    sent.inspect_err(|error| log_failure(error, Some(total_bytes)))?;
    events::snapshot::sent_to_client(total_bytes, storage_version, revision, member.elapsed(started));
    Ok(())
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
        base::threads::pace(consumed);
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

    use net::front::testing::FakeStreamClient;

    use super::*;

    /// A client that buffers one message.
    struct Fixture {
        out: SyncSender<Chunk>,
        sending: Sending,
        client: FakeStreamClient,
        now: Instant,
        store: engine::Store,
    }

    /// A view that pins a few pages in memory.
    fn old_view(store: &mut engine::Store) -> View {
        let mut write = store.begin();
        write.put(b"key", b"value", 0).unwrap();
        write.finish().unwrap();
        store.publish();
        let view = store.reader().view();
        store.checkpoint_now().unwrap();
        view
    }

    impl Fixture {
        fn new() -> Fixture {
            let (out, chunks) = sync_channel(MAX_QUEUED_CHUNKS);
            let now = Instant::now();
            let file = engine::OsFile::new(harness::fake_disk::memory_file());
            let mut store = engine::Store::open(Arc::new(file), engine::Options::default()).unwrap();
            let view = old_view(&mut store);
            let sending = Sending::new(chunks, StreamEnd::default(), view, SnapshotSlots::default(), now);
            Fixture { out, sending, client: FakeStreamClient::new(1), now, store }
        }

        /// The client reads this many bytes in each second.
        fn read(&mut self, seconds: u64, bytes: usize) {
            for _ in 0..seconds {
                self.make_of(bytes);
                assert_eq!(self.after(Duration::from_secs(1)), None);
                self.client.take_sent();
                self.client.drain();
            }
        }

        /// Returns the end of the stream and the cause in the log, after the views have pinned too much memory.
        fn end_without_memory(mut self) -> (Option<Status>, String) {
            self.store.expire_views(0);
            let status = self.after(Duration::ZERO);
            let end = Arc::clone(&self.sending.end);
            let chunks = ChunkSender { out: self.out, waker: self.client.waker(), end };
            drop(self.sending);
            let error = chunks.send_chunk(Chunk::End(Status::OK)).unwrap_err();
            (status, chunks.cause_of(&error.into()))
        }

        fn take_all_permits(&self) -> impl Sized + use<> {
            std::iter::from_fn(|| self.sending.permits.begin()).collect::<Vec<_>>()
        }

        fn make(&self) {
            self.make_of(100);
        }

        fn make_of(&self, bytes: usize) {
            let response = SnapshotResponse { blob: vec![1; bytes].into(), ..SnapshotResponse::default() };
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
    fn a_newer_view_ends_only_the_snapshot_of_a_slow_client() {
        const FAST: usize = SNAPSHOT_PROGRESS_BYTES / 4;
        const SLOW: usize = SNAPSHOT_PROGRESS_BYTES / 100;
        for (rates, is_ended) in [([FAST, FAST], false), ([SLOW, FAST], false), ([FAST, SLOW], true)] {
            let mut fixture = Fixture::new();
            for rate in rates {
                fixture.read(2 * SNAPSHOT_PROGRESS_TIMEOUT.as_secs(), rate);
            }
            let _of_maintenance = old_view(&mut fixture.store);
            let logged = if is_ended { READ_TOO_SLOWLY } else { CLOSED }.message.to_string();
            assert_eq!(
                fixture.end_without_memory(),
                (is_ended.then_some(READ_TOO_SLOWLY), logged),
                "{rates:?}"
            );
        }
    }

    #[test]
    fn a_client_that_waits_for_the_member_is_not_called_slow() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.after(10 * SNAPSHOT_PROGRESS_TIMEOUT), None);
        let _of_newer_snapshot = old_view(&mut fixture.store).prioritize();
        assert_eq!(fixture.end_without_memory(), (Some(OUT_OF_MEMORY), OUT_OF_MEMORY.message.to_string()));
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
        let chunks =
            ChunkSender { out: fixture.out, waker: fixture.client.waker(), end: StreamEnd::default() };
        let mut file = ChunkWriter { chunks: &chunks, version: "", left: 1, chunk: Vec::new() };
        let calls = base::threads::PaceCalls::during(|| file.write_all(&[0]).unwrap());
        assert_eq!(calls.sites_in(file!()), 1);
    }
}
