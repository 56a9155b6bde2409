//! The values on the wire are literals, because released members send and expect them.

use super::NoticeState::{Needed, Received};
use super::*;
use crate::node::validate::{DropReason, LogView, validate};
use crate::transport::MessageKind::{self, PreVoteResponse, TimeoutNow, TransferLeader, Vote};

/// A message of term 7 without an extension.
fn plain(kind: MessageKind) -> Message {
    Message { from: 2, to: 1, term: 7, ..Message::empty(kind) }
}

fn response(room: Option<u64>, notice_state: Option<NoticeState>) -> Extension {
    Extension::Response { room, notice_state }
}

fn heartbeat(leader_commit: Option<u64>, is_out_of_space: bool, history: Option<History>) -> Extension {
    Extension::Heartbeat { leader_commit, is_out_of_space, history }
}

fn read_request(reader_term: u64, accepts_announced_index: bool) -> Extension {
    Extension::ReadRequest { reader_term, accepts_announced_index }
}

fn decode(message: Message) -> Extension {
    message.decode_extension().1
}

/// What a follower in term 7 does with the message.
fn validated(message: Message) -> Result<(), DropReason> {
    let is_leader = false;
    let sender_is_member = true;
    let is_sole_voter = false;
    let view = LogView { id: 1, term: 7, last: 9, persisted: 9, is_leader, sender_is_member, is_sole_voter };
    let (message, extension) = message.decode_extension();
    validate(&message, &extension, &view)
}

#[test]
fn every_extension_has_its_released_encoding() {
    let history = |commit_fingerprint| Some(History { first_of_term: 4, commit_fingerprint });
    let from_leader = Message { reject: true, ..plain(HeartbeatResponse) };
    let ids = Bytes::from_static(b"\x01\x02\0\0\0\0\0\0\x03\0\0\0\0\0\0\xff");
    let cases = [
        (Extension::Append { previous_fingerprint: Some(77) }, Message { reject_hint: 77, ..plain(Append) }),
        (heartbeat(Some(9), false, None), Message { reject_hint: 9, ..plain(Heartbeat) }),
        (heartbeat(None, true, None), Message { reject: true, ..plain(Heartbeat) }),
        (heartbeat(None, false, history(None)), Message { index: 4, ..plain(Heartbeat) }),
        (heartbeat(None, false, history(Some(77))), Message { index: 4, log_term: 77, ..plain(Heartbeat) }),
        (response(Some(0), None), Message { reject_hint: 1, ..plain(HeartbeatResponse) }),
        (response(Some(500), None), Message { reject_hint: 501, ..plain(AppendResponse) }),
        (response(Some(500), None), Message { reject_hint: 501, ..plain(VoteResponse) }),
        (response(None, Some(Needed)), Message { log_term: 1, ..plain(HeartbeatResponse) }),
        (response(None, Some(Received)), Message { log_term: 2, ..plain(AppendResponse) }),
        (Extension::EarlyPreVote, Message { context: "LeaderLost".into(), ..plain(PreVote) }),
        (read_request(6, false), Message { log_term: 6, ..plain(ReadRequest) }),
        (read_request(0, true), Message { reject: true, ..plain(ReadRequest) }),
        (Extension::Notice { durable_index: 0 }, Message { log_term: 7, ..from_leader.clone() }),
        (Extension::Notice { durable_index: 9 }, Message { log_term: 7, index: 9, ..from_leader.clone() }),
        (
            Extension::Rejection { ids: vec![0x201, 0xff00_0000_0000_0003] },
            Message { context: ids, ..from_leader },
        ),
    ];
    for (extension, on_wire) in cases {
        assert_eq!(plain(on_wire.kind).with_extension(extension.clone()), on_wire);
        assert_eq!(on_wire.clone().decode_extension(), (on_wire, extension));
    }
}

#[test]
fn a_bound_term_is_sent_as_the_term_and_does_not_reach_raft() {
    let unbound = Message { term: 0, ..plain(Propose) };
    let extension = Extension::BoundProposal { term: 6 };
    let on_wire = Message { term: 6, ..plain(Propose) };
    assert_eq!(unbound.clone().with_extension(extension.clone()), on_wire);
    assert_eq!(on_wire.decode_extension(), (unbound, extension));
}

