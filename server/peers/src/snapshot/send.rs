//! Sends a snapshot.

use std::io::{self, Write};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use base::threads;
use http_body_util::Either;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use zstd::bulk::Compressor;

use super::{MAX_BUFFERED_CHUNKS, PATH, PROGRESS_PATH, SnapshotForm};
use crate::body::{Chunk, ChunkStream};
use crate::client::{Request, Response};
use crate::codec::SnapshotHeader;
use crate::dial::Url;
use crate::error::Error;
use crate::options::MAX_SILENT_TIMEOUTS;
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

// Compresses a snapshot chunk by chunk, spending little time on incompressible data such as encrypted values.

const CHUNK_BYTES: usize = 128 << 10;

/// No entropy coding or thorough match search, which would make one core slower than the network.
const LEVEL: i32 = -7;

/// Chunks left uncompressed after one that kept more than two thirds of its size.
const SKIPPED_CHUNKS: u32 = 15;

struct ChunkCompressor {
    compressor: Compressor<'static>,
    chunks_to_skip: u32,
}

impl ChunkCompressor {
    fn new() -> io::Result<ChunkCompressor> {
        let mut compressor = Compressor::new(LEVEL)?;
        compressor.include_checksum(true)?;
        Ok(ChunkCompressor { compressor, chunks_to_skip: 0 })
    }

    /// Compresses the next chunk. Each of the `secrets`, which ascend, is a frame of its own and stays as it is. So is
    /// each part between them, which is compressed. A chunk without secrets is one frame.
    fn compress(&mut self, chunk: &[u8], secrets: &[Range<usize>]) -> io::Result<Vec<u8>> {
        assert!(chunk.len() <= CHUNK_BYTES, "the lowest level would compress a longer chunk");
        if self.chunks_to_skip > 0 {
            self.chunks_to_skip -= 1;
            return self.frame(chunk, zstd::zstd_safe::min_c_level());
        }
        let (mut frames, mut at, mut secret_bytes) = (Vec::new(), 0, 0);
        for secret in secrets {
            frames.extend(self.frame(&chunk[at..secret.start], LEVEL)?);
            frames.extend(self.frame(&chunk[secret.clone()], zstd::zstd_safe::min_c_level())?);
            (at, secret_bytes) = (secret.end, secret_bytes + secret.len());
        }
        frames.extend(self.frame(&chunk[at..], LEVEL)?);
        let (before, after) = (chunk.len() - secret_bytes, frames.len().saturating_sub(secret_bytes));
        // The few bytes beside many secrets say nothing about the next chunks.
        if before > secret_bytes && after * 3 > before * 2 {
            self.chunks_to_skip = SKIPPED_CHUNKS;
        }
        Ok(frames)
    }

    /// At the lowest level, zstd's first step is as long as a chunk. It finds no match, and writes a raw block.
    fn frame(&mut self, bytes: &[u8], level: i32) -> io::Result<Vec<u8>> {
        if bytes.is_empty() {
            return Ok(Vec::new());
        }
        self.compressor.set_compression_level(level)?;
        self.compressor.compress(bytes)
    }
}

// Writes a snapshot on the shared threads for long jobs, and holds none of them while the connection is full.

/// The capacity of the channel to the connection. A step cannot pause, so it must find room for the largest value. No
/// step starts while [`MAX_BUFFERED_CHUNKS`] wait.
const CHANNEL_CHUNKS: usize = 1 << 16;

/// Steps start again when only this many chunks wait, so that each job runs several of them.
const RESUME_CHUNKS: usize = MAX_BUFFERED_CHUNKS * 3 / 4;

/// Runs `steps` to its end. Each poll of it must run one step, which writes to `chunks` and waits for nothing.
async fn produce<T: Send + 'static>(
    steps: impl Future<Output = T> + Send + 'static,
    chunks: &mpsc::Sender<Chunk>,
) -> Result<T, Error> {
    let mut steps = Box::pin(steps);
    loop {
        let output = chunks.clone();
        let job = move || (run_steps(steps.as_mut(), &output), steps);
        match threads::jobs().call(job).await.ok_or(Error::Stopped)? {
            (Poll::Ready(result), _) => return Ok(result),
            (Poll::Pending, rest) => steps = rest,
        }
        // This only waits for room. It fails when the transfer has ended.
        if chunks.reserve_many(CHANNEL_CHUNKS - RESUME_CHUNKS).await.is_err() {
            // The steps may have the last view of a replaced database, and freeing that takes long.
            threads::jobs().call(move || drop(steps)).await;
            return Err(Error::Stopped);
        }
    }
}

/// Returns when enough chunks wait, or another job needs the thread.
fn run_steps<F: Future>(mut steps: Pin<&mut F>, chunks: &mpsc::Sender<Chunk>) -> Poll<F::Output> {
    loop {
        let result = steps.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let is_full = CHANNEL_CHUNKS - chunks.capacity() >= MAX_BUFFERED_CHUNKS;
        if result.is_ready() || is_full || threads::jobs().has_waiting_jobs() {
            return result;
        }
    }
}

/// How long a living receiver may make no progress, in timeouts, while the sender holds a view.
const MAX_STALLED_TIMEOUTS: u32 = 60;
/// The same after the last byte. The receiver may need long to store the snapshot, and no view is held by then.
const MAX_STORING_TIMEOUTS: u32 = 360;

