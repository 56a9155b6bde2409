//! The state of one call: its unsent request data and its received response data.

use super::Method;
use super::events::EventRecorder;
use super::failure::Failure;

/// The length of the gRPC message prefix: a compression flag and the message length.
pub(super) const PREFIX: usize = 5;
/// The limit on a response. etcd allows 2 GiB, but no load comes near that.
const MAX_MESSAGE_BYTES: usize = 512 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    Unary,
    /// Any number of messages in each direction.
    Streaming,
}

pub(super) struct Stream {
    pub(super) tag: u64,
    pub(super) method: Method,
    pub(super) call_kind: CallKind,
    /// Its headers are not sent until the server allows another stream.
    pub(super) is_queued: bool,
    pub(super) send_window: i64,
    pub(super) receive_window: i64,
    /// Prefixed messages to send. The first `sent` bytes have been sent.
    pub(super) unsent: Vec<u8>,
    pub(super) sent: usize,
    /// It is blocked by flow control and is in the connection's `blocked` queue.
    pub(super) is_blocked: bool,
    /// END_STREAM follows `unsent`.
    pub(super) end_stream: bool,
    /// END_STREAM has been sent.
    pub(super) end_sent: bool,
    pub(super) has_headers: bool,
    /// Response bytes that have not been delivered yet.
    pub(super) body: Vec<u8>,
    /// The number of the connection's token when the call started.
    pub(super) token_number: u64,
    /// The message of a unary call, if the connection can send it again after a login.
    pub(super) request: Vec<u8>,
}

/// The relevant fields of response headers or trailers.
#[derive(Debug, Default)]
pub(super) struct ResponseHeaders {
    pub(super) status: Option<u16>,
    pub(super) grpc_status: Option<u32>,
    pub(super) grpc_message: Option<Vec<u8>>,
    pub(super) is_grpc: bool,
    /// A status field is not a number.
    pub(super) is_malformed: bool,
}

impl ResponseHeaders {
    pub(super) fn field(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b":status" if value == b"200" => self.status = Some(200),
            b"grpc-status" if value == b"0" => self.grpc_status = Some(0),
            b":status" => self.is_malformed |= !set(&mut self.status, value),
            b"grpc-status" => self.is_malformed |= !set(&mut self.grpc_status, value),
            b"grpc-message" => self.grpc_message = Some(value.to_vec()),
            b"content-type" => self.is_grpc = value.starts_with(b"application/grpc"),
            _ => {}
        }
    }

    /// Validates the initial headers of a response.
    pub(super) fn check(&self) -> Result<(), Failure> {
        match self.status {
            _ if self.is_malformed => Err(Failure::Invalid("a status that is not a number")),
            None => Err(Failure::Invalid("headers without :status")),
            Some(200) if self.is_grpc => Ok(()),
            Some(200) => Err(Failure::Invalid("its content type is not application/grpc")),
            Some(other) => Err(Failure::Http(other)),
        }
    }

    /// The outcome of the call, according to its trailers.
    pub(super) fn result(self) -> Result<(), Failure> {
        match self.grpc_status {
            _ if self.is_malformed => Err(Failure::Invalid("a status that is not a number")),
            Some(0) => Ok(()),
            Some(code) => {
                let message = percent_decoded(&self.grpc_message.unwrap_or_default());
                Err(Failure::Status { code, message })
            }
            None => Err(Failure::Invalid("grpc-status is missing")),
        }
    }
}

fn set<T: std::str::FromStr>(into: &mut Option<T>, value: &[u8]) -> bool {
    *into = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    into.is_some()
}

/// Decodes the percent-encoding of `grpc-message`. Invalid escapes are kept as they are.
fn percent_decoded(coded: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(coded.len());
    let mut rest = coded;
    while let Some((first, after)) = rest.split_first() {
        let code = after.get(..2).filter(|_| *first == b'%');
        let code = code.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok());
        bytes.push(code.unwrap_or(*first));
        rest = if code.is_some() { &after[2..] } else { after };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Appends a message with its gRPC prefix. Requests are never compressed.
pub(super) fn frame(message: &[u8], out: &mut Vec<u8>) {
    let length = u32::try_from(message.len()).expect("no request comes near 4 GiB");
    out.push(0);
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(message);
}

/// Removes the first message from `rest`. `None` if it is incomplete.
pub(super) fn take<'b>(rest: &mut &'b [u8]) -> Result<Option<&'b [u8]>, Failure> {
    let Some((prefix, after)) = rest.split_first_chunk::<PREFIX>() else { return Ok(None) };
    if prefix[0] != 0 {
        return Err(Failure::Invalid("a compressed message, although compression was not negotiated"));
    }
    let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(Failure::Invalid("a message of more than 512 MiB"));
    }
    let Some((message, after)) = after.split_at_checked(length) else { return Ok(None) };
    *rest = after;
    Ok(Some(message))
}

