//! The request headers that etcd interprets.

use std::time::Instant;

use http::HeaderValue;
use server_base::grpc::{Code, Status};

use super::errors::INVALID_CLIENT_API_VERSION;
use super::http_message::HttpRequest;
use super::timeout_header::parse_gateway_timeout;
use crate::spans::Span;

/// The request headers that etcd interprets. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    pub(crate) token: Option<HeaderValue>,
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) client_api_version: Option<HeaderValue>,
    /// `hasleader: true`: the call is rejected, or canceled later, if this member has no leader.
    pub require_leader: bool,
    /// The call came through a JSON gateway, built in or external.
    pub from_gateway: bool,
    pub from_console: bool,
    /// `graven-learner: true`: a learner defragments and hashes for this client, which etcd's does not.
    pub accepts_learner: bool,
    pub(crate) trusts_certificate: bool,
    pub(crate) deadline: Option<Instant>,
    pub(crate) span: Option<Span>,
    pub(crate) extension: Option<&'static str>,
}

impl Metadata {
    /// The auth token: the `token` header, or else `authorization` without its `Bearer` prefix.
    #[inline]
    pub fn token(&self) -> Option<&[u8]> {
        if let Some(token) = &self.token {
            return Some(token.as_bytes());
        }
        let value = self.authorization.as_ref()?.as_bytes();
        Some(value.strip_prefix(b"Bearer ").unwrap_or(value))
    }

    /// The client's version for the metrics, or `unknown` if it sent none. Fails if it is not UTF-8.
    #[inline]
    pub fn client_api_version(&self) -> Result<&str, Status> {
        match &self.client_api_version {
            None => Ok("unknown"),
            Some(value) => std::str::from_utf8(value.as_bytes()).map_err(|_| INVALID_CLIENT_API_VERSION),
        }
    }

    /// Whether the connection's client certificate may authenticate the call. It may not if an external JSON gateway
    /// relays the call, because the certificate is then the gateway's own.
    #[inline]
    pub fn may_use_certificate(&self) -> bool {
        !self.from_gateway || self.trusts_certificate
    }

    /// Lets the client certificate authenticate a call of the built-in JSON gateway.
    pub fn trust_certificate(&mut self) {
        self.trusts_certificate = true;
    }

    /// The client's deadline. The front end enforces it, and services may use it to stop early.
    #[inline]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Reads the metadata of a plain HTTP request by the rules of grpc-gateway.
    pub fn from_http(head: &HttpRequest) -> Result<Metadata, Status> {
        let mut metadata = Metadata { from_gateway: true, ..Metadata::default() };
        for (name, value) in &head.headers {
            if !value.iter().all(|byte| matches!(byte, b' '..=b'~')) {
                continue;
            }
            let field = match name.as_str() {
                "grpc-timeout" => {
                    let limit = parse_gateway_timeout(value).ok_or_else(|| {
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
            if field.is_none() {
                *field = HeaderValue::from_bytes(value).ok();
            }
        }
        Ok(metadata)
    }

    /// The call's span, if its trace is sampled.
    #[inline]
    pub fn span(&self) -> Option<&Span> {
        self.span.as_ref()
    }

    /// The path of the called method, if it is one of `Services::find_extension`.
    #[inline]
    pub fn extension(&self) -> Option<&'static str> {
        self.extension
    }

    /// Turns a call of `Method::EXTENSION` into a call of the method with this path.
    pub fn with_extension(self, path: &'static str) -> Metadata {
        Metadata { extension: Some(path), ..self }
    }

    /// Metadata with a deadline, for tests on simulated time.
    #[cfg(feature = "testing")]
    pub fn with_deadline(deadline: Instant) -> Metadata {
        Metadata { deadline: Some(deadline), ..Metadata::default() }
    }

    /// Metadata with a token.
    #[cfg(any(test, feature = "testing"))]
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
    fn reads_metadata_from_http_headers() {
        let token = |headers| of(headers).expect("valid").token().map(<[u8]>::to_vec);
        assert_eq!(token(&[("authorization", "abc.1")]), Some(b"abc.1".to_vec()));
        assert_eq!(token(&[("authorization", "Bearer abc.1")]), Some(b"abc.1".to_vec()));
        assert_eq!(token(&[("authorization", "a"), ("grpc-metadata-token", "b")]), Some(b"b".to_vec()));
        assert_eq!(token(&[("token", "b")]), None);
        assert!(of(&[("grpc-metadata-hasleader", "true")]).expect("valid").require_leader);
        assert!(of(&[("grpc-timeout", "0S")]).expect("valid").deadline().is_none());
        assert!(of(&[("grpc-timeout", "5S")]).expect("valid").deadline().is_some());
        for wrong in ["5", "S", "5x", "1.5S", ""] {
            let rejection = of(&[("grpc-timeout", wrong)]).expect_err(wrong);
            assert_eq!(
                rejection,
                Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {wrong}"))
            );
        }
    }
}
