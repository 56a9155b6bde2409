//! Snapshot: the store as a file in etcd's format, cut into messages.
//!
//! ```text
//!   thread of its own                                            loop
//!   view -> lengths -> file -> pieces, SHA-256 -> [a few] -> StreamOut -> client
//! ```
//!
//! The file is never anywhere as a whole: the thread goes through one view, which nobody waits for, as fast as the client
//! takes what comes. Until it has, the view holds its pages. So a client that takes nothing for a minute is given up; a slow
//! one never is.

use std::io::{self, Write};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Instant;

use api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use bytes::BytesMut;
use engine::View;
use front::grpc::{Code, Frame, Status, StreamOut, StreamWaker};
use sha2::{Digest as _, Sha256};
use snapshot::Saving;

use super::gate::Handler;
use crate::kv::Failure;
use crate::limits::{MOST_SNAPSHOTS, SNAPSHOT_SILENCE};
use crate::member::Member;
use crate::upkeep::priority;

/// Bytes of the file in each message, as in etcd.
const PIECE_BYTES: usize = 32 << 10;
/// Pieces that may wait for the loop.
const WAITING_PIECES: usize = 16;
/// How often it is asked whether the client takes anything.
const LOOKS: u32 = 6;

/// One call of Snapshot.
pub(crate) struct SnapshotStream {
    member: Arc<Member>,
    waker: StreamWaker,
    sending: Option<Sending>,
}

struct Sending {
    pieces: Receiver<Piece>,
    /// Tells the thread, while that has nothing to send yet, that somebody still waits.
    _waiting: Arc<()>,
    /// Bytes given to the client's connection, and how many of them it had taken when that last changed.
    sent: usize,
    taken: usize,
    changed: Instant,
}

enum Piece {
    Message(Frame),
    End(Status),
}

impl SnapshotStream {
    pub(crate) fn new(member: Arc<Member>, waker: StreamWaker) -> SnapshotStream {
        SnapshotStream { member, waker, sending: None }
    }

    fn begin(&self, waiting: Weak<()>) -> Result<Receiver<Piece>, Status> {
        let busy =
            |why| Status::new(Code::ResourceExhausted, format!("etcdserver: no further snapshot: {why}"));
        let running = self.member.snapshots.begin();
        let running = running.ok_or_else(|| busy(format!("{MOST_SNAPSHOTS} are being sent")))?;
        let (out, pieces) = sync_channel(WAITING_PIECES);
        let (member, waker) = (Arc::clone(&self.member), self.waker.clone());
        let work = move || {
            let (_running, begun) = (running, Instant::now());
            let pieces = Pieces { out, waker, waiting };
            priority::lower(priority::SNAPSHOT);
            let end = match send(member.reader.view(), &pieces) {
                Ok(()) => Status::OK,
                Err(snapshot::Error::Store(error)) => member.status_of(Failure::Damaged(error)),
                Err(error) => Status::new(Code::Internal, format!("etcdserver: {error}")),
            };
            member.metrics.disk_backend_snapshot_duration_seconds.observe(begun.elapsed().as_secs_f64());
            // Whoever has left needs no end.
            let _ = pieces.pass(Piece::End(end));
        };
        let spawned = thread::Builder::new().name("graven-snapshot".into()).spawn(work);
        spawned.map(|_| pieces).map_err(|error| busy(format!("no thread for it: {error}")))
    }
}

impl Handler<SnapshotRequest> for SnapshotStream {
    fn request(&mut self, _: SnapshotRequest, out: &mut StreamOut<'_>) {
        let waiting = Arc::new(());
        match self.begin(Arc::downgrade(&waiting)) {
            Ok(pieces) => {
                self.sending =
                    Some(Sending { pieces, _waiting: waiting, sent: 0, taken: 0, changed: out.now() })
            }
            Err(status) => return out.finish(status),
        }
        self.wake(out);
    }

