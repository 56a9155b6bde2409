//! Validates request headers as grpc-go's server does, in the same order and with the same messages.

use std::time::Instant;

use http::request::Parts;
use http::{HeaderName, HeaderValue, Method as HttpMethod};
use text::quote;

use super::gzip::Encoding;
use crate::call::{Code, DEADLINE_EXPIRED, Metadata, Method, Services, Status, timeout};

#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) method: Method,
    pub(crate) metadata: Metadata,
    /// The encoding of request messages. Responses are not compressed.
    pub(crate) encoding: Encoding,
    /// For the response; `None` is plain `application/grpc`.
    pub(crate) content_type: Option<HeaderValue>,
}

/// A call that is rejected before dispatch, with a trailers-only response and this HTTP status.
#[derive(Debug)]
pub(crate) struct Rejection {
    pub(crate) http: u16,
    pub(crate) status: Status,
}

impl Rejection {
    fn new(http: u16, code: Code, message: String) -> Rejection {
        Rejection { http, status: Status::new(code, message) }
    }
}

impl From<Status> for Rejection {
    fn from(status: Status) -> Rejection {
        Rejection { http: 200, status }
    }
}

pub(crate) fn parse(
    parts: &Parts,
    services: &dyn Services,
    listener: u16,
    now: Instant,
) -> Result<Head, Rejection> {
    let mut metadata = Metadata::default();
    let mut grpc = None;
    let mut other_type: Option<&HeaderValue> = None;
    let mut malformed = None;
    let mut encoding: &[u8] = b"";
    let mut hosts = 0;
    for (name, value) in &parts.headers {
        let bytes = value.as_bytes();
        match name.as_str() {
            "content-type" => match subtype(bytes) {
                Some(subtype) => grpc = Some(subtype),
                None => other_type = Some(value),
            },
            "grpc-timeout" => match timeout::parse_grpc(bytes) {
                Ok(limit) => metadata.deadline = Some(now + limit),
                Err(why) => malformed = Some(format!("malformed grpc-timeout: {why}")),
            },
            "grpc-encoding" => encoding = bytes,
            "token" => keep_first(&mut metadata.token, value),
            "authorization" => keep_first(&mut metadata.authorization, value),
            "client-api-version" => keep_first(&mut metadata.client_api_version, value),
            "hasleader" => metadata.require_leader |= bytes == b"true",
            "grpcgateway-accept" => metadata.from_gateway = true,
            "host" => hosts += 1,
            other if other.ends_with("-bin") => {
                if let Some(at) = bad_base64(bytes) {
                    malformed = Some(format!(
                        "malformed binary metadata {} in header {}: illegal base64 data at input byte {at}",
                        quote(bytes),
                        quote(name_bytes(name)),
                    ));
                }
            }
            _ => {}
        }
    }
    if hosts > 1 {
        let text = format!(
            "num values of :authority: {}, num values of host: {hosts}, both must only have 1 value as per HTTP/2 spec",
            usize::from(parts.uri.authority().is_some()),
        );
        return Err(Rejection::new(400, Code::Internal, text));
    }
    let Some(subtype) = grpc else {
        let quoted = quote(other_type.map_or(&[], |value| value.as_bytes()));
        let text = format!("invalid gRPC request content-type {quoted}");
        return Err(Rejection::new(415, Code::InvalidArgument, text));
    };
    if let Some(text) = malformed {
        return Err(Rejection::new(400, Code::Internal, text));
    }
    if parts.method != HttpMethod::POST {
        let quoted = quote(parts.method.as_str().as_bytes());
        let text = format!("Received a HEADERS frame with :method {quoted} which should be POST");
        return Err(Rejection::new(405, Code::Internal, text));
    }
    if metadata.deadline.is_some_and(|deadline| deadline <= now) {
        return Err(DEADLINE_EXPIRED.into());
    }
    // grpc-go treats a query as part of the method name.
    let path = parts.uri.path_and_query().map_or("", |path| path.as_str());
    let method = find(path, services, listener)?;
    let Some(encoding) = Encoding::find(encoding) else {
        let text = format!("grpc: Decompressor is not installed for grpc-encoding {}", quote(encoding));
        return Err(Status::new(Code::Unimplemented, text).into());
    };
    Ok(Head { method, metadata, encoding, content_type: response_type(subtype) })
}

/// Returns the method of a path, or grpc-go's error. Only the exact path matches, so that a path filter in front of the
/// server cannot be bypassed.
fn find(path: &str, services: &dyn Services, listener: u16) -> Result<Method, Status> {
    if let Some(method) = Method::find(path.as_bytes())
        && services.serves(method, listener)
    {
        return Ok(method);
    }
    let split = path.strip_prefix('/').and_then(|rest| rest.rsplit_once('/'));
    Err(match split {
        None => {
            Status::new(Code::Unimplemented, format!("malformed method name: {}", quote(path.as_bytes())))
        }
        Some((service, method)) if Method::is_service(service) => Status::unknown_method(service, method),
        Some((service, _)) => Status::new(Code::Unimplemented, format!("unknown service {service}")),
    })
}

fn keep_first(field: &mut Option<HeaderValue>, value: &HeaderValue) {
    if field.is_none() {
        *field = Some(value.clone());
    }
}

fn name_bytes(name: &HeaderName) -> &[u8] {
    name.as_str().as_bytes()
}

pub(super) fn is_grpc(content_type: &[u8]) -> bool {
    subtype(content_type).is_some()
}

/// The text after `application/grpc`, without its `+` or `;`.
fn subtype(content_type: &[u8]) -> Option<&[u8]> {
    match content_type.strip_prefix(b"application/grpc")? {
        [] => Some(&[]),
        [b'+' | b';', rest @ ..] => Some(rest),
        _ => None,
    }
}

fn response_type(subtype: &[u8]) -> Option<HeaderValue> {
    if subtype.is_empty() {
        return None;
    }
    HeaderValue::from_bytes(&[b"application/grpc+", subtype].concat()).ok()
}

/// The offset at which Go's base64 decoder fails. It expects padding only if the length is a multiple of four.
fn bad_base64(value: &[u8]) -> Option<usize> {
    let padding = match value {
        _ if !value.len().is_multiple_of(4) => 0,
        [.., b'=', b'='] => 2,
        [.., b'='] => 1,
        _ => 0,
    };
    let data = &value[..value.len() - padding];
    let wrong = |byte: &u8| !(byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/'));
    data.iter().position(wrong).or_else(|| (data.len() % 4 == 1).then_some(data.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_as_go_checks_it() {
        let cases: [(&[u8], Option<usize>); 9] = [
            (b"", None),
            (b"YQ==", None),
            (b"YWI=", None),
            (b"YWJj", None),
            (b"YQ", None),
            (b"YWI", None),
            (b"YW-j", Some(2)),
            (b"Y", Some(1)),
            (b"!", Some(0)),
        ];
        for (value, expected) in cases {
            assert_eq!(bad_base64(value), expected, "{value:?}");
        }
    }

    #[test]
    fn content_types() {
        let cases: [(&[u8], Option<&[u8]>); 6] = [
            (b"application/grpc", Some(b"")),
            (b"application/grpc+proto", Some(b"proto")),
            (b"application/grpc;charset=utf-8", Some(b"charset=utf-8")),
            (b"application/grpcx", None),
            (b"application/json", None),
            (b"", None),
        ];
        for (value, expected) in cases {
            assert_eq!(subtype(value), expected);
        }
    }
}
