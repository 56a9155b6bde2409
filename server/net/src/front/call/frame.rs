//! The wire format of a gRPC message: a flag byte, a four-byte length, and the message.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use server_base::grpc::framing::{self, PREFIX_BYTES};
use server_base::grpc::header::Header;
use server_base::grpc::{Code, Status};

use super::budget::Reservation;

/// A framed message, ready to be sent. Cloning shares the bytes.
#[derive(Clone, Debug, Default)]
pub struct Frame {
    body: Body,
    /// The message, if it follows in pieces. Boxed to keep the usual frame small.
    pieces: Option<Box<Pieces>>,
    /// Counts the frame until a connection takes it and counts it as unsent.
    reservation: Option<Arc<Reservation>>,
}

#[derive(Clone, Debug)]
enum Body {
    /// `head` holds the prefix and the receiver's own bytes. `tail` can be shared among many receivers without a copy,
    /// as the events of a watch response are.
    Encoded { head: Bytes, tail: Bytes },
    /// The only field of the message, and the size on the wire.
    Header(Header, usize),
}

impl Default for Body {
    #[inline]
    fn default() -> Body {
        Body::Encoded { head: Bytes::new(), tail: Bytes::new() }
    }
}

impl Body {
    #[inline]
    fn into_parts(self) -> (Bytes, Bytes) {
        match self {
            Body::Encoded { head, tail } => (head, tail),
            Body::Header(header, _) => (Bytes::copy_from_slice(header.encode().with_prefix()), Bytes::new()),
        }
    }
}

impl Frame {
    /// Clears `buffer`, encodes `message` in it and splits the frame off. Allocates only if `buffer` lacks capacity.
    pub fn encode(message: &impl Message, buffer: &mut BytesMut) -> Frame {
        Frame::with_prefix(framing::encode(message, buffer))
    }

    /// A message that already begins with its prefix.
    #[inline]
    pub fn with_prefix(head: Bytes) -> Frame {
        Frame::of(Body::Encoded { head, tail: Bytes::new() })
    }

    /// A response that has only a header, as that of a put. It allocates nothing, and its loop encodes it.
    #[inline]
    pub fn header_only(header: Header) -> Frame {
        Frame::of(Body::Header(header, PREFIX_BYTES + header.encoded_len()))
    }

    #[inline]
    fn of(body: Body) -> Frame {
        Frame { body, pieces: None, reservation: None }
    }

    /// A response to a unary call whose message of `length` bytes comes from `source` while it is sent. Clones share
    /// the source, so only one of them can be sent.
    pub fn in_pieces(length: usize, source: Arc<dyn PieceSource>) -> Frame {
        let mut head = BytesMut::with_capacity(PREFIX_BYTES);
        put_prefix(&mut head, length);
        Frame { pieces: Some(Box::new(Pieces::new(length, source))), ..Frame::with_prefix(head.freeze()) }
    }

    /// The next bytes of a stream's message that [`FrameBuilder::finish_before_pieces`] has begun.
    pub fn piece(bytes: Bytes) -> Frame {
        Frame::of(Body::Encoded { head: Bytes::new(), tail: bytes })
    }

    /// The size of the message that the frame begins, without its prefix. `None` for a [`Frame::piece`].
    #[inline]
    pub(crate) fn message_len(&self) -> Option<usize> {
        match &self.body {
            Body::Encoded { head, .. } => head
                .first_chunk::<PREFIX_BYTES>()
                .map(|[_, length @ ..]| u32::from_be_bytes(*length) as usize),
            Body::Header(_, bytes) => Some(bytes - PREFIX_BYTES),
        }
    }

    /// Gives a frame in pieces the fields of its message other than keys and nested responses.
    pub fn with_outline(mut self, outline: Bytes) -> Frame {
        self.pieces.as_mut().expect("the frame is in pieces").outline = outline;
        self
    }

    /// Passes the message without its tail or pieces to `read`.
    pub fn read_outline<R>(&self, read: impl FnOnce(&[u8]) -> R) -> R {
        match (&self.pieces, &self.body) {
            (Some(pieces), _) => read(&pieces.outline[..]),
            (None, Body::Encoded { head, .. }) => read(head.get(PREFIX_BYTES..).unwrap_or_default()),
            (None, Body::Header(header, _)) => read(&header.encode()[..]),
        }
    }