    fn half_closed(&mut self, _: &mut StreamOut<'_>) {}

    fn wake(&mut self, out: &mut StreamOut<'_>) {
        let Some(sending) = &mut self.sending else { return };
        if let Some(end) = sending.advance(out) {
            // The thread ends when it finds that nobody listens.
            self.sending = None;
            out.finish(end);
        }
    }
}

impl Sending {
    fn advance(&mut self, out: &mut StreamOut<'_>) -> Option<Status> {
        let waiting = out.waiting();
        let taken = self.sent - waiting.min(self.sent);
        if waiting == 0 || taken != self.taken {
            (self.taken, self.changed) = (taken, out.now());
        }
        if out.now() - self.changed >= SNAPSHOT_SILENCE {
            let message =
                format!("etcdserver: snapshot given up: nothing of it was taken for {SNAPSHOT_SILENCE:?}");
            return Some(Status::new(Code::DeadlineExceeded, message));
        }
        out.wake_at(out.now() + SNAPSHOT_SILENCE / LOOKS);
        while out.ready() {
            match self.pieces.try_recv() {
                Ok(Piece::Message(frame)) => {
                    self.sent += frame.len();
                    out.send(frame);
                }
                Ok(Piece::End(status)) => return Some(status),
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

/// The thread's way to the loop.
struct Pieces {
    out: SyncSender<Piece>,
    waker: StreamWaker,
    waiting: Weak<()>,
}

impl Pieces {
    /// Waits as long as the client does not take what came before.
    fn pass(&self, piece: Piece) -> io::Result<()> {
        self.out.send(piece).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        self.waker.wake();
        Ok(())
    }
}

fn send(view: View, pieces: &Pieces) -> Result<(), snapshot::Error> {
    let begun = Instant::now();
    let saving = Saving::for_client(view, || pieces.waiting.strong_count() > 0)?;
    let (total_bytes, revision, storage_version) = (saving.file_bytes(), saving.revision(), saving.version());
    tracing::info!(total_bytes, revision, storage_version, "sending database snapshot to client");
    let file = File {
        pieces,
        version: storage_version,
        left: total_bytes,
        piece: Vec::with_capacity(PIECE_BYTES),
        hash: Sha256::new(),
    };
    let sent = saving.write(file).and_then(|file| Ok(file.end()?));
    let took = begun.elapsed();
    match &sent {
        Ok(()) => {
            tracing::info!(total_bytes, revision, ?took, "successfully sent database snapshot to client")
        }
        Err(error) => tracing::warn!(total_bytes, revision, ?took, %error, "database snapshot was not sent"),
    }
    sent
}

/// Cuts the file into messages.
struct File<'s> {
    pieces: &'s Pieces,
    version: &'s str,
    /// Bytes that no message had yet.
    left: u64,
    piece: Vec<u8>,
    hash: Sha256,
}

impl File<'_> {
    fn pass(&mut self, blob: Vec<u8>) -> io::Result<()> {
        let (remaining_bytes, version) = (self.left, self.version.to_owned());
        let response = SnapshotResponse { header: None, remaining_bytes, blob: blob.into(), version };
        self.pieces.pass(Piece::Message(Frame::encode(&response, &mut BytesMut::new())))
    }

    /// Whoever receives it compares what came with this.
    fn end(mut self) -> io::Result<()> {
        let hash = std::mem::take(&mut self.hash).finalize();
        self.pass(hash.to_vec())
    }
}

impl Write for File<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == PIECE_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(PIECE_BYTES));
        self.hash.update(&piece);
        self.left -= piece.len() as u64;
        self.pass(piece)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use front::testing::StreamEnd;

    use super::*;

    /// A client that has room for one message, and what it is sent.
    struct Rig {
        out: SyncSender<Piece>,
        sending: Sending,
        client: StreamEnd,
        now: Instant,
    }

    impl Rig {
        fn new() -> Rig {
            let (out, pieces) = sync_channel(WAITING_PIECES);
            let now = Instant::now();
            let sending = Sending { pieces, _waiting: Arc::default(), sent: 0, taken: 0, changed: now };
            Rig { out, sending, client: StreamEnd::new(1), now }
        }

        fn make(&self) {
            let response = SnapshotResponse { blob: vec![1; 100].into(), ..SnapshotResponse::default() };
            self.out.send(Piece::Message(Frame::encode(&response, &mut BytesMut::new()))).unwrap();
        }

        fn after(&mut self, time: Duration) -> Option<Status> {
            self.now += time;
            let mut end = None;
            self.client.enter(self.now, |out| end = self.sending.advance(out));
            end
        }
    }

    #[test]
    fn s28_a_slow_client_is_served_for_as_long_as_it_takes_anything() {
        let mut rig = Rig::new();
        for _ in 0..10 {
            rig.make();
            assert_eq!(rig.after(SNAPSHOT_SILENCE - Duration::from_secs(1)), None);
            assert_eq!(rig.client.take_sent().len(), 1);
            rig.client.drain();
        }
        rig.out.send(Piece::End(Status::OK)).unwrap();
        assert_eq!(rig.after(Duration::ZERO), Some(Status::OK));
    }

    #[test]
    fn s28_a_client_that_takes_nothing_is_given_up_after_a_minute() {
        let mut rig = Rig::new();
        rig.make();
        rig.make();
        assert_eq!(rig.after(Duration::ZERO), None);
        assert_eq!(rig.after(SNAPSHOT_SILENCE - Duration::from_millis(1)), None);
        let end = rig.after(Duration::from_millis(1)).unwrap();
        assert_eq!(end.code, Code::DeadlineExceeded);
        assert_eq!(end.message, "etcdserver: snapshot given up: nothing of it was taken for 60s");
    }

    #[test]
    fn a_first_pass_that_takes_long_is_nobodys_silence() {
        let mut rig = Rig::new();
        assert_eq!(rig.after(10 * SNAPSHOT_SILENCE), None);
        drop(rig.out);
        let client = &mut rig.client;
        let mut end = None;
        client.enter(rig.now, |out| end = rig.sending.advance(out));
        assert_eq!(end.unwrap().message, "etcdserver: the snapshot's thread has failed");
    }
}