impl Stream {
    /// Buffers response bytes. The messages of a streaming call are delivered at once.
    pub(super) fn receive(&mut self, bytes: &[u8], mut message: impl FnMut(&[u8])) -> Result<(), Failure> {
        if self.call_kind == CallKind::Unary {
            if self.body.len() + bytes.len() > MAX_MESSAGE_BYTES + PREFIX {
                return Err(Failure::Invalid("a message of more than 512 MiB"));
            }
            self.body.extend_from_slice(bytes);
            return Ok(());
        }
        // Fast path: a frame usually holds whole messages, which need no buffering.
        let direct = self.body.is_empty();
        if !direct {
            self.body.extend_from_slice(bytes);
        }
        let all = if direct { bytes } else { &self.body[..] };
        let mut rest = all;
        while let Some(message_bytes) = take(&mut rest)? {
            message(message_bytes);
        }
        let (used, left) = (all.len() - rest.len(), rest.len());
        if direct {
            self.body.extend_from_slice(&bytes[bytes.len() - left..]);
        } else {
            self.body.drain(..used);
        }
        Ok(())
    }

    /// Records the final event of a call that ended with status 0.
    pub(super) fn succeed(&self, recorder: EventRecorder<'_>) {
        match self.message_bytes() {
            Ok(Some(message)) => recorder.response(message),
            Ok(None) => recorder.ended(),
            Err(failure) => recorder.failed(failure),
        }
    }

    fn message_bytes(&self) -> Result<Option<&[u8]>, Failure> {
        let mut rest = &self.body[..];
        let message = match self.call_kind {
            CallKind::Unary => take(&mut rest)?,
            CallKind::Streaming => None,
        };
        match (self.call_kind, message, rest.is_empty()) {
            (_, _, false) if message.is_some() => Err(Failure::Invalid("more than one message")),
            (_, _, false) => Err(Failure::Invalid("the last message is truncated")),
            (CallKind::Unary, None, true) => Err(Failure::Invalid("status 0 without a message")),
            (_, message, true) => Ok(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_percent_encoded_status_messages() {
        assert_eq!(
            percent_decoded(b"etcdserver: %22x%22%0A%e2%82%ac 100%"),
            "etcdserver: \"x\"\n\u{20ac} 100%"
        );
        assert_eq!(percent_decoded(b"%zz%4"), "%zz%4");
    }

    #[test]
    fn validates_headers_and_trailers() {
        let head = |fields: &[(&str, &str)]| {
            let mut head = ResponseHeaders::default();
            for (name, value) in fields {
                head.field(name.as_bytes(), value.as_bytes());
            }
            head
        };
        let grpc = ("content-type", "application/grpc+proto");
        assert_eq!(head(&[(":status", "200"), grpc]).check(), Ok(()));
        assert_eq!(head(&[(":status", "503"), grpc]).check(), Err(Failure::Http(503)));
        for wrong in [&[grpc][..], &[(":status", "2x0"), grpc], &[(":status", "200")]] {
            assert!(matches!(head(wrong).check(), Err(Failure::Invalid(_))), "{wrong:?}");
        }
        assert_eq!(head(&[("grpc-status", "0")]).result(), Ok(()));
        let rejected = head(&[("grpc-status", "8"), ("grpc-message", "no%20room")]).result();
        assert_eq!(rejected, Err(Failure::Status { code: 8, message: "no room".to_owned() }));
        assert!(matches!(head(&[("grpc-status", "-1")]).result(), Err(Failure::Invalid(_))));
        assert!(matches!(head(&[]).result(), Err(Failure::Invalid(_))));
    }
}
