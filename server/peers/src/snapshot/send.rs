//! Sends a snapshot.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http_body_util::Either;
use tokio::sync::{mpsc, oneshot};

use super::compressor::{CHUNK_BYTES, ChunkCompressor};
use super::producer::{CHANNEL_CHUNKS, produce};
use super::stall::{Sent, watch};
use super::{PATH, SnapshotForm};
use crate::body::{Chunk, ChunkStream};
use crate::client::{Request, Response};
use crate::codec::SnapshotHeader;
use crate::dial::Url;
use crate::error::Error;
use crate::peer::Peer;
use crate::shared::TransportState;
use crate::stream_writer::Compression;
use crate::{headers, lock};

/// Holds no thread while it waits for the peer. Each poll of the future of `database` runs one step.
pub(crate) async fn send_in_steps<F, E>(
    shared: &Arc<TransportState>,
    head: &SnapshotHeader,
    form: SnapshotForm,
    database: impl FnOnce(SnapshotSink) -> F + Send + 'static,
) -> Result<(), E>
where
    F: Future<Output = Result<SnapshotSink, E>> + Send + 'static,
    E: From<Error> + Send + 'static,
{
    let peer = lock(&shared.membership).member(head.to).ok_or(Error::Stopped)?;
    let writer = peer.writer().filter(|_| form != SnapshotForm::StoredCompressed);
    let compression = writer.map_or(Compression::None, |writer| writer.compression);
    let counted = shared.metrics.snapshots_sent.begin(&peer.label);
    let request = request_for(head, compression);
    let request = if form == SnapshotForm::Etcd { request } else { shared.with_stored_form(request) };
    // `chunks` is closed once the request has ended. Dropping it before the last chunk aborts the request.
    let (chunks, produced) = mpsc::channel(CHANNEL_CHUNKS);
    let (sender, response) = oneshot::channel();
    let (transport, to) = (Arc::clone(shared), Arc::clone(&peer));
    shared.spawn(async move {
        let _ = sender.send(to.at_url(|url| post(&transport, &to, url, request, produced)).await);
    });

    let (output, head) = (chunks.clone(), head.clone());
    let steps = async move {
        let sink = SnapshotSink::begin(output, compression, &head).map_err(Error::from)?;
        let sink = database(sink).await?;
        sink.finish().map_err(|error| E::from(error.into()))
    };
    let written = produce(steps, &chunks).await.unwrap_or_else(|error| Err(error.into()));
    let sent = match written {
        Err(error) if !chunks.is_closed() => Err(error),
        _ => response.await.unwrap_or(Err(Error::Stopped)).map_err(E::from),
    };
    counted.end(sent).inspect_err(|_| peer.sent_failures.inc())
}

/// Passes the bytes of a snapshot to the connection in chunks.
pub struct SnapshotSink {
    chunks: mpsc::Sender<Chunk>,
    compressor: Option<ChunkCompressor>,
    chunk: Vec<u8>,
    /// The parts of `chunk` that must not be compressed.
    secrets: Vec<Range<usize>>,
}

impl SnapshotSink {
    fn begin(
        chunks: mpsc::Sender<Chunk>,
        compression: Compression,
        head: &SnapshotHeader,
    ) -> io::Result<SnapshotSink> {
        let compressor = (compression == Compression::Zstd).then(ChunkCompressor::new).transpose()?;
        let mut sink = SnapshotSink { chunks, compressor, chunk: Vec::new(), secrets: Vec::new() };
        let head = head.encode();
        sink.write_all(&(head.len() as u64).to_be_bytes())?;
        sink.write_all(&head)?;
        Ok(sink)
    }

    /// Writes all of `bytes`. If they may hold a secret, they are not compressed and no other bytes refer to them.
    pub fn append(&mut self, mut bytes: &[u8], is_secret: bool) -> io::Result<()> {
        while !bytes.is_empty() {
            let start = self.chunk.len();
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - start));
            self.chunk.reserve_exact(CHUNK_BYTES - start);
            self.chunk.extend_from_slice(part);
            if is_secret {
                let start = self.secrets.pop_if(|last| last.end == start).map_or(start, |last| last.start);
                self.secrets.push(start..self.chunk.len());
            }
            if self.chunk.len() == CHUNK_BYTES {
                self.flush()?;
            }
            bytes = rest;
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        self.send(Chunk::End)
    }

    fn send(&self, chunk: Chunk) -> io::Result<()> {
        self.chunks.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for SnapshotSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes, false).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let data = match &mut self.compressor {
            Some(compressor) => compressor.compress(&self.chunk, &self.secrets)?,
            None => std::mem::take(&mut self.chunk),
        };
        self.chunk.clear();
        self.secrets.clear();
        self.send(Chunk::Data(data.into()))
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
    shared: &TransportState,
    peer: &Peer,
    url: Url,
    request: Request,
    produced: mpsc::Receiver<Chunk>,
) -> Result<(), Error> {
    let (body, consumed) = mpsc::channel(1);
    let request = shared.with_identity(request).to(&url)?.map(|_| Either::Right(ChunkStream(consumed)));
    let mut connection = shared.client.dialer().dial(&url).await?;
    let sent = Sent::default();
    let response = tokio::select! {
        response = connection.requests.send_request(request) => response?,
        error = feed_body(peer, produced, body, &sent) => return Err(error),
        error = watch(shared, peer, &url, &sent) => return Err(error),
    };
    let response = Response::read(response, shared.options.read_timeout).await?;
    if response.status == 204 { Ok(()) } else { Err(shared.error_from(&response)) }
}

/// Feeds the connection. Returns only to abort the transfer.
async fn feed_body(
    peer: &Peer,
    mut produced: mpsc::Receiver<Chunk>,
    body: mpsc::Sender<Chunk>,
    sent: &Sent,
) -> Error {
    loop {
        let Some(chunk) = produced.recv().await.filter(|_| !peer.is_stopped()) else { return Error::Stopped };
        let bytes = if let Chunk::Data(data) = &chunk { Some(data.len() as u64) } else { None };
        // Otherwise everything is sent, or the connection reports the error.
        let (Ok(()), Some(bytes)) = (body.send(chunk).await, bytes) else { break };
        sent.bytes.fetch_add(bytes, Ordering::Relaxed);
        peer.sent_bytes.inc_by(bytes);
    }
    produced.close();
    sent.is_complete.store(true, Ordering::Relaxed);
    std::future::pending().await
}