/// What the connection has accepted.
#[derive(Default)]
struct Sent {
    bytes: AtomicU64,
    is_complete: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Observation {
    Progress,
    Alive,
    Nothing,
}

/// Counts observations, one for each timeout.
#[derive(Default)]
struct Stall {
    without_progress: u32,
    without_life: u32,
}

impl Stall {
    fn is_too_long(&mut self, observed: Observation, max_without_progress: u32) -> bool {
        self.without_progress = if observed == Observation::Progress { 0 } else { self.without_progress + 1 };
        self.without_life = if observed == Observation::Nothing { self.without_life + 1 } else { 0 };
        self.without_life >= MAX_SILENT_TIMEOUTS || self.without_progress >= max_without_progress
    }
}

/// Decides when the sender of a snapshot gives up.
///
/// A socket that accepts nothing does not prove a stall: the kernel and proxies buffer megabytes, and take more only in
/// large steps. So the sender then asks the receiver. A receiver that does not know that request closes the connection
/// when it gives up, so it is trusted while anything arrives from it.
///
/// Returns only to abort the transfer.
async fn watch(shared: &TransportState, peer: &Peer, url: &Url, sent: &Sent) -> Error {
    let (mut stall, mut sent_bytes, mut received_bytes) = (Stall::default(), 0, 0);
    let timeout = shared.options.write_timeout;
    while !peer.is_stopped() {
        let (period, heard_bytes) = (sleep(timeout), peer.received_bytes.get());
        let is_blocked = !has_changed(&mut sent_bytes, sent.bytes.load(Ordering::Relaxed));
        let report = if is_blocked && sent_bytes > 0 { Some(query(shared, url).await) } else { None };
        period.await;
        let observed = match report {
            None if !is_blocked => Observation::Progress,
            Some(Report::Receiving(bytes)) if has_changed(&mut received_bytes, bytes) => {
                Observation::Progress
            }
            Some(Report::Receiving(_)) => Observation::Alive,
            Some(Report::Unknown) if peer.received_bytes.get() != heard_bytes => Observation::Alive,
            _ => Observation::Nothing,
        };
        let is_complete = sent.is_complete.load(Ordering::Relaxed);
        if stall.is_too_long(observed, if is_complete { MAX_STORING_TIMEOUTS } else { MAX_STALLED_TIMEOUTS })
        {
            return Error::Timeout;
        }
    }
    Error::Stopped
}

fn has_changed(last: &mut u64, now: u64) -> bool {
    std::mem::replace(last, now) != now
}

enum Report {
    /// With the bytes that have arrived.
    Receiving(u64),
    NotReceiving,
    /// The peer is etcd, or has not responded.
    Unknown,
}

async fn query(shared: &TransportState, url: &Url) -> Report {
    let request = shared.with_identity(Request::get(PROGRESS_PATH));
    match shared.client.send_unlimited(url, request, shared.options.write_timeout).await {
        Ok(response) if response.status == 200 => {
            response.text().parse().map_or(Report::Unknown, Report::Receiving)
        }
        Ok(response) if response.status == 204 => Report::NotReceiving,
        _ => Report::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::Observation::{Alive, Nothing, Progress};
    use super::*;

    #[test]
    fn skips_compression_after_an_incompressible_chunk() {
        let (noise, text): (Vec<u8>, _) = ((0..=255).collect(), b"a page ".repeat(10_000));
        let mut compressor = ChunkCompressor::new().unwrap();
        let mut body = compressor.compress(&noise, &[]).unwrap();
        let chunks = SKIPPED_CHUNKS + 3;
        for chunk in 0..chunks {
            let frame = compressor.compress(&text, &[]).unwrap();
            assert_eq!(frame.len() < text.len(), chunk >= SKIPPED_CHUNKS, "chunk {chunk}");
            body.extend(frame);
        }
        assert!(zstd::decode_all(&body[..]).unwrap() == [noise, text.repeat(chunks as usize)].concat());
    }

    #[test]
    fn a_secret_of_any_length_stays_as_it_is() {
        for length in [1, 100, 4096, CHUNK_BYTES - 1, CHUNK_BYTES] {
            let secret = vec![7; length];
            let frame =
                ChunkCompressor::new().unwrap().compress(&secret, &[0..length, length..length]).unwrap();
            assert!(frame[..frame.len() - 4].ends_with(&secret), "{length}");
        }
    }

    #[test]
    fn only_a_dead_or_hung_receiver_is_given_up() {
        let given_up_after = |pattern: &[(Observation, usize)]| {
            let (mut stall, period) =
                (Stall::default(), pattern.iter().flat_map(|(it, times)| vec![*it; *times]));
            let mut observations = period.cycle().take(10_000);
            observations.position(|it| stall.is_too_long(it, MAX_STALLED_TIMEOUTS)).map(|index| index + 1)
        };
        assert_eq!(given_up_after(&[(Progress, 1), (Nothing, 11)]), None);
        assert_eq!(given_up_after(&[(Progress, 1), (Alive, 48), (Nothing, 11)]), None);
        assert_eq!(given_up_after(&[(Nothing, 1)]), Some(12));
        assert_eq!(given_up_after(&[(Alive, 1), (Nothing, 1)]), Some(60));
    }
}
