//! The recordings that `graven-bench replay` reads.

pub(super) fn examples() -> Vec<Vec<u8>> {
    // A put and a deletion.
    let plain = b"\0\x01\0\0\0\x01\0\0\0kv\x01\x01\0\0\0\0\0\0\0k".to_vec();
    // A zstd frame with its content size and one raw block.
    let length = plain.len() as u8;
    let frame = [&[0x28, 0xb5, 0x2f, 0xfd, 0x20, length, length << 3 | 1, 0, 0], &plain[..]].concat();
    let examples = vec![plain, frame.repeat(2), frame];
    assert!(examples.iter().all(|example| bench::parsers::recording(example)));
    examples
}

pub(super) fn read(bytes: &[u8]) {
    bench::parsers::recording(bytes);
}
