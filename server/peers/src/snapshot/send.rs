//! Sends a snapshot.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::Either;
use tokio::sync::{mpsc, oneshot};

use super::compress::ChunkCompressor;
use super::{MAX_BUFFERED_CHUNKS, PATH, TimeBudget};
use crate::body::{Chunk, ChunkStream};
use crate::client::{Request, Response};
use crate::codec::SnapshotHeader;
use crate::error::Error;
use crate::peer::Peer;
use crate::shared::Shared;
use crate::stream_writer::Compression;
use crate::url::Url;
use crate::{headers, lock};

const CHUNK_BYTES: usize = 128 << 10;

/// How long the receiver may take to store the snapshot. No view is held by then.
const STORE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// How often to check meanwhile that the receiver is still connected.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn send(
    shared: &Arc<Shared>,
    head: &SnapshotHeader,
    database: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), Error> {
    let peer = lock(&shared.membership).member(head.to).ok_or(Error::Stopped)?;
    let compression = peer.writer().map_or(Compression::None, |writer| writer.compression);
    let sent = shared.metrics.snapshots_sent.count(&peer.label, || {
        let ((chunks, produced), (sender, receiver)) =
            (mpsc::channel(MAX_BUFFERED_CHUNKS), oneshot::channel());
        let (transport, to) = (Arc::clone(shared), Arc::clone(&peer));
        let request = request_for(head, compression);
        shared.spawn(async move {
            let _ = sender.send(to.at_url(|url| post(&transport, &to, url, request, produced)).await);
        });
        match write(&chunks, compression, head, database) {
            Err(error) if !chunks.is_closed() => Err(error.into()),
            _ => receiver.blocking_recv().map_err(|_| Error::Stopped)?,
        }
    });
    sent.inspect_err(|_| peer.sent_failures.inc())
}

fn write(
    chunks: &mpsc::Sender<Chunk>,
    compression: Compression,
    head: &SnapshotHeader,
    database: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let compressor = (compression == Compression::Zstd).then(ChunkCompressor::new).transpose()?;
    let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter { chunks, compressor });
    let head = head.encode();
    out.write_all(&(head.len() as u64).to_be_bytes())?;
    out.write_all(&head)?;
    database(&mut out)?;
    out.flush()?;
    out.get_ref().send(Chunk::End)
}

/// Passes written bytes to the connection, blocking under backpressure.
struct ChunkWriter<'a> {
    chunks: &'a mpsc::Sender<Chunk>,
    compressor: Option<ChunkCompressor>,
}

impl ChunkWriter<'_> {
    fn send(&self, chunk: Chunk) -> io::Result<()> {
        self.chunks.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let data = match &mut self.compressor {
            Some(compressor) => compressor.compress(chunk)?,
            None => chunk.to_vec(),
        };
        self.send(Chunk::Data(data.into())).map(|()| chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn request_for(head: &SnapshotHeader, compression: Compression) -> Request {
    let request = Request::post(PATH)
        .header("Content-Type", "application/octet-stream")
        .header(headers::HISTORY, &format!("{}-{}", head.history.start, head.history.end));
    match compression {
        Compression::None => request,
        Compression::Zstd => request.header(headers::ENCODING, headers::ZSTD),
    }
}

async fn post(
    shared: &Shared,
    peer: &Peer,
    url: Url,
    request: Request,
    produced: mpsc::Receiver<Chunk>,
) -> Result<(), Error> {
    let (body, consumed) = mpsc::channel(1);
    let request = request
        .with_identity(&shared.options)
        .with_process(&shared.process)
        .to(&url)?
        .map(|_| Either::Right(ChunkStream(consumed)));
    let mut connection = shared.client.dial(&url).await?;
    let response = tokio::select! {
        response = connection.requests.send_request(request) => response?,
        error = feed_body(peer, produced, body, TimeBudget::new(shared.options.write_timeout)) => return Err(error),
    };
    let response = Response::read(response, shared.options.read_timeout).await?;
    if response.status == 204 { Ok(()) } else { Err(shared.error_from(&response)) }
}

/// Feeds the connection. Returns only to abort the transfer.
async fn feed_body(
    peer: &Peer,
    mut produced: mpsc::Receiver<Chunk>,
    body: mpsc::Sender<Chunk>,
    mut budget: TimeBudget,
) -> Error {
    loop {
        let Some(chunk) = produced.recv().await.filter(|_| !peer.is_stopped()) else { return Error::Stopped };
        let bytes = if let Chunk::Data(data) = &chunk { Some(data.len()) } else { None };
        match (budget.wait(body.send(chunk)).await, bytes) {
            (Err(error), _) => return error,
            (Ok(Ok(())), Some(bytes)) => {
                budget.earn(bytes);
                peer.sent_bytes.inc_by(bytes as u64);
            }
            // Everything is sent, or the connection reports the error.
            _ => break,
        }
    }
    produced.close();
    let (sent, active_since) = (Instant::now(), peer.active_since());
    // A broken stream means that the receiver is down or partitioned. Give up, so that raft can send again.
    while sent.elapsed() < STORE_TIMEOUT && (active_since.is_none() || peer.active_since() == active_since) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Error::Timeout
}
