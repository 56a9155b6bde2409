//! Routes the requests to a peer URL.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::request::Parts;
use hyper::body::{Body, Incoming};
use net::front::http::{HttpRequest, HttpResponse, OwnNames};
use net::front::tls::PeerCertificate;

use super::authorization::{Access, check_caller};
use super::{HEADER_TIMEOUT, Server};
use crate::codec::{StreamKind, check_size, message};
use crate::error::Error;
use crate::peer::Peer;
use crate::rejection::Rejection;
use crate::shared::check_message;
use crate::stream_writer::Compression;
use crate::tasks::probe;
use crate::timeouts::{AdaptiveTimeout, MAX_SILENT_TIMEOUTS, timeout_for_bytes};
use crate::{body, headers, snapshot};

const STREAMS: &str = "/raft/stream/";

/// For requests outside `/raft`; etcd's limit for lease requests.
const MAX_HANDLER_BODY_BYTES: usize = 64 << 10;

/// Of the name of a stored form, in a log line.
const MAX_FORM_CHARS: usize = 64;

pub(crate) struct Caller {
    pub(crate) secure: bool,
    pub(crate) certificate: Option<PeerCertificate>,
}

pub(crate) struct Stream {
    pub(crate) peer: Arc<Peer>,
    pub(crate) kind: StreamKind,
    pub(crate) compression: Compression,
    /// The peer can read a compressed stream.
    pub(crate) accepts_blocks: bool,
}

pub(crate) enum Outcome {
    Response(HttpResponse),
    Stream(Stream),
}

impl Server {
    pub(crate) async fn route(&self, caller: &Caller, request: http::Request<Incoming>) -> Outcome {
        let (head, body) = request.into_parts();
        let request = without_body(&head, caller.secure);
        if let Err(page) = OwnNames::default().check_if_browser(&request) {
            return Outcome::Response(page.response());
        }
        let result = match (head.uri.path(), head.method.as_str()) {
            (probe::PATH, _) => return Outcome::Response(probe::response()),
            ("/raft" | snapshot::PATH, "POST") => {
                self.receive(caller, &head, body).await.map(|()| HttpResponse::text(204, ""))
            }
            ("/raft" | snapshot::PATH, _) => Ok(HttpResponse {
                headers: vec![("Allow", "POST".to_owned())],
                ..HttpResponse::method_not_allowed()
            }),
            (snapshot::PROGRESS_PATH, "GET") => {
                let peer =
                    check_caller(&self.shared, &head.headers, caller.certificate.as_ref(), Access::Post);
                peer.map(|peer| self.current_reception.progress(peer.id))
            }
            (path, "GET") if path.starts_with(STREAMS) => match self.stream(caller, &head) {
                Ok(stream) => return Outcome::Stream(stream),
                Err(rejection) => Err(rejection),
            },
            (path, _) if path.starts_with(STREAMS) => Ok(HttpResponse::method_not_allowed()),
            _ if self.is_of_another_cluster(&head) => Err(Rejection::Cluster),
            _ if self.is_low_on_connections() => Err(Rejection::TooManyConnections),
            _ => return Outcome::Response(self.handle_other(request, &head, body).await),
        };
        let mut response = result.unwrap_or_else(|rejection| {
            self.record_rejection(&head, &rejection);
            rejection.response()
        });
        response.headers.push((headers::CLUSTER, headers::hex(self.shared.options.cluster_id)));
        response.headers.push((headers::VERSION, self.shared.options.version.clone()));
        Outcome::Response(response)
    }

    fn record_rejection(&self, head: &Parts, rejection: &Rejection) {
        let from = headers::id(&head.headers, headers::FROM).unwrap_or_default();
        self.shared.record_rejection(from, rejection, Some(&head.headers));
    }

    /// Endpoints outside `/raft` accept callers that send no cluster ID.
    fn is_of_another_cluster(&self, head: &Parts) -> bool {
        head.headers.get(headers::CLUSTER).is_some_and(|named| !named.is_empty())
            && headers::id(&head.headers, headers::CLUSTER) != Some(self.shared.options.cluster_id)
    }