    /// Whether the frame was made by `in_pieces`. Then `message` is empty.
    #[inline]
    pub fn is_in_pieces(&self) -> bool {
        self.pieces.is_some()
    }

    /// Resizes `reservation` to the frame, which keeps it until it reaches its connection.
    pub fn with_reservation(self, mut reservation: Reservation) -> Frame {
        reservation.resize(self.len());
        Frame { reservation: Some(Arc::new(reservation)), ..self }
    }

    /// Whether the memory budget already covers the frame.
    #[inline]
    pub(crate) fn is_budgeted(&self) -> bool {
        self.pieces.is_some() || self.reservation.is_some()
    }

    /// The whole message, also of a frame in pieces. For callers inside the server that expect only a few values.
    pub async fn collect(mut self) -> Result<Bytes, Status> {
        let Some(mut pieces) = self.take_pieces() else { return Ok(self.message()) };
        let mut message = BytesMut::new();
        while let Some(piece) = poll_fn(|cx| pieces.poll_next(cx)).await? {
            message.extend_from_slice(&piece);
        }
        Ok(message.freeze())
    }

    /// Takes the message of a frame made by `in_pieces`, which leaves the prefix.
    #[inline]
    pub(crate) fn take_pieces(&mut self) -> Option<Box<Pieces>> {
        self.pieces.take()
    }

    /// Starts a frame whose message is appended in parts.
    #[inline]
    pub fn build(buffer: &mut BytesMut) -> FrameBuilder<'_> {
        framing::begin(buffer);
        FrameBuilder { buffer }
    }

    /// Continues a frame whose builder was dropped. Nothing else may have used `buffer` since.
    #[inline]
    pub fn resume(buffer: &mut BytesMut) -> FrameBuilder<'_> {
        debug_assert!(buffer.starts_with(&[0; PREFIX_BYTES]), "the frame was begun and not finished");
        FrameBuilder { buffer }
    }

    /// The size on the wire, including the prefix.
    #[inline]
    pub fn len(&self) -> usize {
        let body = match &self.body {
            Body::Encoded { head, tail } => head.len() + tail.len(),
            Body::Header(_, bytes) => *bytes,
        };
        body + self.pieces.as_ref().map_or(0, |pieces| pieces.remaining())
    }

    /// Always false, because a frame has a prefix.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The message without its prefix. Copies if the frame has a tail, so avoid it on hot paths.
    pub fn message(&self) -> Bytes {
        let (head, tail) = self.body.clone().into_parts();
        if tail.is_empty() {
            return head.slice(PREFIX_BYTES..);
        }
        [&head[PREFIX_BYTES..], &tail[..]].concat().into()
    }

    /// Passes the bytes with their prefix to `send`, and returns its result. False if they are in several parts.
    #[inline]
    pub(crate) fn send_contiguous(&self, send: impl FnOnce(&[u8]) -> bool) -> bool {
        let encoded;
        send(match &self.body {
            Body::Encoded { head, tail } if tail.is_empty() && self.pieces.is_none() => &head[..],
            Body::Encoded { .. } => return false,
            Body::Header(header, _) => {
                encoded = header.encode();
                encoded.with_prefix()
            }
        })
    }

    pub(crate) fn into_parts(self) -> (Bytes, Bytes) {
        self.body.into_parts()
    }

    /// Like `into_parts`, but the reservation lasts until the frame is dropped.
    #[inline]
    pub(crate) fn take_parts(&mut self) -> (Bytes, Bytes) {
        std::mem::take(&mut self.body).into_parts()
    }
}

/// Builds one message from parts. Protobuf allows fields in any order, so the parts can be encoded in advance.
pub struct FrameBuilder<'a> {
    buffer: &'a mut BytesMut,
}

impl FrameBuilder<'_> {
    /// The output buffer. The caller must only append.
    #[inline]
    pub fn buffer(&mut self) -> &mut BytesMut {
        self.buffer
    }

    /// The size of the message so far.
    #[inline]
    pub fn len(&self) -> usize {
        self.buffer.len() - PREFIX_BYTES
    }

    /// Whether nothing was appended yet.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Completes the frame.
    #[inline]
    pub fn finish(self) -> Frame {
        self.finish_with(Bytes::new())
    }

    /// Completes a frame whose message has `bytes` more. The stream must send those next, with [`Frame::piece`], or end.
    /// Only for a stream that [accepts pieces](super::service::StreamOut::accepts_pieces).
    pub fn finish_before_pieces(self, bytes: usize) -> Frame {
        Frame::with_prefix(framing::finish(self.buffer, bytes))
    }

    /// Completes the frame with `tail`, which is shared and not copied.
    #[inline]
    pub fn finish_with(self, tail: Bytes) -> Frame {
        Frame::of(Body::Encoded { head: framing::finish(self.buffer, tail.len()), tail })
    }
}

