//! The parsers of responses and recordings, exposed for fuzzing.

/// Reads a recording of at most 1 MiB. Returns whether it is valid.
pub fn recording(bytes: &[u8]) -> bool {
    crate::recording::Recording::read(bytes, 1 << 20).is_ok()
}

/// Feeds `chunks` to a connection with two calls and one stream in flight, until the first connection error.
pub fn responses<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) {
    crate::client::feed(chunks);
}