    fn stream(&self, caller: &Caller, head: &Parts) -> Result<Stream, Rejection> {
        let peer = check_caller(&self.shared, &head.headers, caller.certificate.as_ref(), Access::Stream)?;
        let (name, from) = head.uri.path()[STREAMS.len()..].split_once('/').ok_or(Rejection::Path)?;
        let kind = StreamKind::ALL.into_iter().find(|kind| kind.name() == name).ok_or(Rejection::Path)?;
        if from != peer.label {
            return Err(Rejection::Sender);
        }
        if headers::id(&head.headers, headers::TO) != Some(self.shared.options.member_id) {
            return Err(Rejection::Receiver);
        }
        let compression = match self.shared.options.compression.is_some() {
            true => compression(head, headers::ACCEPT_COMPRESSION),
            false => Compression::None,
        };
        let accepts_blocks = headers::has_stream_compression(&head.headers);
        Ok(Stream { peer, kind, compression, accepts_blocks })
    }

    async fn receive(&self, caller: &Caller, head: &Parts, body: Incoming) -> Result<(), Rejection> {
        let peer = check_caller(&self.shared, &head.headers, caller.certificate.as_ref(), Access::Post)?;
        let timeout = self.shared.options.read_timeout;
        if head.uri.path() == snapshot::PATH {
            // This member may have restarted with other flags since the sender chose the form.
            let own_form = self.shared.options.stored_form.as_deref();
            if let Some(form) =
                headers::text(&head.headers, headers::STORED_FORM).filter(|form| Some(*form) != own_form)
            {
                return Err(Rejection::StoredForm(form.chars().take(MAX_FORM_CHARS).collect()));
            }
            let history = headers::range(&head.headers, headers::HISTORY).unwrap_or_default();
            let reception = self.current_reception.take(peer.id, timeout, Instant::now())?;
            let encoding = compression(head, headers::ENCODING);
            return snapshot::receive(&self.shared, &self.raft, reception, peer, encoding, history, body)
                .await;
        }
        let max_bytes = self.shared.options.max_message_bytes();
        let declared = check_size(body.size_hint().upper().unwrap_or(max_bytes as u64), max_bytes)?;
        let kibibytes = u32::try_from(declared >> 10).unwrap_or(u32::MAX);
        let _reservation = self.message_budget.try_acquire_many(kibibytes).map_err(|_| Rejection::Busy)?;
        let read = body::read_to_end(body, max_bytes, timeout.saturating_mul(MAX_SILENT_TIMEOUTS));
        // No sender waits longer.
        let limit = timeout_for_bytes(AdaptiveTimeout::max(timeout), declared);
        let bytes = tokio::time::timeout(limit, read).await.map_err(Error::from)??;
        peer.received_bytes.inc_by(bytes.len() as u64);
        peer.set_accepts_stored_form(self.shared.is_own_stored_form(&head.headers));
        let dropped = self.raft.deliver(vec![check_message(&self.shared, &peer, message::decode(bytes)?)?]);
        if dropped == 0 { Ok(()) } else { Err(Rejection::Busy) }
    }

    async fn handle_other(&self, request: HttpRequest, head: &Parts, body: Incoming) -> HttpResponse {
        let body = match body::read_all(body, MAX_HANDLER_BODY_BYTES, HEADER_TIMEOUT).await {
            Ok(body) => body,
            Err(error) => {
                let response = match error {
                    Error::Malformed(_) => HttpResponse::text(413, "request body too large\n"),
                    _ => HttpResponse::text(400, "error reading body\n"),
                };
                self.record_rejection(head, &Rejection::ReadFailed(error));
                return response;
            }
        };
        self.handler.page(HttpRequest { body, ..request }).await
    }
}

pub(super) fn without_body(head: &Parts, secure: bool) -> HttpRequest {
    let copy = |value: &http::HeaderValue| Bytes::copy_from_slice(value.as_bytes());
    HttpRequest {
        method: head.method.to_string(),
        path: head.uri.path().to_owned(),
        query: head.uri.query().unwrap_or_default().to_owned(),
        headers: head.headers.iter().map(|(name, value)| (name.to_string(), copy(value))).collect(),
        secure,
        ..HttpRequest::default()
    }
}

fn compression(head: &Parts, header: &str) -> Compression {
    let mut named = headers::text(&head.headers, header).unwrap_or_default().split(',');
    if named.any(|name| name.trim() == headers::ZSTD) { Compression::Zstd } else { Compression::None }
}
