//! What a request to a peer URL leads to.

use std::sync::Arc;

use bytes::Bytes;
use front::http::{HttpAnswer, HttpRequest};
use front::tls::Shown;
use http::request::Parts;
use hyper::body::{Body, Incoming};

use crate::admission::{Wish, check_caller, check_message};
use crate::codec::{StreamKind, message, within};
use crate::outlet::Compression;
use crate::peer::Peer;
use crate::refusals::Refusal;
use crate::server::{HEAD_TIMEOUT, Server};
use crate::{Error, body, headers, probe, snapshot};

const STREAMS: &str = "/raft/stream/";

/// Of a request outside `/raft`, as etcd has it for leases.
const PAGE_BYTES_MAX: usize = 64 << 10;

/// What is known of a connection.
pub(crate) struct Caller {
    pub(crate) secure: bool,
    pub(crate) shown: Option<Shown>,
}

/// A stream that was granted.
pub(crate) struct Stream {
    pub(crate) peer: Arc<Peer>,
    pub(crate) kind: StreamKind,
    pub(crate) offer: Compression,
}

pub(crate) enum Outcome {
    Answer(HttpAnswer),
    Stream(Stream),
}

impl Server {
    pub(crate) async fn route(&self, caller: &Caller, request: http::Request<Incoming>) -> Outcome {
        let (head, body) = request.into_parts();
        let answered = match (head.uri.path(), head.method.as_str()) {
            (probe::PATH, _) => return Outcome::Answer(probe::answer()),
            ("/raft" | snapshot::PATH, "POST") => {
                self.take(caller, &head, body).await.map(|()| HttpAnswer::text(204, ""))
            }
            ("/raft" | snapshot::PATH, _) => Ok(HttpAnswer {
                headers: vec![("Allow", "POST".to_owned())],
                ..HttpAnswer::method_not_allowed()
            }),
            (path, "GET") if path.starts_with(STREAMS) => match self.stream(caller, &head) {
                Ok(stream) => return Outcome::Stream(stream),
                Err(refusal) => Err(refusal),
            },
            (path, _) if path.starts_with(STREAMS) => Ok(HttpAnswer::method_not_allowed()),
            _ if self.is_of_another_cluster(&head) => Err(Refusal::Cluster),
            _ if self.is_crowded() => Err(Refusal::Crowded),
            _ => return Outcome::Answer(self.page(caller, &head, body).await),
        };
        let mut answer = answered.unwrap_or_else(|refusal| {
            self.note(&head, &refusal);
            refusal.answer()
        });
        answer.headers.push((headers::CLUSTER, headers::hex(self.shared.options.cluster_id)));
        answer.headers.push((headers::VERSION, self.shared.options.version.clone()));
        Outcome::Answer(answer)
    }

    fn note(&self, head: &Parts, refusal: &Refusal) {
        self.shared.refuse(headers::id(&head.headers, headers::FROM).unwrap_or_default(), refusal);
    }

    /// Pages are open to callers that name no cluster.
    fn is_of_another_cluster(&self, head: &Parts) -> bool {
        head.headers.get(headers::CLUSTER).is_some_and(|named| !named.is_empty())
            && headers::id(&head.headers, headers::CLUSTER) != Some(self.shared.options.cluster_id)
    }

    fn stream(&self, caller: &Caller, head: &Parts) -> Result<Stream, Refusal> {
        let peer = check_caller(&self.shared, &head.headers, caller.shown.as_ref(), Wish::Listen)?;
        let (name, from) = head.uri.path()[STREAMS.len()..].split_once('/').ok_or(Refusal::Path)?;
        let kind = StreamKind::ALL.into_iter().find(|kind| kind.name() == name).ok_or(Refusal::Path)?;
        if from != peer.label {
            return Err(Refusal::Sender);
        }
        if headers::id(&head.headers, headers::TO) != Some(self.shared.options.member_id) {
            return Err(Refusal::Receiver);
        }
        Ok(Stream { peer, kind, offer: compression(head, headers::OFFER) })
    }

    /// A message or a snapshot.
    async fn take(&self, caller: &Caller, head: &Parts, body: Incoming) -> Result<(), Refusal> {
        let peer = check_caller(&self.shared, &head.headers, caller.shown.as_ref(), Wish::Speak)?;
        if head.uri.path() == snapshot::PATH {
            let history = headers::range(&head.headers, headers::HISTORY).unwrap_or_default();
            return snapshot::receive(self, peer, compression(head, headers::ENCODING), history, body).await;
        }
        let bytes_max = self.shared.options.message_bytes_max();
        let announced = within(body.size_hint().upper().unwrap_or(bytes_max as u64), bytes_max)?;
        let kibibytes = u32::try_from(announced >> 10).unwrap_or(u32::MAX);
        let _room = self.room_for_messages.try_acquire_many(kibibytes).map_err(|_| Refusal::Busy)?;
        let bytes = body::whole(body, bytes_max, self.shared.options.read_timeout).await?;
        peer.received_bytes.inc_by(bytes.len() as u64);
        let dropped = self.raft.deliver(vec![check_message(&self.shared, &peer, message::decode(bytes)?)?]);
        if dropped == 0 { Ok(()) } else { Err(Refusal::Busy) }
    }

    async fn page(&self, caller: &Caller, head: &Parts, body: Incoming) -> HttpAnswer {
        let body = match body::whole(body, PAGE_BYTES_MAX, HEAD_TIMEOUT).await {
            Ok(body) => body,
            Err(error) => {
                let answer = match error {
                    Error::Malformed(_) => HttpAnswer::text(413, "request body too large\n"),
                    _ => HttpAnswer::text(400, "error reading body\n"),
                };
                self.note(head, &Refusal::Unread(error));
                return answer;
            }
        };
        let headers = head
            .headers
            .iter()
            .map(|(name, value)| (name.to_string(), Bytes::copy_from_slice(value.as_bytes())));
        let request = HttpRequest {
            method: head.method.to_string(),
            path: head.uri.path().to_owned(),
            query: head.uri.query().unwrap_or_default().to_owned(),
            headers: headers.collect(),
            body,
            secure: caller.secure,
            ..HttpRequest::default()
        };
        self.pages.page(request).await
    }
}

fn compression(head: &Parts, header: &str) -> Compression {
    let mut named = headers::text(&head.headers, header).unwrap_or_default().split(',');
    if named.any(|name| name.trim() == headers::ZSTD) { Compression::Zstd } else { Compression::None }
}