#[inline]
fn put_prefix(buffer: &mut BytesMut, length: usize) {
    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(length).expect("a message is shorter than 4 GiB"));
}

const WRONG_LENGTH: Status = Status::fixed(Code::Internal, "etcdserver: response has the wrong length");

/// Supplies the message of [`Frame::in_pieces`], whose length is known before its bytes are. The transport asks for the
/// bytes when it can send them. It is dropped when the call ends.
pub trait PieceSource: Send + Sync {
    /// The next bytes of the message, never empty. Runs on an event loop and must not block. It is not called after the
    /// last byte or an error. An error ends the call.
    fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>>;
}

/// The part of a message that its source has not supplied yet.
#[derive(Clone)]
pub(crate) struct Pieces {
    source: Arc<dyn PieceSource>,
    remaining: usize,
    outline: Bytes,
}

impl Pieces {
    fn new(length: usize, source: Arc<dyn PieceSource>) -> Pieces {
        Pieces { source, remaining: length, outline: Bytes::new() }
    }

    pub(crate) fn remaining(&self) -> usize {
        self.remaining
    }

    /// The next piece, or `None` once the message is complete.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if self.remaining == 0 {
            return Poll::Ready(Ok(None));
        }
        let piece = ready!(self.source.poll_next(cx))?;
        if piece.is_empty() || piece.len() > self.remaining {
            return Poll::Ready(Err(WRONG_LENGTH));
        }
        self.remaining -= piece.len();
        Poll::Ready(Ok(Some(piece)))
    }
}

impl fmt::Debug for Pieces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pieces").field("remaining", &self.remaining).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_message_leaves_a_new_small_arena() {
        let mut arena = BytesMut::with_capacity(16 << 10);
        for size in [10, 5 << 20, 10] {
            let mut builder = Frame::build(&mut arena);
            builder.buffer().put_bytes(7, size);
            assert_eq!(builder.finish().len(), PREFIX_BYTES + size);
            assert!(arena.capacity() <= 64 << 10, "{} bytes after a message of {size}", arena.capacity());
            assert!(arena.capacity() >= 15 << 10, "the next messages need no allocation");
        }
    }

    #[test]
    fn a_header_is_encoded_as_prost_does() {
        use api::etcdserverpb::{PutResponse, ResponseHeader};

        let values = [0, 1, 127, 128, 0x1234_5678_9abc_def0, 1 << 56, 1 << 63, u64::MAX];
        for number in 0..values.len().pow(4) {
            let [cluster_id, member_id, revision, raft_term] =
                [0, 1, 2, 3].map(|digit| values[number / values.len().pow(digit) % values.len()]);
            let revision = revision.cast_signed();
            let header = Some(ResponseHeader { cluster_id, member_id, revision, raft_term });
            let expected = framing::encode(&PutResponse { header, prev_kv: None }, &mut BytesMut::new());
            let header = Header { cluster_id, member_id, revision, raft_term };
            let frame = Frame::header_only(header);
            assert_eq!((frame.len(), frame.message()), (expected.len(), expected.slice(PREFIX_BYTES..)));
            assert_eq!(header.encode()[..], expected[PREFIX_BYTES..]);
            assert!(frame.send_contiguous(|bytes| bytes == &expected[..]), "{header:?}");
        }
    }

    #[test]
    fn head_and_tail_form_one_message() {
        let mut arena = BytesMut::new();
        let mut builder = Frame::build(&mut arena);
        builder.buffer().put_slice(b"ab");
        let frame = builder.finish_with(Bytes::from_static(b"cde"));
        assert_eq!(frame.len(), PREFIX_BYTES + 5);
        assert_eq!(&frame.message()[..], b"abcde");
        let (head, tail) = frame.into_parts();
        assert_eq!(&head[..], b"\0\0\0\0\x05ab");
        assert_eq!(&tail[..], b"cde");
        assert!(arena.is_empty());
    }
}
