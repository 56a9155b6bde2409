//! A snapshot on its way in.

use std::io::{self, BufRead, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Buf, Bytes};
use hyper::body::Incoming;
use tokio::sync::mpsc;

use super::{PIECES_MAX, Patience};
use crate::body::{self, Piece};
use crate::codec::{Malformed, within};
use crate::outlet::Compression;
use crate::peer::Peer;
use crate::refusals::Refusal;
use crate::server::Server;
use crate::{Error, Raft, SnapshotHead};

/// As in etcd.
const HEAD_BYTES_MAX: usize = 64 << 20;

/// What a sender can make zstd take: 8 MiB.
const WINDOW_LOG_MAX: u32 = 23;

pub(crate) async fn receive(
    server: &Server,
    peer: Arc<Peer>,
    compression: Compression,
    history: Range<u64>,
    mut body: Incoming,
) -> Result<(), Refusal> {
    let room = Arc::clone(&server.room_for_snapshot).try_acquire_owned().map_err(|_| Refusal::Busy)?;
    let (pieces, arriving) = mpsc::channel(PIECES_MAX);
    let unpacked = Arc::new(AtomicUsize::new(0));
    let (shared, raft, from, count) =
        (server.shared.clone(), server.raft.clone(), peer.clone(), unpacked.clone());
    let storing = tokio::task::spawn_blocking(move || {
        let _room = room;
        shared.meters.snapshots_received.count(&from.label, || {
            let body = unpack(Arriving { pieces: arriving, current: Some(Bytes::new()) }, compression)?;
            store(&*raft, (from.id, shared.options.member_id), history, &mut Counted { body, count })
        })
    });
    let mut patience = Patience::new(server.shared.options.read_timeout);
    let passing = async move {
        while let Some(data) = patience.wait(body::next(&mut body, patience.most)).await?? {
            peer.received_bytes.inc_by(data.len() as u64);
            patience.earn(data.len().max(unpacked.swap(0, Ordering::Relaxed)));
            if pieces.send(Piece::Data(data)).await.is_err() {
                break;
            }
        }
        let _ = pieces.send(Piece::End).await;
        Ok::<(), Error>(())
    };
    let passed = passing.await;
    let stored = storing.await.map_err(|_| Error::Stopped)?;
    passed?;
    stored
}

fn unpack(body: Arriving, compression: Compression) -> io::Result<Box<dyn Read>> {
    if compression == Compression::None {
        return Ok(Box::new(body));
    }
    let mut decoder = zstd::Decoder::with_buffer(body)?;
    decoder.window_log_max(WINDOW_LOG_MAX)?;
    Ok(Box::new(decoder))
}

fn store(
    raft: &dyn Raft,
    (from, to): (u64, u64),
    history: Range<u64>,
    body: &mut dyn Read,
) -> Result<(), Refusal> {
    let (mut length, mut head) = ([0; 8], Vec::new());
    body.read_exact(&mut length).map_err(|_| Malformed::Garbled)?;
    let length = within(u64::from_be_bytes(length), HEAD_BYTES_MAX)?;
    if body.take(length as u64).read_to_end(&mut head).ok() != Some(length) {
        return Err(Malformed::Garbled.into());
    }
    match SnapshotHead::decode(head.into())? {
        head if head.from != from => Err(Refusal::Sender),
        head if head.to != to => Err(Refusal::Receiver),
        head => Ok(raft.receive(SnapshotHead { history, ..head }, body)?),
    }
}

/// The body, for a thread that may wait.
struct Arriving {
    pieces: mpsc::Receiver<Piece>,
    /// `None` after the end.
    current: Option<Bytes>,
}

impl BufRead for Arriving {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.current.as_ref().is_some_and(Bytes::is_empty) {
            self.current = match self.pieces.blocking_recv().ok_or(io::ErrorKind::ConnectionAborted)? {
                Piece::Data(data) => Some(data),
                Piece::End => None,
            };
        }
        Ok(self.current.as_deref().unwrap_or_default())
    }

    fn consume(&mut self, bytes: usize) {
        if let Some(current) = &mut self.current {
            current.advance(bytes);
        }
    }
}

impl Read for Arriving {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(into)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

/// A sender's pace is that of its database, however few bytes that is compressed to.
struct Counted {
    body: Box<dyn Read>,
    count: Arc<AtomicUsize>,
}

impl Read for Counted {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.body.read(into)?;
        self.count.fetch_add(bytes, Ordering::Relaxed);
        Ok(bytes)
    }
}
