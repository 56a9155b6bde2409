//! For the tests of other crates: the fuzz target of compressed values, and a count of the values that views keep.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::StoredRecord;
use super::encoder::Encoder;
use super::value::{CompressedEvent, FieldWriter, MAX_RATIO};
use crate::mvcc::Revision;
use crate::mvcc::layout::record::VALUE;
use crate::mvcc::layout::varint;

/// The key `pods/web-1`, its revisions and its version.
const BEFORE_VALUE: &[u8] = b"\x0a\x0apods/web-1\x10\x02\x18\x03\x20\x01";
const LEASE: &[u8] = b"\x30\x07";
const DICTIONARY: &[u8] = b"kind: Pod, metadata: {name: web-0, namespace: shop, labels: {app: web}}, \
    spec: {containers: [{image: registry.example/web:1.0, ports: [{containerPort: 8080}]}], nodeName: node-1}, \
    status: {phase: Running, podIP: 10.0.0.1, conditions: [{type: Ready, status: True}]}";

pub(super) static RETAINED_RECORDS: AtomicUsize = AtomicUsize::new(0);

/// How many decompressed records the views of this process have kept so far.
pub fn retained_records() -> usize {
    RETAINED_RECORDS.load(Ordering::Relaxed)
}

/// Events with every kind of sequence, and one whose sequences are in a zstd frame.
pub fn compressed_events() -> Vec<Vec<u8>> {
    let similar = [&DICTIONARY[..28], b"pods/web-1", &DICTIONARY[33..120], b"#", &DICTIONARY[121..]].concat();
    let long = [&(0..100).collect::<Vec<u8>>(), &DICTIONARY[150..], &[b'x'; 600][..], DICTIONARY].concat();
    let few_letters = (1..600_u64).map(|at| b"acgt"[(at.pow(5) % 1009 % 4) as usize]).collect();
    let compress = |value: Vec<u8>| round_trip(&value).expect("the example compresses");
    [similar, long, few_letters].map(compress).into()
}

/// Reads any bytes as a stored event, and also compresses them as a value. Panics only on a bug.
pub fn fuzz_compressed_value(input: &[u8]) {
    if let Ok(Some(event)) = CompressedEvent::of(stored(input)) {
        // Buffers are reused, so no byte of an earlier value may remain.
        let [one, other] = [0, 0xff].map(|earlier| {
            let mut out = vec![earlier; event.plain_len().min(1 << 16)];
            let result = event.decompress(DICTIONARY, event.resize(&mut out));
            assert!(out.len() == event.plain_len() && out.capacity() <= input.len() * MAX_RATIO);
            matches!(result, Ok(()) | Err("has the wrong checksum")).then_some(out)
        });
        assert!(one == other, "the value depends on its buffer");
    }
    round_trip(input);
}

fn stored(event: &[u8]) -> StoredRecord<'_> {
    StoredRecord { revision: Revision::new(3, 0), event }
}

/// The compressed event, which must decompress to the plain one. `None` if the value stays plain.
fn round_trip(value: &[u8]) -> Option<Vec<u8>> {
    let mut plain = [BEFORE_VALUE, &[VALUE]].concat();
    let mut event = BEFORE_VALUE.to_vec();
    varint::put(&mut plain, value.len() as u64);
    let start = plain.len();
    plain.extend_from_slice(value);
    let mut encoder = Encoder::new();
    encoder.set_dictionary(DICTIONARY);
    if value.is_empty() || !FieldWriter::new(&mut encoder, 1).append(&plain, start, &mut event) {
        return None;
    }
    plain.extend_from_slice(LEASE);
    event.extend_from_slice(LEASE);
    let parsed = CompressedEvent::of(stored(&event)).ok().flatten();
    let mut out = Vec::new();
    assert_eq!(parsed.map(|parsed| parsed.decompress(DICTIONARY, parsed.resize(&mut out))), Some(Ok(())));
    assert!(out == plain, "the value has changed");
    Some(event)
}
