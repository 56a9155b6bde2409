//! The HTTP/2 frames that the load generator's client receives from a server.

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream][..], payload].concat()
}

pub(super) fn responses() -> Vec<Vec<u8>> {
    let settings = frame(4, 0, 0, &[0, 3, 0, 0, 0, 9, 0, 4, 0, 0, 0xff, 0xff]);
    // :status 200, then grpc-status 0 as a literal.
    let head = frame(1, 4, 1, &[0x88]);
    let trailers = frame(1, 5, 1, b"\0\x0bgrpc-status\x010");
    let message = frame(0, 0, 1, b"\0\0\0\0\x05hello");
    vec![
        [vec![9], settings.clone(), head.clone(), message, trailers].concat(),
        [
            vec![200],
            settings.clone(),
            frame(6, 0, 0, &[1; 8]),
            frame(7, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 2, b'x']),
        ]
        .concat(),
        [vec![1], settings, head, frame(3, 0, 1, &[0, 0, 0, 8]), frame(8, 0, 3, &[0, 0, 1, 0])].concat(),
    ]
}

/// The first byte is the chunk size in which the rest is fed.
pub(super) fn frames(bytes: &[u8]) {
    let Some((size, bytes)) = bytes.split_first() else { return };
    bench::parsers::responses(bytes.chunks(usize::from(*size).max(1)));
}
