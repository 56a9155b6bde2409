//! Bodies of requests and answers.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body, Frame, Incoming};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::Error;
use crate::codec::within;

pub(crate) type Outgoing = Either<Full<Bytes>, Pieces>;

/// Of a body that is passed on while it is made. The end is said: what just stops is broken, not shorter.
pub(crate) enum Piece {
    Data(Bytes),
    End,
}

pub(crate) struct Pieces(pub(crate) mpsc::Receiver<Piece>);

impl Body for Pieces {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_recv(cx).map(|piece| match piece {
            Some(Piece::Data(data)) => Some(Ok(Frame::data(data))),
            Some(Piece::End) => None,
            None => Some(Err(io::ErrorKind::UnexpectedEof.into())),
        })
    }
}

/// The next bytes; `None` at the end.
pub(crate) async fn next(body: &mut Incoming, patience: Duration) -> Result<Option<Bytes>, Error> {
    let frame = timeout(patience, body.frame()).await?.transpose()?;
    Ok(frame.and_then(|frame| frame.into_data().ok()))
}

/// All of it, if that is at most `bytes_max` and there within `patience`.
pub(crate) async fn whole(mut body: Incoming, bytes_max: usize, patience: Duration) -> Result<Bytes, Error> {
    within(body.size_hint().lower(), bytes_max)?;
    let read = async {
        let mut all = BytesMut::new();
        while let Some(data) = next(&mut body, patience).await? {
            within((all.len() + data.len()) as u64, bytes_max)?;
            all.extend_from_slice(&data);
        }
        Ok(all.freeze())
    };
    timeout(patience, read).await?
}
