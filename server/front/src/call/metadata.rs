//! What etcd reads from the headers of a request.

use std::time::Instant;

use http::HeaderValue;
use spans::Span;

use super::errors::INVALID_CLIENT_API_VERSION;
use super::http_message::HttpRequest;
use super::status::{Code, Status};
use super::timeout;

/// The request headers that mean something to etcd (api.md 0.2). Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    pub(crate) token: Option<HeaderValue>,
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) client_api_version: Option<HeaderValue>,
    pub(crate) require_leader: bool,
    pub(crate) from_gateway: bool,
    pub(crate) deadline: Option<Instant>,
    pub(crate) span: Option<Span>,
}

impl Metadata {
    /// The auth token: `token`, or else `authorization` without the word `Bearer`.
    #[inline]
    pub fn token(&self) -> Option<&[u8]> {
        if let Some(token) = &self.token {
            return Some(token.as_bytes());
        }
        let value = self.authorization.as_ref()?.as_bytes();
        Some(value.strip_prefix(b"Bearer ").unwrap_or(value))
    }

    /// `hasleader: true`: refuse, or cancel later, when this member knows no leader.
    #[inline]
    pub fn require_leader(&self) -> bool {
        self.require_leader
    }

    /// The client's version for the metrics, `unknown` when it names none. An error when it is not UTF-8.
    #[inline]
    pub fn client_api_version(&self) -> Result<&str, Status> {
        match &self.client_api_version {
            None => Ok("unknown"),
            Some(value) => std::str::from_utf8(value.as_bytes()).map_err(|_| INVALID_CLIENT_API_VERSION),
        }
    }

    /// Set by the JSON gateway: the identity of a client certificate does not count.
    #[inline]
    pub fn from_gateway(&self) -> bool {
        self.from_gateway
    }

    /// When the client stops waiting. The front end enforces it; services may use it to give up earlier.
    #[inline]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// What the head of a plain HTTP request says, by the rules of grpc-gateway.
    pub fn from_http(head: &HttpRequest) -> Result<Metadata, Status> {
        let mut metadata = Metadata { from_gateway: true, ..Metadata::default() };
        for (name, value) in &head.headers {
            if !value.iter().all(|byte| matches!(byte, b' '..=b'~')) {
                continue;
            }
            let place = match name.as_str() {
                "grpc-timeout" => {
                    let limit = timeout::of_gateway(value).ok_or_else(|| {
                        let text = format!("invalid grpc-timeout: {}", String::from_utf8_lossy(value));
                        Status::new(Code::InvalidArgument, text)
                    })?;
                    metadata.deadline = limit.map(|limit| Instant::now() + limit);
                    continue;
                }
                "grpc-metadata-hasleader" => {
                    metadata.require_leader |= &value[..] == b"true";
                    continue;
                }
                "authorization" | "grpc-metadata-authorization" => &mut metadata.authorization,
                "grpc-metadata-token" => &mut metadata.token,
                "grpc-metadata-client-api-version" => &mut metadata.client_api_version,
                _ => continue,
            };
            if place.is_none() {
                *place = HeaderValue::from_bytes(value).ok();
            }
        }
        Ok(metadata)
    }

    /// Where to say what the call does, if its trace is followed.
    #[inline]
    pub fn span(&self) -> Option<&Span> {
        self.span.as_ref()
    }

    /// Metadata with a token, for tests and for calls made inside the server.
    pub fn with_token(token: HeaderValue) -> Metadata {
        Metadata { token: Some(token), ..Metadata::default() }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn of(headers: &[(&str, &'static str)]) -> Result<Metadata, Status> {
        let headers =
            headers.iter().map(|(name, value)| ((*name).to_owned(), Bytes::from_static(value.as_bytes())));
        Metadata::from_http(&HttpRequest { headers: headers.collect(), ..HttpRequest::default() })
    }

    #[test]
    fn headers_of_plain_http() {
        let token = |headers| of(headers).expect("valid").token().map(<[u8]>::to_vec);
        assert_eq!(token(&[("authorization", "abc.1")]), Some(b"abc.1".to_vec()));
        assert_eq!(token(&[("authorization", "Bearer abc.1")]), Some(b"abc.1".to_vec()));
        assert_eq!(token(&[("authorization", "a"), ("grpc-metadata-token", "b")]), Some(b"b".to_vec()));
        assert_eq!(token(&[("token", "b")]), None);
        assert!(of(&[("grpc-metadata-hasleader", "true")]).expect("valid").require_leader());
        assert!(of(&[("grpc-timeout", "0S")]).expect("valid").deadline().is_none());
        assert!(of(&[("grpc-timeout", "5S")]).expect("valid").deadline().is_some());
        for wrong in ["5", "S", "5x", "1.5S", ""] {
            let refusal = of(&[("grpc-timeout", wrong)]).expect_err(wrong);
            assert_eq!(refusal, Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {wrong}")));
        }
    }
}