#[test]
fn the_two_values_of_a_response_are_added_separately() {
    let sent = |kind| {
        let message = plain(kind).with_extension(response(None, Some(Received)));
        let message = message.with_extension(response(Some(1 << 40), None));
        (message.log_term, message.reject_hint)
    };
    assert_eq!([AppendResponse, VoteResponse].map(sent), [(2, 1 << 32), (0, 1 << 32)]);
}

#[test]
fn the_commit_index_is_sent_only_if_raft_has_limited_it() {
    let sent =
        |commit| Message { commit, ..plain(Heartbeat) }.with_extension(heartbeat(Some(9), false, None));
    assert_eq!([sent(8).reject_hint, sent(9).reject_hint], [9, 0]);
}

#[test]
fn rejections_are_split_into_messages_that_a_peer_accepts() {
    let ids: Vec<u64> = (1..=33).collect();
    let messages: Vec<Message> = Message::rejections(2, 1, 7, &ids).collect();
    assert!(messages.iter().all(|message| validated(message.clone()).is_ok()));
    let expected = [&ids[..32], &ids[32..]].map(|ids| Extension::Rejection { ids: ids.to_vec() });
    assert_eq!(messages.into_iter().map(decode).collect::<Vec<_>>(), expected);
}

#[test]
fn the_messages_of_etcd_have_no_extension() {
    let cases = [
        (
            Message { index: 5, log_term: 6, ..plain(Append) },
            Extension::Append { previous_fingerprint: None },
        ),
        (Message { commit: 5, context: "read".into(), ..plain(Heartbeat) }, heartbeat(None, false, None)),
        (Message { context: "read".into(), ..plain(HeartbeatResponse) }, response(None, None)),
        (Message { index: 5, ..plain(AppendResponse) }, response(None, None)),
        (Message { reject: true, reject_hint: 4, log_term: 2, ..plain(AppendResponse) }, Extension::None),
        (Message { index: 5, log_term: 6, ..plain(PreVote) }, Extension::None),
        (Message { term: 0, ..plain(Propose) }, Extension::None),
        (Message { term: 0, ..plain(ReadRequest) }, read_request(0, false)),
    ];
    for (message, extension) in cases {
        assert_eq!(message.clone().decode_extension(), (message, extension));
    }
}

#[test]
fn unknown_extensions_are_ignored() {
    for kind in [Vote, PreVoteResponse, TransferLeader, TimeoutNow, ReadResponse] {
        let message = Message { log_term: 3, reject_hint: 4, context: "LeaderLost".into(), ..plain(kind) };
        assert_eq!(decode(message), Extension::None);
    }
    let cases = [
        (Message { context: "LeaderLost2".into(), ..plain(PreVote) }, Extension::None),
        (Message { log_term: 3, ..plain(VoteResponse) }, response(None, None)),
        (Message { reject: true, reject_hint: 4, ..plain(VoteResponse) }, Extension::None),
        (Message { log_term: 77, ..plain(Heartbeat) }, heartbeat(None, false, None)),
    ];
    for (message, extension) in cases {
        assert_eq!((validated(message.clone()), decode(message)), (Ok(()), extension));
    }
}

#[test]
fn a_message_with_a_malformed_extension_is_dropped() {
    let from_leader = Message { reject: true, ..plain(HeartbeatResponse) };
    let with_context = |bytes| Message { context: vec![1; bytes].into(), ..from_leader.clone() };
    let too_large = (1 << 62) + 1;
    let cases = [
        (Message { log_term: 3, ..plain(HeartbeatResponse) }, DropReason::Hint),
        (Message { log_term: 3, ..plain(AppendResponse) }, DropReason::Hint),
        (Message { log_term: 0, ..from_leader.clone() }, DropReason::Hint),
        (Message { log_term: 8, ..from_leader.clone() }, DropReason::Hint),
        (with_context(7), DropReason::Hint),
        (with_context(9), DropReason::Hint),
        (with_context(33 * 8), DropReason::Entries),
        (Message { reject_hint: too_large, ..plain(Heartbeat) }, DropReason::Index),
        (Message { log_term: too_large, ..plain(AppendResponse) }, DropReason::Index),
        (Message { term: too_large, ..plain(Propose) }, DropReason::Term),
    ];
    for (message, why) in cases {
        assert_eq!(validated(message.clone()), Err(why), "{message:?}");
    }
}
