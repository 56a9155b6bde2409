//! Entry points to the input parsers, for fuzzing.

/// Parses a text as `txn` does, and each of its lines as `watch -i` does. Nothing is sent or executed.
pub fn script(text: &[u8]) {
    crate::ctl::read_script(text);
}
