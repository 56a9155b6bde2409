//! The JSON gateway over HTTP/1.1. It reads the request while it writes the response, and a disconnect ends both.

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWrite};

use super::Body;
use super::connection::{BodyFraming, Rejection, append_head};
use crate::front::call::{GatewayCall, GatewayTransport, RequestBytes, ResponsePart};
use crate::front::net::NetStream;

/// Reading pauses at this many buffered bytes. A disconnect then goes unnoticed.
const MAX_READ_AHEAD: usize = 64 << 10;

pub(super) struct Http1Gateway<'c> {
    pub(super) call: GatewayCall<'c>,
    pub(super) held: RequestBytes,
    pub(super) stream: &'c mut NetStream,
    /// Input that is not yet decoded.
    pub(super) buffer: &'c mut BytesMut,
    pub(super) body: Body,
    /// Output that is not yet written. May start with `100 Continue`.
    pub(super) out: BytesMut,
    pub(super) supports_chunked: bool,
    pub(super) keep_alive: bool,
}

impl<'c> GatewayTransport<'c> for Http1Gateway<'c> {
    type Output = io::Result<()>;

    fn call(&mut self) -> &mut GatewayCall<'c> {
        &mut self.call
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while let Poll::Ready(part) = self.call.poll_next(self.out.len(), cx) {
                if self.put(part)? {
                    return Poll::Ready(Ok(()));
                }
            }
            let mut progressed = false;
            if !self.out.is_empty()
                && let Poll::Ready(written) = Pin::new(&mut *self.stream).poll_write(cx, &self.out)
            {
                match written? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.out.advance(count),
                }
                progressed = true;
            }
            if self.out.is_empty() {
                let _ = Pin::new(&mut *self.stream).poll_flush(cx)?;
            }
            progressed |= self.feed_input()?;
            if !self.held.set(self.call.input_bytes()) {
                self.call.reject_input();
                continue;
            }
            progressed |= self.read(cx)?;
            if !progressed {
                return Poll::Pending;
            }
        }
    }
}

impl Http1Gateway<'_> {
    /// Runs the call. Returns the unwritten output, and whether the connection can be reused.
    pub(super) async fn run(mut self) -> io::Result<(BytesMut, bool)> {
        self.run_in_turns().await.ok_or(io::ErrorKind::TimedOut)??;
        Ok((self.out, self.keep_alive))
    }

    /// Passes the buffered body to the call. Returns whether there was any progress.
    fn feed_input(&mut self) -> io::Result<bool> {
        let mut progressed = false;
        while self.call.wants_input() {
            let taken = self.body.take(self.buffer);
            match taken {
                Ok(Some(part)) => self.call.push_input(&part),
                Ok(None) if self.body == Body::Done => self.call.end_input(),
                Ok(None) => break,
                Err(Rejection(_, why)) => return Err(io::Error::new(io::ErrorKind::InvalidData, why)),
            }
            progressed = true;
        }
        Ok(progressed)
    }

    fn read(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        if self.buffer.len() >= MAX_READ_AHEAD {
            return Ok(false);
        }
        match pin!(self.stream.read_buf(self.buffer)).poll(cx)? {
            Poll::Pending => Ok(false),
            Poll::Ready(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Poll::Ready(_) => Ok(true),
        }
    }

    /// Encodes a part of the response. Returns whether it was the last.
    fn put(&mut self, part: ResponsePart) -> io::Result<bool> {
        // Unread body bytes would be parsed as the next request.
        let keeps = self.keep_alive && self.body == Body::Done;
        Ok(match part {
            ResponsePart::Whole(response) => {
                self.keep_alive = keeps;
                append_head(&mut self.out, &response, BodyFraming::Length(response.body.len()), keeps);
                self.out.extend_from_slice(&response.body);
                true
            }
            ResponsePart::First(response) => {
                self.keep_alive &= self.supports_chunked;
                let framing = if self.supports_chunked { BodyFraming::Chunks } else { BodyFraming::Close };
                append_head(&mut self.out, &response, framing, self.keep_alive);
                self.put_chunk(&response.body);
                false
            }
            ResponsePart::More(body) => {
                self.put_chunk(&body);
                false
            }
            ResponsePart::End => {
                if self.supports_chunked {
                    self.out.extend_from_slice(b"0\r\n\r\n");
                }
                self.keep_alive = keeps;
                true
            }
            // The connection closes without the last chunk.
            ResponsePart::Broken if self.supports_chunked => {
                self.keep_alive = false;
                true
            }
            // In HTTP/1.0 a close ends the body, so only a reset is an error.
            ResponsePart::Broken => {
                SockRef::from(&*self.stream).set_linger(Some(Duration::ZERO))?;
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        })
    }

    fn put_chunk(&mut self, body: &[u8]) {
        if !self.supports_chunked {
            return self.out.extend_from_slice(body);
        }
        if body.is_empty() {
            // An empty chunk would end the body.
            return;
        }
        self.out.extend_from_slice(format!("{:x}\r\n", body.len()).as_bytes());
        self.out.extend_from_slice(body);
        self.out.extend_from_slice(b"\r\n");
    }
}
