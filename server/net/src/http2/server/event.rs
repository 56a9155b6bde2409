//! The results of receiving a frame.

use super::streams::StreamKey;
use crate::http2::frame::code;

/// What a frame means for the caller. A stream has no more events after the caller has finished or reset it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'i> {
    /// A new stream. Its headers are valid and in the caller's `Fields`.
    Request {
        /// The new stream.
        stream: StreamKey,
        /// The request has no body.
        end_stream: bool,
    },
    /// A new stream with the same headers as an earlier one. They were not decoded again.
    RepeatedRequest {
        /// The new stream.
        stream: StreamKey,
        /// The number that `remember_head` returned for these headers.
        head: usize,
        /// The request has no body.
        end_stream: bool,
    },
    /// A part of the request body. Trailers arrive as an empty last part.
    Data {
        /// The stream of the request.
        stream: StreamKey,
        /// Occupies the receive windows until it is released or the stream is finished.
        data: &'i [u8],
        /// This is the last part.
        end_stream: bool,
    },
    /// The client has reset the stream, or caused a stream error.
    Reset {
        /// The stream, which is closed now.
        stream: StreamKey,
    },
    /// The frame needs nothing from the caller.
    Handled,
}

/// The connection has failed. A GOAWAY frame is in the output: the caller should write it and close the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} (HTTP/2 error code {code})")]
pub struct ConnectionError {
    /// The error code of the GOAWAY frame.
    pub code: u32,
    /// Its debug data.
    pub reason: &'static str,
}

impl ConnectionError {
    pub(super) const fn protocol(reason: &'static str) -> ConnectionError {
        ConnectionError { code: code::PROTOCOL_ERROR, reason }
    }

    pub(super) const fn frame_size(reason: &'static str) -> ConnectionError {
        ConnectionError { code: code::FRAME_SIZE_ERROR, reason }
    }

    pub(super) const fn flow_control(reason: &'static str) -> ConnectionError {
        ConnectionError { code: code::FLOW_CONTROL_ERROR, reason }
    }

    pub(super) const fn flood(reason: &'static str) -> ConnectionError {
        ConnectionError { code: code::ENHANCE_YOUR_CALM, reason }
    }
}
