//! Builds messages with gRPC's prefix, a flag byte and a four-byte length, in a reusable buffer (an arena).

use bytes::{Bytes, BytesMut};

/// The size of the compression flag and the length.
pub const PREFIX_BYTES: usize = 5;
/// The offset of the length in the prefix. It is big endian.
const LENGTH_OFFSET: usize = 1;

/// The capacity of a new arena. A full arena allocates that much again, while an empty buffer would allocate for every
/// message. It is small, because one frame that a slow client does not read keeps the whole allocation alive.
pub const ARENA_BYTES: usize = 16 << 10;
/// An arena that has grown beyond this size is replaced.
const MAX_ARENA_BYTES: usize = 64 << 10;

/// Clears the arena and reserves the prefix. The caller then appends the message.
#[inline]
pub fn begin(arena: &mut BytesMut) {
    arena.clear();
    arena.extend_from_slice(&[0; PREFIX_BYTES]);
}

/// Fills in the prefix and splits the bytes off. `tail_bytes` more bytes of the message are sent from elsewhere.
#[inline]
pub fn finish(arena: &mut BytesMut, tail_bytes: usize) -> Bytes {
    let length = arena.len() - PREFIX_BYTES + tail_bytes;
    let length = u32::try_from(length).expect("a message is shorter than 4 GiB");
    arena[LENGTH_OFFSET..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    take(arena)
}

/// Encodes a whole message with its prefix. Allocates only if the arena lacks capacity.
pub fn encode(message: &impl prost::Message, arena: &mut BytesMut) -> Bytes {
    arena.clear();
    arena.reserve(PREFIX_BYTES + message.encoded_len());
    begin(arena);
    message.encode_raw(arena);
    finish(arena, 0)
}

/// Splits the frame off. After a large message the arena is replaced, because its remainder would keep the whole
/// allocation alive.
#[inline]
fn take(arena: &mut BytesMut) -> Bytes {
    let built = arena.split().freeze();
    if built.len() + arena.capacity() > MAX_ARENA_BYTES {
        *arena = BytesMut::with_capacity(ARENA_BYTES);
    }
    built
}
