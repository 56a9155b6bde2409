//! Validates request headers as grpc-go's server does, in the same order and with the same messages.

use std::time::Duration;

use base::text::quote;

use super::deframe::Encoding;
use crate::front::call::{Code, DEADLINE_EXPIRED, Method, Services, Status, timeout_header};

/// The headers that matter of a valid call.
#[derive(Debug)]
pub(crate) struct ParsedHead<'a> {
    pub(super) method: Method,
    pub(super) extension: Option<&'static str>,
    pub(super) timeout: Option<Duration>,
    pub(super) encoding: Encoding,
    /// The text after `application/grpc+`.
    pub(super) subtype: &'a [u8],
    pub(super) user_agent: &'a [u8],
    pub(super) token: Option<&'a [u8]>,
    pub(super) authorization: Option<&'a [u8]>,
    pub(super) client_api_version: Option<&'a [u8]>,
    pub(super) require_leader: bool,
    pub(super) from_gateway: bool,
    pub(super) accepts_learner: bool,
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

/// `fields` includes the pseudo-headers.
pub(crate) fn parse<'a>(
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    services: &dyn Services,
    listener: u16,
) -> Result<ParsedHead<'a>, Rejection> {
    let [mut http_method, mut path, mut other_type, mut encoding, mut user_agent] = [&b""[..]; 5];
    let (mut token, mut authorization, mut client_api_version) = (None, None, None);
    let (mut require_leader, mut from_gateway, mut accepts_learner) = (false, false, false);
    let (mut grpc, mut timeout, mut malformed) = (None, None, None);
    let (mut authorities, mut hosts) = (0, 0);
    for (name, value) in fields {
        match name {
            b":method" => http_method = value,
            b":path" => path = value,
            b":authority" => authorities += 1,
            b"content-type" => match subtype(value) {
                Some(subtype) => grpc = Some(subtype),
                None => other_type = value,
            },
            b"grpc-timeout" => match timeout_header::parse_grpc_timeout(value) {
                Ok(limit) => timeout = Some(limit),
                Err(why) => malformed = Some(format!("malformed grpc-timeout: {why}")),
            },
            b"grpc-encoding" => encoding = value,
            b"user-agent" => user_agent = value,
            b"token" => token = token.or(Some(value)),
            b"authorization" => authorization = authorization.or(Some(value)),
            b"client-api-version" => client_api_version = client_api_version.or(Some(value)),
            b"hasleader" => require_leader |= value == b"true",
            b"grpcgateway-accept" => from_gateway = true,
            b"graven-learner" => accepts_learner |= value == b"true",
            b"host" => hosts += 1,
            [.., b'-', b'b', b'i', b'n'] => {
                if let Some(at) = bad_base64(value) {
                    malformed = Some(format!(
                        "malformed binary metadata {} in header {}: illegal base64 data at input byte {at}",
                        quote(value),
                        quote(name),
                    ));
                }
            }
            _ => {}
        }
    }
    if hosts > 1 {
        let text = format!(
            "num values of :authority: {authorities}, num values of host: {hosts}, both must only have 1 value as per HTTP/2 spec",
        );
        return Err(Rejection::new(400, Code::Internal, text));
    }
    let Some(subtype) = grpc else {
        let quoted = quote(other_type);
        let text = format!("invalid gRPC request content-type {quoted}");
        return Err(Rejection::new(415, Code::InvalidArgument, text));
    };
    if let Some(text) = malformed {
        return Err(Rejection::new(400, Code::Internal, text));
    }
    if http_method != b"POST" {
        let quoted = quote(http_method);
        let text = format!("Received a HEADERS frame with :method {quoted} which should be POST");
        return Err(Rejection::new(405, Code::Internal, text));
    }
    if timeout == Some(Duration::ZERO) {
        return Err(DEADLINE_EXPIRED.into());
    }
    // grpc-go treats a query as part of the method name.
    let (method, extension) = match find(path, services, listener) {
        Ok(method) => (method, None),
        Err(unknown) => {
            let extension =
                services.find_extension(path).filter(|_| services.serves(Method::EXTENSION, listener));
            (Method::EXTENSION, Some(extension.ok_or(unknown)?))
        }
    };
    let Some(encoding) = Encoding::find(encoding) else {
        let text = format!("grpc: Decompressor is not installed for grpc-encoding {}", quote(encoding));
        return Err(Status::new(Code::Unimplemented, text).into());
    };
    Ok(ParsedHead {
        method,
        extension,
        user_agent,
        timeout,
        encoding,
        subtype,
        token,
        authorization,
        client_api_version,
        require_leader,
        from_gateway,
        accepts_learner,
    })
}

/// Returns the method of a path, or grpc-go's error. Only the exact path matches, so that a path filter in front of the
/// server cannot be bypassed.
fn find(path: &[u8], services: &dyn Services, listener: u16) -> Result<Method, Status> {
    if let Some(method) = Method::find(path)
        && services.serves(method, listener)
    {
        return Ok(method);
    }
    let text = String::from_utf8_lossy(path);
    let split = text.strip_prefix('/').and_then(|rest| rest.rsplit_once('/'));
    Err(match split {
        None => Status::new(Code::Unimplemented, format!("malformed method name: {}", quote(path))),
        Some((service, method)) if Method::is_service(service) => Status::unknown_method(service, method),
        Some((service, _)) => Status::new(Code::Unimplemented, format!("unknown service {service}")),
    })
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
