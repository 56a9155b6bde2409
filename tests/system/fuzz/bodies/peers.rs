//! The input from peers: the two stream types and the snapshot header.

use ::peers::{DecodeError, Decoder, Encoder, SnapshotHeader, StreamKind};
use bytes::BytesMut;
use replication::{Entry, EntryKind, Membership, Message, MessageKind, Position};

const KINDS: [StreamKind; 2] = [StreamKind::Appends, StreamKind::Messages];

pub(super) fn streams() -> Vec<Vec<u8>> {
    let append = |index, kind| {
        let entries = vec![Entry { index: index + 1, term: 2, kind, data: "a request".into() }];
        Message {
            from: 1,
            to: 2,
            term: 2,
            log_term: 2,
            index,
            entries,
            ..Message::empty(MessageKind::Append)
        }
    };
    let messages =
        [append(7, EntryKind::Proposal), append(8, EntryKind::Membership), append(3, EntryKind::Proposal)];
    (0..4).map(|mode| [&[mode][..], &encoded(KINDS[usize::from(mode & 1)], &messages)].concat()).collect()
}

/// A stream yields the same messages in any chunking, and they survive re-encoding. The first byte selects the stream
/// type and the chunk size.
pub(super) fn stream(bytes: &[u8]) {
    let Some((mode, bytes)) = bytes.split_first() else { return };
    let kind = KINDS[usize::from(mode & 1)];
    let whole = decoded(kind, bytes, usize::MAX);
    assert_eq!(decoded(kind, bytes, usize::from(mode >> 1) + 1), whole);
    if kind == StreamKind::Messages {
        assert_eq!(decoded(kind, &encoded(kind, &whole.0), usize::MAX), (whole.0, None));
    }
}

fn encoded(kind: StreamKind, messages: &[Message]) -> BytesMut {
    let (mut encoder, mut out) = (Encoder::new(kind), BytesMut::new());
    encoder.link_heartbeat(&mut out);
    messages.iter().for_each(|message| encoder.encode(message, &mut out));
    out
}

fn decoded(kind: StreamKind, bytes: &[u8], chunk: usize) -> (Vec<Message>, Option<DecodeError>) {
    let (mut decoder, mut messages) = (Decoder::new(kind, 64 << 20), Vec::new());
    for chunk in bytes.chunks(chunk) {
        decoder.feed(chunk);
        while let Some(next) = decoder.decode().transpose() {
            match next {
                Ok(message) => messages.push(message),
                Err(why) => return (messages, Some(why)),
            }
        }
    }
    (messages, None)
}

pub(super) fn heads() -> Vec<Vec<u8>> {
    let (at, membership) =
        (Position { index: 900, term: 3 }, Membership { voters: vec![1, 3], learners: vec![2] });
    vec![
        SnapshotHeader { from: 1, to: 2, term: 4, at, membership, data: "{}".into(), history: 0..0 }.encode(),
    ]
}

/// An accepted header has a membership that the replication crate can decode.
pub(super) fn head(bytes: &[u8]) {
    if let Ok(head) = SnapshotHeader::decode(bytes.to_vec().into()) {
        assert_eq!(Membership::decode(&head.membership.encode()).ok(), Some(head.membership));
    }
}
