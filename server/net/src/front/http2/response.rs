//! Response headers and trailers.

use std::borrow::Cow;
use std::fmt::Write;
use std::num::NonZeroU64;
use std::time::SystemTime;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::{HeaderValue, Response, StatusCode};

use crate::front::call::{Code, HttpResponse, Status, http_date};
use crate::http2::server::{Connection as Protocol, Headers, StreamKey};

type Field<'a> = (&'a [u8], &'a [u8]);

/// Sends the headers that precede the first message.
#[inline]
pub(super) fn begin(
    protocol: &mut Protocol,
    stream: StreamKey,
    subtype: &[u8],
    staleness_ms: Option<NonZeroU64>,
) {
    if subtype.is_empty() && staleness_ms.is_none() {
        return protocol.send_headers(stream, Headers::Grpc);
    }
    let age = staleness_ms.filter(|ms| *ms != NonZeroU64::MAX).map(|ms| ms.to_string());
    let (age, content_type) = (age.as_deref().unwrap_or("unknown"), content_type(subtype));
    let fields: [Field<'_>; 3] =
        [(b":status", b"200"), (b"content-type", &content_type), (b"graven-staleness-ms", age.as_bytes())];
    protocol.send_headers(stream, Headers::Fields(&fields[..2 + usize::from(staleness_ms.is_some())]));
}

/// Sends the trailers.
#[inline]
pub(super) fn end(protocol: &mut Protocol, stream: StreamKey, status: &Status) {
    if status.code == Code::Ok && status.message.is_empty() {
        return protocol.finish(stream, Some(Headers::GrpcOk));
    }
    finish(protocol, stream, &[], status);
}

/// Sends a trailers-only response with the HTTP status `http`.
pub(super) fn reject(protocol: &mut Protocol, stream: StreamKey, subtype: &[u8], http: u16, status: &Status) {
    let (http, content_type) = (http_status(http), content_type(subtype));
    finish(
        protocol,
        stream,
        &[(b":status", http.as_str().as_bytes()), (b"content-type", &content_type)],
        status,
    );
}

fn finish(protocol: &mut Protocol, stream: StreamKey, headers: &[Field<'_>], status: &Status) {
    let message = message_value(&status.message);
    let trailers: [Field<'_>; 2] =
        [(b"grpc-status", status.code.digits().as_bytes()), (b"grpc-message", message.as_bytes())];
    let count = if *status == Status::OK { 1 } else { 2 };
    protocol.finish(stream, Some(Headers::Fields(&[headers, &trailers[..count]].concat())));
}

fn content_type(subtype: &[u8]) -> Cow<'static, [u8]> {
    match subtype {
        [] => Cow::Borrowed(b"application/grpc"),
        _ => Cow::Owned([b"application/grpc+", subtype].concat()),
    }
}

fn http_status(number: u16) -> StatusCode {
    StatusCode::from_u16(number).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Percent-encodes `%` and all bytes that are not printable ASCII.
fn message_value(message: &str) -> Cow<'_, str> {
    let plain = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'%';
    if message.bytes().all(plain) {
        return message.into();
    }
    let mut encoded = String::with_capacity(message.len() + 16);
    for byte in message.bytes() {
        if plain(byte) {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded.into()
}

/// The head of a plain HTTP response. `length` is `None` for a streamed body.
pub(super) fn plain_head(response: &HttpResponse, length: Option<usize>) -> Response<()> {
    let mut head = Response::new(());
    *head.status_mut() = http_status(response.status);
    let headers = head.headers_mut();
    for (name, value) in &response.headers {
        if let (Ok(name), Ok(value)) = (name.parse::<http::HeaderName>(), HeaderValue::from_str(value)) {
            headers.insert(name, value);
        }
    }
    if !response.content_type.is_empty()
        && let Ok(value) = HeaderValue::from_str(&response.content_type)
    {
        headers.insert(CONTENT_TYPE, value);
    }
    if let Some(length) = length {
        headers.insert(CONTENT_LENGTH, length.into());
    }
    let date = http_date(SystemTime::now());
    headers.insert(DATE, HeaderValue::try_from(date).expect("a date is printable ASCII"));
    head
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_percent_encoded() {
        let cases = [
            ("", ""),
            ("etcdserver: key is not provided", "etcdserver: key is not provided"),
            ("100% \u{e9}\n", "100%25 %C3%A9%0A"),
            ("\u{7f}~", "%7F~"),
        ];
        for (text, expected) in cases {
            assert_eq!(message_value(text).as_bytes(), expected.as_bytes());
        }
    }
}
