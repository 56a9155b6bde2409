//! RPCs in another form than gRPC's over HTTP/2, as browsers and `curl` ask for them through TLS.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};

use super::payload::{Account, Payload};
use super::plain_http::head;
use crate::call::{Exchange, HttpResponse, Piece};

/// One RPC and the HTTP/2 stream that it came on.
pub(super) struct Foreign<'a> {
    exchange: Exchange<'a>,
    body: RecvStream,
    answer: Answer,
    /// To be sent as the client gives room for it.
    queue: VecDeque<Bytes>,
    account: Rc<Account>,
}

enum Answer {
    Unopened(SendResponse<Payload>),
    Open(SendStream<Payload>),
}

impl<'a> Foreign<'a> {
    pub(super) fn new(
        exchange: Exchange<'a>,
        body: RecvStream,
        respond: SendResponse<Payload>,
        account: Rc<Account>,
    ) -> Foreign<'a> {
        Foreign { exchange, body, answer: Answer::Unopened(respond), queue: VecDeque::new(), account }
    }

    /// Runs to the end, which may be the client's.
    pub(super) async fn run(mut self) -> Result<(), h2::Error> {
        let mut is_over = false;
        let step = |cx: &mut Context<'_>| match self.poll(&mut is_over, cx) {
            Poll::Pending if self.exchange.is_stuck(cx) => Poll::Ready(Err(Reason::CANCEL.into())),
            polled => polled,
        };
        poll_fn(step).await
    }

    fn poll(&mut self, is_over: &mut bool, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        loop {
            while !*is_over {
                let unsent = self.queue.iter().map(Bytes::len).sum();
                match self.exchange.poll_next(unsent, cx) {
                    Poll::Ready(piece) => *is_over = self.put(piece)?,
                    Poll::Pending => break,
                }
            }
            let sends = self.send(cx)?;
            self.exchange.hold(self.queue.iter().map(Bytes::len).sum());
            if *is_over && self.queue.is_empty() {
                if let Answer::Open(stream) = &mut self.answer {
                    stream.send_data(Payload::plain(Bytes::new(), &self.account), true)?;
                }
                return Poll::Ready(Ok(()));
            }
            let has_left = match &mut self.answer {
                Answer::Unopened(respond) => respond.poll_reset(cx),
                Answer::Open(stream) => stream.poll_reset(cx),
            };
            if has_left.is_ready() {
                return Poll::Ready(Ok(()));
            }
            if !sends && !self.hear(cx)? {
                return Poll::Pending;
            }
        }
    }

    fn hear(&mut self, cx: &mut Context<'_>) -> Result<bool, h2::Error> {
        let mut heard = false;
        while self.exchange.wants_input() {
            match self.body.poll_data(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.exchange.give_end(),
                Poll::Ready(Some(piece)) => {
                    let piece = piece?;
                    self.exchange.give(&piece);
                    self.body.flow_control().release_capacity(piece.len())?;
                }
            }
            heard = true;
        }
        Ok(heard)
    }

    /// Whether this was the end.
    fn put(&mut self, piece: Piece) -> Result<bool, h2::Error> {
        let (answer, ends) = match piece {
            Piece::End => return Ok(true),
            Piece::More(body) => {
                self.queue.push_back(body);
                return Ok(false);
            }
            Piece::First(answer) => (answer, false),
            Piece::Whole(answer) => (answer, true),
        };
        self.open(answer, ends)?;
        Ok(ends)
    }

    fn open(&mut self, answer: HttpResponse, ends: bool) -> Result<(), h2::Error> {
        let Answer::Unopened(respond) = &mut self.answer else { return Ok(()) };
        let length = ends.then_some(answer.body.len());
        let stream = respond.send_response(head(&answer, length), false)?;
        self.answer = Answer::Open(stream);
        self.queue.push_back(answer.body);
        Ok(())
    }

    /// Sends what there is room for. Whether anything was sent.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<bool, h2::Error> {
        let Answer::Open(stream) = &mut self.answer else { return Ok(false) };
        let mut sent = false;
        while let Some(piece) = self.queue.front_mut() {
            if piece.is_empty() {
                self.queue.pop_front();
                continue;
            }
            stream.reserve_capacity(piece.len());
            let room = stream.capacity().min(piece.len());
            if room == 0 {
                match stream.poll_capacity(cx) {
                    Poll::Pending => break,
                    Poll::Ready(Some(room)) => drop(room?),
                    Poll::Ready(None) => return Err(Reason::CANCEL.into()),
                }
                continue;
            }
            stream.send_data(Payload::plain(piece.split_to(room), &self.account), false)?;
            sent = true;
        }
        Ok(sent)
    }
}
