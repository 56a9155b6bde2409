//! The `traceparent` header.

pub(super) fn parents() -> Vec<Vec<u8>> {
    let ids = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";
    vec![format!("00-{ids}-01").into(), format!("cc-{ids}-09-more").into()]
}

/// An accepted header begins with all four fields.
pub(super) fn parent(bytes: &[u8]) {
    if net::front::parsers::is_trace_parent(bytes) {
        assert!(bytes[..55].iter().all(|byte| *byte == b'-' || byte.is_ascii_hexdigit()));
    }
}
