//! The response parser, exposed for fuzzing.

#[expect(deprecated, reason = "keeps the old name working")]
pub use crate::deprecated::answers;

/// Feeds `chunks` to a connection with two calls and one stream in flight, until the first connection error.
pub fn responses<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) {
    crate::client::feed(chunks);
}
