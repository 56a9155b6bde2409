//! Receives a snapshot.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek as _, Write as _};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::threads::{self, Kind, Pool};
use bytes::{Buf, Bytes};
use hyper::body::Incoming;
use tokio::sync::mpsc;

use super::MAX_BUFFERED_CHUNKS;
use super::reception::Reception;
use crate::Raft;
use crate::body::{self, Chunk};
use crate::codec::{DecodeError, SnapshotHeader, check_size};
use crate::error::Error;
use crate::metrics::CountedTransfer;
use crate::peer::Peer;
use crate::rejection::Rejection;
use crate::shared::TransportState;
use crate::stream_writer::Compression;
use crate::timeouts::MAX_SILENT_TIMEOUTS;

/// As in etcd.
const MAX_HEADER_BYTES: usize = 64 << 20;

/// Limits the memory that a sender can make zstd allocate to 8 MiB.
const MAX_WINDOW_LOG: u32 = 23;

const SPOOL_READ_BYTES: usize = 128 << 10;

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
    let destination = Destination {
        raft: Arc::clone(raft),
        ids: (peer.id, shared.options.member_id),
        compression,
        history,
        counted: shared.metrics.snapshots_received.begin(&peer.label),
        _reception: Arc::clone(&reception),
    };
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
    let superseded = &reception.superseded;
    let feeding = async move {
        tokio::select! {
            fed = feeding => fed,
            () = superseded.notified() => Err(Error::Broken("a newer snapshot is waiting".to_owned())),
        }
    };
    let (stored, fed) = tokio::join!(destination.store_chunks(received), feeding);
    fed?;
    stored
}

/// What it takes to store one snapshot.
struct Destination {
    raft: Arc<dyn Raft>,
    /// Sender and receiver.
    ids: (u64, u64),
    compression: Compression,
    history: Range<u64>,
    counted: CountedTransfer,
    /// The thread may outlive the request, and the next snapshot must wait for it.
    _reception: Arc<Reception>,
}

impl Destination {
    /// The sender sets the pace of `chunks`, so no shared thread may wait for them.
    async fn store_chunks(self, chunks: mpsc::Receiver<Chunk>) -> Result<(), Rejection> {
        let own_thread = Pool::new(Kind::Job, 1);
        let storing = match own_thread.keep(1) {
            Ok(()) => own_thread.call(move || self.store(BodyReader { chunks, current: Some(Bytes::new()) })),
            Err(error) => {
                tracing::info!(
                    remote_snapshot_sender_id = %format_args!("{:x}", self.ids.0),
                    %error,
                    "cannot start a thread for a database snapshot; receiving it into a file first"
                );
                let file = spool(Arc::clone(&self.raft), chunks).await?;
                base::threads::jobs()
                    .call(move || self.store(BufReader::with_capacity(SPOOL_READ_BYTES, file)))
            }
        };
        // The thread now ends with its job.
        drop(own_thread);
        storing.await.ok_or(Error::Stopped)?
    }

    fn store(self, body: impl BufRead + 'static) -> Result<(), Rejection> {
        let mut body = decompress(body, self.compression)?;
        let head = SnapshotHeader { history: self.history, ..read_header(&mut body, self.ids)? };
        Ok(self.counted.end(self.raft.receive(head, &mut body))?)
    }
}

fn decompress(body: impl BufRead + 'static, compression: Compression) -> io::Result<Box<dyn Read>> {
    if compression == Compression::None {
        return Ok(Box::new(body));
    }
    let mut decoder = zstd::Decoder::with_buffer(body)?;
    decoder.window_log_max(MAX_WINDOW_LOG)?;
    Ok(Box::new(decoder))
}

fn read_header(body: &mut dyn Read, (from, to): (u64, u64)) -> Result<SnapshotHeader, Rejection> {
    let (mut length, mut head) = ([0; 8], Vec::new());
    body.read_exact(&mut length).map_err(|_| DecodeError::Garbled)?;
    let length = check_size(u64::from_be_bytes(length), MAX_HEADER_BYTES)?;
    if body.take(length as u64).read_to_end(&mut head).ok() != Some(length) {
        return Err(DecodeError::Garbled.into());
    }
    match SnapshotHeader::decode(head.into())? {
        head if head.from != from => Err(Rejection::Sender),
        head if head.to != to => Err(Rejection::Receiver),
        head => Ok(head),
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

/// Collects the body of a snapshot in a file, for a member that cannot start a thread to wait for the sender.
///
/// Returns the file, positioned at its start. Fails if the body is incomplete.
async fn spool(raft: Arc<dyn Raft>, mut chunks: mpsc::Receiver<Chunk>) -> io::Result<File> {
    let mut file = on_io_thread(move || raft.create_spool()).await?;
    loop {
        let mut batch = Vec::new();
        let mut idle = IdleFile(Some(file));
        if chunks.recv_many(&mut batch, MAX_BUFFERED_CHUNKS).await == 0 {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let is_last = matches!(batch.last(), Some(Chunk::End));
        file = on_io_thread(move || write(idle.0.take().expect("it is taken once"), batch)).await?;
        if is_last {
            return Ok(file);
        }
    }
}

/// Closes its file on another thread if the transfer breaks off, because freeing a large file takes long.
struct IdleFile(Option<File>);

impl Drop for IdleFile {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            threads::jobs().run(move || drop(file));
        }
    }
}

fn write(mut file: File, batch: Vec<Chunk>) -> io::Result<File> {
    for chunk in batch {
        match chunk {
            Chunk::Data(data) => file.write_all(&data)?,
            Chunk::End => file.rewind()?,
        }
    }
    Ok(file)
}

async fn on_io_thread(call: impl FnOnce() -> io::Result<File> + Send + 'static) -> io::Result<File> {
    threads::io().call(call).await.ok_or(io::ErrorKind::Interrupted)?
}
