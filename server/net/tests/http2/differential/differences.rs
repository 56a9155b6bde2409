//! Every known difference between our server and `h2`. Section numbers are those of RFC 9113, and `conformance` checks
//! our side against it.

use net::http2::frame::code::{
    COMPRESSION_ERROR, FLOW_CONTROL_ERROR, FRAME_SIZE_ERROR, NO_ERROR, PROTOCOL_ERROR, REFUSED_STREAM,
    STREAM_CLOSED,
};
use net::http2::frame::{flag, kind};

use super::divergence::{Divergence, data_bytes, depends_on_itself, has_invalid_text};
use crate::transcript::Seen::{self, End, GoAway, Headers, Request, Reset, SettingsAck};

type Applies = fn(&Divergence<'_>) -> bool;

/// The only difference after which the comparison of a byte stream goes on.
pub(super) const DATA_AFTER_REFUSAL: &str = "we ignore DATA on a stream that we refused (5.1)";

fn is_protocol_error(seen: &[Seen]) -> bool {
    matches!(seen, [GoAway(PROTOCOL_ERROR) | Reset(_, PROTOCOL_ERROR)])
}

fn is_too_large(seen: &[Seen]) -> bool {
    matches!(seen, [Headers(_, fields), End(_), ..] if fields[0].value == b"431")
}

pub(super) const DIFFERENCES: &[(&str, Applies)] = &[
    // We follow grpc-go.
    ("we accept any :authority and :scheme, and any :path that starts with a slash", |it| {
        matches!(it.ours, [Request(..), ..]) && is_protocol_error(it.theirs) && it.has_odd_uri()
    }),
    ("we keep a fragment in :path", |it| {
        let has_fragment =
            it.fields().iter().any(|field| field.name == b":path" && field.value.contains(&b'#'));
        matches!((it.ours, it.theirs), ([Request(..), ..], [Request(..), ..])) && has_fragment
    }),
    ("we limit pings", |it| it.reason == "too_many_pings"),
    ("we ignore frames on a stream that was never opened", |it| {
        it.ours.is_empty() && is_protocol_error(it.theirs) && !it.has_block() && it.is_on_idle_stream()
    }),
    ("we ignore a client's GOAWAY", |it| {
        it.frames.iter().any(|frame| frame.kind == kind::GOAWAY) && it.theirs.contains(&GoAway(NO_ERROR))
    }),
    ("we ignore a surplus acknowledgment of SETTINGS", |it| {
        let frame = it.frame();
        (frame.kind, frame.has(flag::ACK), frame.stream, frame.payload.len()) == (kind::SETTINGS, true, 0, 0)
            && (it.ours, it.theirs) == (&[], &[GoAway(PROTOCOL_ERROR)])
    }),
    // The standard leaves the choice.
    ("streams share the connection's window in another order", |it| {
        it.is_connection_window_used_up()
            && data_bytes(it.ours) > 0
            && data_bytes(it.ours) == data_bytes(it.theirs)
    }),
    ("h2 resets a stream after the status 431, and may find another error first", |it| {
        is_too_large(it.ours)
            && (it.theirs.starts_with(it.ours)
                || is_protocol_error(it.theirs) && (it.is_malformed() || it.has_odd_uri()))
    }),
    ("we check a header block when it is complete, and its stream at once", |it| {
        it.has_block()
            && !it.frame().has(flag::END_HEADERS)
            && (it.ours.is_empty() && is_protocol_error(it.theirs)
                || !it.reason.is_empty() && it.theirs.is_empty())
    }),
    ("of two errors in one header block, h2 reports the malformed field", |it| {
        let is_stream_error = matches!(it.ours, [Reset(_, REFUSED_STREAM | STREAM_CLOSED)]);
        (is_stream_error || !it.reason.is_empty())
            && it.has_block()
            && matches!(it.theirs, [Reset(_, PROTOCOL_ERROR)])
            && it.is_malformed()
    }),
    ("h2 does not check a window after the end of the response", |it| {
        matches!(it.ours, [Reset(_, FLOW_CONTROL_ERROR) | GoAway(FLOW_CONTROL_ERROR)])
            && matches!(
                (it.frame().kind, it.theirs),
                (kind::WINDOW_UPDATE, []) | (kind::SETTINGS, [SettingsAck, ..])
            )
            && it.earlier.iter().any(|seen| matches!(seen, End(_)))
    }),
    ("h2 does not reset a stream whose response and request have both ended", |it| {
        matches!((it.ours, it.theirs), ([Reset(_, PROTOCOL_ERROR)], []))
            && it.has_block()
            && it.stream_had(|seen| matches!(seen, End(_)))
    }),
    ("h2 acknowledges SETTINGS that overflow a window before it fails", |it| {
        it.ours == [GoAway(FLOW_CONTROL_ERROR)] && it.theirs == [SettingsAck, GoAway(FLOW_CONTROL_ERROR)]
    }),
    ("a PRIORITY frame that depends on itself, on a stream that is not open", |it| {
        it.frame().kind == kind::PRIORITY && depends_on_itself(&it.frame()) && is_protocol_error(it.ours)
    }),
    // `h2` ends the connection where the standard asks for less.
    ("a field with invalid characters is a stream error (8.1.1)", |it| {
        let is_unparsed =
            |field| has_invalid_text(field) || field.name[0] == b':' && str::from_utf8(&field.value).is_err();
        matches!(it.ours, [] | [Reset(..)])
            && it.theirs == [GoAway(PROTOCOL_ERROR)]
            && it.fields().iter().any(is_unparsed)
    }),
    ("DATA or HEADERS after END_STREAM is the stream error STREAM_CLOSED (5.1)", |it| {
        matches!(it.ours, [Reset(_, STREAM_CLOSED)]) && is_protocol_error(it.theirs) && it.is_after_request()
    }),
    ("WINDOW_UPDATE of a stream without an increment is a stream error (6.9)", |it| {
        let frame = it.frame();
        (frame.kind, frame.u32().map(|increment| increment << 1)) == (kind::WINDOW_UPDATE, Some(0))
            && frame.stream != 0
            && it.theirs == [GoAway(PROTOCOL_ERROR)]
    }),
    ("we ignore HEADERS on a stream that we reset (5.1)", |it| {
        it.has_block()
            && it.ours.is_empty()
            && is_protocol_error(it.theirs)
            && it.stream_had(|seen| matches!(seen, Reset(..)))
    }),
    // Other deviations of `h2`.
    ("PUSH_PROMISE is a connection error, whatever its stream and content (8.4)", |it| {
        it.frame().kind == kind::PUSH_PROMISE && it.ours == [GoAway(PROTOCOL_ERROR)]
    }),
    (
        "h2 drops an incomplete block with an error on a reset stream, and expects no CONTINUATION (6.10)",
        |it| {
            let [.., start, next] = it.frames[..] else { return false };
            (start.kind, start.has(flag::END_HEADERS)) == (kind::HEADERS, false)
                && next.kind != kind::CONTINUATION
                && it.ours == [GoAway(PROTOCOL_ERROR)]
                && it.earlier.iter().any(|seen| matches!(seen, Reset(stream, _) if *stream == start.stream))
        },
    ),
    (DATA_AFTER_REFUSAL, |it| {
        matches!((it.frame().kind, it.ours, it.theirs), (kind::DATA, [], [Reset(_, STREAM_CLOSED)]))
            && it.stream_had(|seen| matches!(seen, Reset(_, REFUSED_STREAM)))
    }),
    (
        "h2 has PROTOCOL_ERROR for wrong lengths, invalid blocks and an invalid window setting (4.2, 4.3, 6.5.2)",
        |it| {
            let is_window = it.frame().kind == kind::SETTINGS && it.ours == [GoAway(FLOW_CONTROL_ERROR)];
            (is_window || matches!(it.ours, [GoAway(FRAME_SIZE_ERROR | COMPRESSION_ERROR)]))
                && it.theirs == [GoAway(PROTOCOL_ERROR)]
        },
    ),
    (
        "h2 accepts some malformed blocks: without :path, across CONTINUATION frames, in trailers (8.1, 8.3)",
        |it| {
            matches!(it.ours, [Reset(_, PROTOCOL_ERROR)])
                && it.has_block()
                && !is_protocol_error(it.theirs)
                && it.is_malformed()
        },
    ),
    (
        "h2 accepts a table size update after a field, if a CONTINUATION frame starts with it (RFC 7541, 4.2)",
        |it| {
            let mut parts = it.frames.iter().rev().take_while(|frame| frame.kind == kind::CONTINUATION);
            it.ours == [GoAway(COMPRESSION_ERROR)]
                && parts.any(|frame| matches!(frame.payload, [0x20..0x40, ..]))
        },
    ),
    (
        "h2 skips a field with an empty name if CONTINUATION follows, so its table is wrong afterwards (4.3)",
        |it| {
            let mut frames = it.frames.iter().zip(it.fields_of_frames());
            it.has_block()
                && frames.any(|(frame, fields)| {
                    frame.kind == kind::CONTINUATION && fields.iter().any(|field| field.name.is_empty())
                })
        },
    ),
    (
        "h2 skips the block of a HEADERS frame that depends on itself, so its table is wrong afterwards (4.3)",
        |it| {
            it.has_block()
                && it.frames.iter().any(|frame| frame.kind == kind::HEADERS && depends_on_itself(frame))
        },
    ),
];
