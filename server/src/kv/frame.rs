//! Frames the responses that are encoded by hand.

use bytes::BytesMut;
use net::front::grpc::Frame;

/// Frames the message that `body` appends. If `body` fails, the arena is cleared.
pub(crate) fn build_frame<E>(
    buffer: &mut BytesMut,
    body: impl FnOnce(&mut BytesMut) -> Result<(), E>,
) -> Result<Frame, E> {
    let mut frame = Frame::build(buffer);
    match body(frame.buffer()) {
        Ok(()) => Ok(frame.finish()),
        Err(failure) => {
            buffer.clear();
            Err(failure)
        }
    }
}
