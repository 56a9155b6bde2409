//! Request and response bodies.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body, Frame, Incoming};
use tokio::sync::mpsc;
use tokio::time;

use crate::codec::check_size;
use crate::error::Error;

pub(crate) type Outgoing = Either<Full<Bytes>, ChunkStream>;

/// An item of a streamed body. The end is explicit, so a body that just stops is an error and not a shorter body.
pub(crate) enum Chunk {
    Data(Bytes),
    End,
}

pub(crate) struct ChunkStream(pub(crate) mpsc::Receiver<Chunk>);

impl Body for ChunkStream {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_recv(cx).map(|chunk| match chunk {
            Some(Chunk::Data(data)) => Some(Ok(Frame::data(data))),
            Some(Chunk::End) => None,
            None => Some(Err(io::ErrorKind::UnexpectedEof.into())),
        })
    }
}

pub(crate) async fn next(body: &mut Incoming, timeout: Duration) -> Result<Option<Bytes>, Error> {
    let frame = time::timeout(timeout, body.frame()).await?.transpose()?;
    Ok(frame.and_then(|frame| frame.into_data().ok()))
}

/// Reads a whole body of at most `max_bytes` within `timeout`.
pub(crate) async fn read_all(body: Incoming, max_bytes: usize, timeout: Duration) -> Result<Bytes, Error> {
    time::timeout(timeout, read_to_end(body, max_bytes, timeout)).await?
}

/// Reads a whole body of at most `max_bytes`, however long it takes.
pub(crate) async fn read_to_end(
    mut body: Incoming,
    max_bytes: usize,
    max_silence: Duration,
) -> Result<Bytes, Error> {
    check_size(body.size_hint().lower(), max_bytes)?;
    let mut all = BytesMut::new();
    while let Some(data) = next(&mut body, max_silence).await? {
        check_size((all.len() + data.len()) as u64, max_bytes)?;
        all.extend_from_slice(&data);
    }
    Ok(all.freeze())
}
