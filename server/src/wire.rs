//! Encodes protobuf by hand, for responses that are assembled from stored bytes, and limits their size.
//!
//! A length precedes its contents, but contents are written once and in place. One byte is reserved for the length, and
//! only contents of 128 bytes or more are moved to fit a longer one.
//!
//! prost writes a varint byte by byte, and without link-time optimization each byte for a `BytesMut` costs two calls.
//! So varints and headers are encoded on the stack, and appended at once.

use api::etcdserverpb::ResponseHeader;
use bytes::{BufMut, BytesMut};
use net::front::grpc::{Code, Status};
use prost::encoding::{WireType, encode_varint, encoded_len_varint};
use server_base::grpc::header::Header;

/// Enough for a response header with its key and length.
const STACK_BYTES: usize = 64;

/// A field's key is its number, followed by this many bits for its wire type.
const WIRE_TYPE_BITS: u32 = 3;

#[cfg(test)]
thread_local! {
    /// Lowers [`max_message_bytes`] on this thread.
    pub(crate) static MESSAGE_LIMIT: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// grpc-go's maximum size of a sent message.
#[inline]
pub(crate) fn max_message_bytes() -> usize {
    #[cfg(test)]
    if let Some(bytes) = MESSAGE_LIMIT.get() {
        return bytes;
    }
    i32::MAX as usize
}

/// Rejects a message that gRPC cannot send.
#[inline]
pub(crate) fn check_message_size(bytes: usize) -> Result<(), Status> {
    if bytes > max_message_bytes() {
        let text =
            format!("grpc: trying to send message larger than max ({bytes} vs. {})", max_message_bytes());
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}

/// Appends the first field of any response.
#[inline]
pub(crate) fn append_header(header: &ResponseHeader, out: &mut BytesMut) {
    let ResponseHeader { cluster_id, member_id, revision, raft_term } = *header;
    out.extend_from_slice(&Header { cluster_id, member_id, revision, raft_term }.encode());
}

/// A varint.
#[inline]
pub(crate) fn varint(out: &mut BytesMut, value: u64) {
    let fits_in_one_byte = value < 0x80;
    if fits_in_one_byte {
        out.extend_from_slice(&[value as u8]);
    } else {
        append_from_stack(out, |stack| encode_varint(value, stack));
    }
}

#[inline]
fn key(out: &mut BytesMut, tag: u32, wire_type: WireType) {
    varint(out, u64::from(tag << WIRE_TYPE_BITS | wire_type as u32));
}

fn append_from_stack(out: &mut BytesMut, encode: impl FnOnce(&mut &mut [u8])) {
    let mut stack = [0; STACK_BYTES];
    let mut rest = &mut stack[..];
    encode(&mut rest);
    let length = STACK_BYTES - rest.len();
    out.extend_from_slice(&stack[..length]);
}

/// A length-delimited field whose contents `body` appends.
pub(crate) fn nested<E>(
    out: &mut BytesMut,
    tag: u32,
    body: impl FnOnce(&mut BytesMut) -> Result<(), E>,
) -> Result<(), E> {
    // The length 0 reserves one byte.
    begin_bytes(out, tag, 0);
    let contents_start = out.len();
    let length_start = contents_start - 1;
    body(out)?;

    let contents_end = out.len();
    let length = (contents_end - contents_start) as u64;
    let missing_bytes = encoded_len_varint(length) - 1;
    if missing_bytes > 0 {
        out.put_bytes(0, missing_bytes);
        out.copy_within(contents_start..contents_end, contents_start + missing_bytes);
    }

    let mut length_bytes = &mut out[length_start..contents_start + missing_bytes];
    encode_varint(length, &mut length_bytes);
    Ok(())
}

/// A length-delimited field with these contents.
#[inline]
pub(crate) fn bytes(out: &mut BytesMut, tag: u32, contents: &[u8]) {
    begin_bytes(out, tag, contents.len());
    out.extend_from_slice(contents);
}

/// What precedes the contents of a length-delimited field.
#[inline]
pub(crate) fn begin_bytes(out: &mut BytesMut, tag: u32, length: usize) {
    key(out, tag, WireType::LengthDelimited);
    varint(out, length as u64);
}

/// A message field. An empty message is still written, as two bytes.
pub(crate) fn message(out: &mut BytesMut, tag: u32, message: &impl prost::Message) {
    if prost::encoding::message::encoded_len(tag, message) <= STACK_BYTES {
        append_from_stack(out, |stack| prost::encoding::message::encode(tag, message, stack));
    } else {
        prost::encoding::message::encode(tag, message, out);
    }
}

/// An integer field. Zero is omitted, as in proto3.
#[inline]
pub(crate) fn int64(out: &mut BytesMut, tag: u32, value: i64) {
    if value != 0 {
        key(out, tag, WireType::Varint);
        // Negative numbers are encoded in two's complement.
        varint(out, value.cast_unsigned());
    }
}

/// A boolean field. False is omitted.
#[inline]
pub(crate) fn bool(out: &mut BytesMut, tag: u32, value: bool) {
    int64(out, tag, i64::from(value));
}

/// How many bytes [`int64`] appends.
#[inline]
pub(crate) fn int64_len(tag: u32, value: i64) -> usize {
    if value == 0 { 0 } else { prost::encoding::key_len(tag) + encoded_len_varint(value.cast_unsigned()) }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn nested_lengths_of_every_size() {
        for size in [0, 1, 127, 128, 129, 16_383, 16_384, 70_000, 2_097_152] {
            let contents = vec![7_u8; size];
            let mut out = BytesMut::from(&b"before"[..]);
            nested::<()>(&mut out, 2, |out| {
                out.put_slice(&contents);
                Ok(())
            })
            .unwrap();
            let mut expected = BytesMut::from(&b"before"[..]);
            bytes(&mut expected, 2, &contents);
            assert_eq!(out, expected, "{size}");
        }
    }

    #[test]
    fn messages_as_prost_writes_them_on_both_sides_of_the_stack_limit() {
        for (tag, size) in
            [1, 16].into_iter().flat_map(|tag| (0..2 * STACK_BYTES).map(move |size| (tag, size)))
        {
            let record = api::mvccpb::KeyValue { key: vec![7; size].into(), ..Default::default() };
            let mut out = BytesMut::new();
            let mut expected = BytesMut::new();
            message(&mut out, tag, &record);
            prost::encoding::message::encode(tag, &record, &mut expected);
            assert_eq!(out, expected, "field {tag}, {size} bytes");
        }
    }

    #[test]
    fn integers_as_prost_writes_them() {
        for value in [0, 1, -1, 127, 128, i64::MAX, i64::MIN] {
            let mut out = BytesMut::new();
            int64(&mut out, 3, value);
            assert_eq!(out.len(), int64_len(3, value));
            let header = ResponseHeader { revision: value, ..Default::default() };
            assert_eq!(out[..], header.encode_to_vec()[..]);
        }
    }
}
