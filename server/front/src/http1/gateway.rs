//! An RPC over HTTP/1.1: the request is read while the response is written, and a client that leaves ends both.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite};

use super::body::Body;
use super::connection::{Ending, Refusal, append_head};
use crate::call::{Exchange, Piece};
use crate::net::NetStream;

/// What a client may send ahead of its answers. Beyond that nobody sees it leave.
const AHEAD: usize = 64 << 10;

pub(super) struct Duplex<'c> {
    pub(super) exchange: Exchange<'c>,
    pub(super) stream: &'c mut NetStream,
    /// Read and not looked at.
    pub(super) buffer: &'c mut BytesMut,
    pub(super) body: Body,
    /// To be written; may begin with a `100 Continue`.
    pub(super) out: BytesMut,
    /// The client knows chunks.
    pub(super) chunks: bool,
    pub(super) keep_alive: bool,
}

impl Duplex<'_> {
    /// Runs to the end. Returns what is still to be written, and whether the connection can go on with another request.
    pub(super) async fn run(mut self) -> io::Result<(BytesMut, bool)> {
        let mut is_over = false;
        let step = |cx: &mut Context<'_>| match self.poll(&mut is_over, cx) {
            Poll::Pending if self.exchange.is_stuck(cx) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            polled => polled,
        };
        poll_fn(step).await?;
        Ok((self.out, self.keep_alive))
    }

    fn poll(&mut self, is_over: &mut bool, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !*is_over {
                match self.exchange.poll_next(self.out.len(), cx) {
                    Poll::Ready(piece) => *is_over = self.put(piece),
                    Poll::Pending => break,
                }
            }
            if *is_over {
                return Poll::Ready(Ok(()));
            }
            let mut moves = false;
            if !self.out.is_empty()
                && let Poll::Ready(written) = Pin::new(&mut *self.stream).poll_write(cx, &self.out)
            {
                match written? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.out.advance(count),
                }
                moves = true;
            }
            if self.out.is_empty() {
                let _ = Pin::new(&mut *self.stream).poll_flush(cx)?;
            }
            moves |= self.hear()?;
            moves |= self.read(cx)?;
            if !moves {
                return Poll::Pending;
            }
        }
    }

    /// Gives the exchange what was read.
    fn hear(&mut self) -> io::Result<bool> {
        let mut heard = false;
        while self.exchange.wants_input() {
            let taken = self.body.take(self.buffer);
            match taken {
                Ok(Some(piece)) => self.exchange.give(&piece),
                Ok(None) if self.body == Body::Over => self.exchange.give_end(),
                Ok(None) => break,
                Err(Refusal(_, why)) => return Err(io::Error::new(io::ErrorKind::InvalidData, why)),
            }
            heard = true;
        }
        Ok(heard)
    }

    fn read(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        if self.buffer.len() >= AHEAD {
            return Ok(false);
        }
        match pin!(self.stream.read_buf(self.buffer)).poll(cx)? {
            Poll::Pending => Ok(false),
            Poll::Ready(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Poll::Ready(_) => Ok(true),
        }
    }

    /// Whether this was the end.
    fn put(&mut self, piece: Piece) -> bool {
        // What is left of the request would be taken for the next one.
        let keeps = self.keep_alive && self.body == Body::Over;
        match piece {
            Piece::Whole(answer) => {
                self.keep_alive = keeps;
                append_head(&mut self.out, &answer, Ending::Length(answer.body.len()), keeps);
                self.out.extend_from_slice(&answer.body);
                true
            }
            Piece::First(answer) => {
                self.keep_alive &= self.chunks;
                let ending = if self.chunks { Ending::Chunks } else { Ending::Close };
                append_head(&mut self.out, &answer, ending, self.keep_alive);
                self.put_chunk(&answer.body);
                false
            }
            Piece::More(body) => {
                self.put_chunk(&body);
                false
            }
            Piece::End => {
                if self.chunks {
                    self.out.extend_from_slice(b"0\r\n\r\n");
                }
                self.keep_alive = keeps;
                true
            }
        }
    }

    fn put_chunk(&mut self, body: &[u8]) {
        if !self.chunks {
            return self.out.extend_from_slice(body);
        }
        if body.is_empty() {
            // It would be the end.
            return;
        }
        self.out.extend_from_slice(format!("{:x}\r\n", body.len()).as_bytes());
        self.out.extend_from_slice(body);
        self.out.extend_from_slice(b"\r\n");
    }
}
