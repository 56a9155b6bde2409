//! A snapshot on its way out.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::Either;
use tokio::sync::{mpsc, oneshot};

use super::pack::Packer;
use super::{PATH, PIECES_MAX, Patience};
use crate::body::{Piece, Pieces};
use crate::outlet::Compression;
use crate::peer::Peer;
use crate::transport::Shared;
use crate::url::Url;
use crate::{Answer, Error, Request, SnapshotHead, headers, lock};

const PIECE_BYTES: usize = 128 << 10;

/// For the receiver to store what it got. No view is held by then.
const STORING: Duration = Duration::from_secs(30 * 60);

/// Between two looks at whether it is still there meanwhile.
const LOOK: Duration = Duration::from_millis(500);

pub(crate) fn send(
    shared: &Arc<Shared>,
    head: &SnapshotHead,
    database: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), Error> {
    let peer = lock(&shared.roster).member(head.to).ok_or(Error::Stopped)?;
    let compression = peer.outlet().map_or(Compression::None, |outlet| outlet.offer);
    let sent = shared.meters.snapshots_sent.count(&peer.label, || {
        let ((pieces, made), (tell, told)) = (mpsc::channel(PIECES_MAX), oneshot::channel());
        let (transport, to) = (Arc::clone(shared), Arc::clone(&peer));
        let request = request_for(head, compression);
        shared.spawn(async move {
            let _ = tell.send(to.at_url(|url| post(&transport, &to, url, request, made)).await);
        });
        match write(&pieces, compression, head, database) {
            Err(error) if !pieces.is_closed() => Err(error.into()),
            _ => told.blocking_recv().map_err(|_| Error::Stopped)?,
        }
    });
    sent.inspect_err(|_| peer.sent_failures.inc())
}

fn write(
    pieces: &mpsc::Sender<Piece>,
    compression: Compression,
    head: &SnapshotHead,
    database: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let packer = (compression == Compression::Zstd).then(Packer::new).transpose()?;
    let mut out = BufWriter::with_capacity(PIECE_BYTES, Handing { pieces, packer });
    let head = head.encode();
    out.write_all(&(head.len() as u64).to_be_bytes())?;
    out.write_all(&head)?;
    database(&mut out)?;
    out.flush()?;
    out.get_ref().hand(Piece::End)
}

/// Hands what is written to the connection, and waits while that has enough.
struct Handing<'a> {
    pieces: &'a mpsc::Sender<Piece>,
    packer: Option<Packer>,
}

impl Handing<'_> {
    fn hand(&self, piece: Piece) -> io::Result<()> {
        self.pieces.blocking_send(piece).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Handing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        let data = match &mut self.packer {
            Some(packer) => packer.pack(piece)?,
            None => piece.to_vec(),
        };
        self.hand(Piece::Data(data.into())).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn request_for(head: &SnapshotHead, compression: Compression) -> Request {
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
    made: mpsc::Receiver<Piece>,
) -> Result<(), Error> {
    let (body, taken) = mpsc::channel(1);
    let request =
        headers::introduce(request, &shared.options).to(&url)?.map(|_| Either::Right(Pieces(taken)));
    let mut connection = shared.client.dial(&url).await?;
    let response = tokio::select! {
        response = connection.requests.send_request(request) => response?,
        error = pass_on(peer, made, body, Patience::new(shared.options.write_timeout)) => return Err(error),
    };
    let answer = Answer::read(response, shared.options.read_timeout).await?;
    if answer.status == 204 { Ok(()) } else { Err(shared.refused(&answer)) }
}

/// Feeds the connection, and ends only when the receiver is given up.
async fn pass_on(
    peer: &Peer,
    mut made: mpsc::Receiver<Piece>,
    body: mpsc::Sender<Piece>,
    mut patience: Patience,
) -> Error {
    loop {
        let Some(piece) = made.recv().await.filter(|_| !peer.is_stopped()) else { return Error::Stopped };
        let bytes = if let Piece::Data(data) = &piece { Some(data.len()) } else { None };
        match (patience.wait(body.send(piece)).await, bytes) {
            (Err(error), _) => return error,
            (Ok(Ok(())), Some(bytes)) => {
                patience.earn(bytes);
                peer.sent_bytes.inc_by(bytes as u64);
            }
            // All is sent, or the connection knows why not.
            _ => break,
        }
    }
    made.close();
    let (sent, heard) = (Instant::now(), peer.active_since());
    // A receiver whose stream broke has gone, or was cut off; raft sends it nothing until this has ended.
    while sent.elapsed() < STORING && (heard.is_none() || peer.active_since() == heard) {
        tokio::time::sleep(LOOK).await;
    }
    Error::Timeout
}
