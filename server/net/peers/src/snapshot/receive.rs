//! Receives a snapshot.

use std::io::{self, BufRead, Read};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes};
use hyper::body::Incoming;
use tokio::sync::mpsc;

use super::MAX_BUFFERED_CHUNKS;
use super::reception::Reception;
use crate::body::{self, Chunk};
use crate::codec::{DecodeError, SnapshotHeader, check_size};
use crate::error::Error;
use crate::handlers::Raft;
use crate::peer::Peer;
use crate::rejection::Rejection;
use crate::shared::TransportState;
use crate::stream_writer::Compression;
use crate::timeouts::MAX_SILENT_TIMEOUTS;

/// As in etcd.
const MAX_HEADER_BYTES: usize = 64 << 20;

/// Limits the memory that a sender can make zstd allocate to 8 MiB.
const MAX_WINDOW_LOG: u32 = 23;

pub(crate) async fn receive(
    shared: &Arc<TransportState>,
    raft: &Arc<dyn Raft>,
    reception: Arc<Reception>,
    peer: Arc<Peer>,
    compression: Compression,
    history: Range<u64>,
    mut body: Incoming,
) -> Result<(), Rejection> {
    let max_silence = shared.options.read_timeout.saturating_mul(MAX_SILENT_TIMEOUTS);
    let (chunks, received) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    let (shared, raft, from, held) = (shared.clone(), raft.clone(), peer.clone(), reception.clone());
    let storing = threads::jobs().call(move || {
        let _reception = held;
        shared.metrics.snapshots_received.count(&from.label, || {
            let mut body =
                decompress(BodyReader { chunks: received, current: Some(Bytes::new()) }, compression)?;
            store(&*raft, (from.id, shared.options.member_id), history, &mut body)
        })
    });
    let received_bytes = &reception.bytes;
    let feeding = async move {
        while let Some(data) = body::next(&mut body, max_silence).await? {
            peer.received_bytes.inc_by(data.len() as u64);
            received_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
            if chunks.send(Chunk::Data(data)).await.is_err() {
                break;
            }
        }
        let _ = chunks.send(Chunk::End).await;
        Ok::<(), Error>(())
    };
    let fed = tokio::select! {
        fed = feeding => fed,
        () = reception.superseded.notified() => Err(Error::Broken("a newer snapshot is waiting".to_owned())),
    };
    let stored = storing.await.ok_or(Error::Stopped)?;
    fed?;
    stored
}

fn decompress(body: BodyReader, compression: Compression) -> io::Result<Box<dyn Read>> {
    if compression == Compression::None {
        return Ok(Box::new(body));
    }
    let mut decoder = zstd::Decoder::with_buffer(body)?;
    decoder.window_log_max(MAX_WINDOW_LOG)?;
    Ok(Box::new(decoder))
}

fn store(
    raft: &dyn Raft,
    ids: (u64, u64),
    history: Range<u64>,
    body: &mut dyn Read,
) -> Result<(), Rejection> {
    let ((from, to), mut length, mut head) = (ids, [0; 8], Vec::new());
    body.read_exact(&mut length).map_err(|_| DecodeError::Garbled)?;
    let length = check_size(u64::from_be_bytes(length), MAX_HEADER_BYTES)?;
    if body.take(length as u64).read_to_end(&mut head).ok() != Some(length) {
        return Err(DecodeError::Garbled.into());
    }
    match SnapshotHeader::decode(head.into())? {
        head if head.from != from => Err(Rejection::Sender),
        head if head.to != to => Err(Rejection::Receiver),
        head => Ok(raft.receive(SnapshotHeader { history, ..head }, body)?),
    }
}

struct BodyReader {
    chunks: mpsc::Receiver<Chunk>,
    /// `None` after the end.
    current: Option<Bytes>,
}

impl BufRead for BodyReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.current.as_ref().is_some_and(Bytes::is_empty) {
            self.current = match self.chunks.blocking_recv().ok_or(io::ErrorKind::ConnectionAborted)? {
                Chunk::Data(data) => Some(data),
                Chunk::End => None,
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

impl Read for BodyReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(into)?;
        self.consume(bytes);
        Ok(bytes)
    }
}
