//! The codec, without I/O.

use super::*;

fn decoded(kind: StreamKind, bytes: &[u8], chunk: usize) -> Result<Vec<Message>, DecodeError> {
    let (mut decoder, mut messages) = (Decoder::new(kind, 1 << 20), Vec::new());
    for chunk in bytes.chunks(chunk) {
        decoder.feed(chunk);
        while let Some(message) = decoder.decode()? {
            messages.push(message);
        }
    }
    Ok(messages)
}

#[test]
fn messages_round_trip_with_any_chunk_size() {
    let mut appends = vec![
        append(1, 2, 3),
        append(3, 0, 0),
        append(3, 3, 200),
        append(2, 1, 0),
        Message { term: 6, ..append(3, 1, 1) },
    ];
    appends[2].entries[1].kind = EntryKind::Membership;
    let rejected = Message { reject: true, reject_hint: u64::MAX, ..append(9, 1, 8) };
    let every = |kind| Message { kind, context: "ctx".into(), ..rejected.clone() };
    let others: Vec<_> = (0..64).filter_map(MessageKind::from_number).map(every).collect();
    for (kind, messages) in [(StreamKind::Appends, appends), (StreamKind::Messages, others)] {
        let bytes = framed(kind, &messages);
        for chunk in 1..=bytes.len() {
            assert_eq!(decoded(kind, &bytes, chunk).unwrap(), messages, "{kind:?} in chunks of {chunk}");
        }
    }
}

#[test]
fn the_buffer_of_a_large_message_is_not_reused() {
    for kind in StreamKind::ALL {
        let mut decoder = Decoder::new(kind, 1 << 20);
        let large = framed(kind, &[append(1, 1, 100_000)]);
        // The buffer grows by doubling, so it has room left.
        large.chunks(40_000).for_each(|part| decoder.feed(part));
        let data = decoder.decode().unwrap().unwrap().entries.remove(0).data;
        decoder.feed(&framed(kind, &[append(2, 1, 1)]));
        assert!(data.is_unique(), "{kind:?}");
    }
}

#[test]
fn consecutive_appends_use_etcds_short_frame() {
    let whole = b"\x08\x03\x10\x02\x18\x01\x20\x05\x28\x05\x30\x07\x40\x07\x50\x00\x58\x00";
    let entry = b"\x08\x00\x10\x05\x18\x08\x22\x01v";
    let (whole, entry) = (length_prefixed(whole), length_prefixed(entry));
    let expected = [&[0, 2][..], &whole, &[0, 1], &1u64.to_be_bytes(), &entry, &7u64.to_be_bytes()];
    assert_eq!(framed(StreamKind::Appends, &[append(7, 0, 0), append(7, 1, 1)]), expected.concat());
}

#[test]
fn each_protocol_violation_has_its_own_error() {
    use StreamKind::{Appends, Messages};
    let first = framed(Appends, &[append(1, 1, 1)]);
    let continued = |count: u64, rest: &[u8]| [&first[..], &[1], &count.to_be_bytes(), rest].concat();
    let half = length_prefixed(&[&b"\x22\x80\x80\x20"[..], &[0; 1 << 19]].concat());
    for (kind, bytes, why) in [
        (Messages, vec![0xff; 8], "exceeds the limit of 1048576"),
        (Messages, length_prefixed(b"\x08"), "garbled"),
        (Messages, length_prefixed(b"\x0a\x00"), "garbled"),
        (Messages, length_prefixed(b"\x3a\x05a"), "garbled"),
        (Messages, length_prefixed(b""), "message type 0"),
        (Messages, length_prefixed(b"\x08\x07"), "message type 7"),
        (Messages, length_prefixed(b"\x08\x13"), "message type 19"),
        (Messages, length_prefixed(b"\x08\x03\x3a\x02\x08\x02"), "entry type 2"),
        (Messages, length_prefixed(&b"\x3a\x00".repeat(300_000)), "exceeds the limit of 262144"),
        (Appends, vec![3], "frame type 3"),
        (Appends, vec![1, 0, 0, 0, 0, 0, 0, 0, 0], "without a previous frame"),
        (Appends, continued(u64::MAX, b""), "exceeds the limit of 262144"),
        (Appends, continued(2, &half.repeat(2)), "exceeds the limit of 524284"),
    ] {
        let text = decoded(kind, &bytes, usize::MAX).unwrap_err().to_string();
        assert!(text.contains(why), "{text}, not {why}");
    }
}
