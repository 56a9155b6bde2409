//! Sends a unary response whose message comes in pieces.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, ready};

use h2::{Reason, SendStream};

use super::payload::{Payload, SendAccount};
use super::response::ResponseHeaders;
use crate::call::{Pieces, Status};

pub(super) async fn send(
    mut stream: SendStream<Payload>,
    mut pieces: Box<Pieces>,
    account: Rc<SendAccount>,
) -> Result<(), h2::Error> {
    loop {
        stream.reserve_capacity(1);
        let next = poll_fn(|cx| {
            if stream.poll_reset(cx).is_ready() {
                return Poll::Ready(Err(h2::Error::from(Reason::CANCEL)));
            }
            while pieces.remaining() > 0 && stream.capacity() == 0 {
                ready!(stream.poll_capacity(cx)).ok_or(Reason::CANCEL)??;
            }
            pieces.poll_next(cx).map(Ok)
        });
        match next.await? {
            Ok(Some(piece)) => stream.send_data(Payload::plain(piece, &account), false)?,
            end => return ResponseHeaders::default().end(&mut stream, &end.err().unwrap_or(Status::OK)),
        }
    }
}
