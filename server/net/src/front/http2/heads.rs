//! The request headers that a connection's calls share. A client sends the same ones with nearly every call of a method,
//! so a call allocates nothing for them.

use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue};

use super::deframe::Encoding;
use super::request::{self, ParsedHead, Rejection};
use crate::front::call::{ClientCounter, EventLoop, Metadata, Method, start_span};
use crate::front::net::Origin;
use crate::http2::server::{Fields, REMEMBERED_HEADS};
use crate::spans::Span;

/// Methods share these places by their number, which gives Range, Put, Txn and DeleteRange one each.
const RECENT_HEADS: usize = 4;

/// The valid headers of a gRPC call, apart from its timeout.
#[derive(Clone)]
pub(super) struct Head {
    pub(super) method: Method,
    pub(super) runs_as_stream: bool,
    /// Has no span, and the deadline of the latest call.
    pub(super) metadata: RefCell<Metadata>,
    /// The encoding of request messages. Responses are not compressed.
    pub(super) encoding: Encoding,
    /// The text after `application/grpc+`, which the response repeats.
    pub(super) subtype: Box<[u8]>,
    /// Whether the messages of a stream may share DATA frames.
    pub(super) shares_frames: bool,
    /// The W3C trace context, if tracing is enabled.
    trace: Option<Box<HeaderMap>>,
    client: ClientCounter,
    /// The size of the values that the client chose.
    pub(super) bytes: usize,
}

/// The headers of one call.
pub(super) struct Request {
    pub(super) head: Rc<Head>,
    pub(super) deadline: Option<Instant>,
    pub(super) span: Option<Span>,
}

/// A head with the call's `grpc-timeout`.
pub(super) type TimedHead = (Rc<Head>, Option<Duration>);

#[derive(Default)]
pub(super) struct Heads {
    recent: [Option<Rc<Head>>; RECENT_HEADS],
    /// The requests that the numbers of `Event::RepeatedRequest` refer to.
    pub(super) remembered: [Option<TimedHead>; REMEMBERED_HEADS],
}

/// A copy of the remembered heads, for another thread.
pub(super) struct MovedHeads([Option<(Head, Option<Duration>)>; REMEMBERED_HEADS]);

impl MovedHeads {
    pub(super) fn arrive(self) -> Heads {
        let remembered = self.0.map(|known| known.map(|(head, timeout)| (Rc::new(head), timeout)));
        Heads { remembered, ..Heads::default() }
    }
}

impl Heads {
    pub(super) fn depart(&self) -> MovedHeads {
        let copy = |(head, timeout): &TimedHead| (Head::clone(head), *timeout);
        MovedHeads(self.remembered.each_ref().map(|known| known.as_ref().map(copy)))
    }

    pub(super) fn parse(
        &mut self,
        fields: &Fields,
        event_loop: &EventLoop,
        origin: &Origin,
    ) -> Result<TimedHead, Rejection> {
        let parsed = request::parse(fields.iter(), &*event_loop.services, origin.serves.tag)?;
        let recent = &mut self.recent[parsed.method as usize % RECENT_HEADS];
        let head = match recent {
            Some(head) if head.trace.is_none() && head.matches(&parsed) => head,
            _ => recent.insert(Rc::new(Head::new(&parsed, fields, event_loop)?)),
        };
        Ok((head.clone(), parsed.timeout))
    }
}

impl Head {
    fn new(parsed: &ParsedHead<'_>, fields: &Fields, event_loop: &EventLoop) -> Result<Head, Rejection> {
        let value = |bytes: Option<&[u8]>| HeaderValue::from_bytes(bytes?).ok();
        let metadata = Metadata {
            token: value(parsed.token),
            authorization: value(parsed.authorization),
            client_api_version: value(parsed.client_api_version),
            require_leader: parsed.require_leader,
            from_gateway: parsed.from_gateway,
            extension: parsed.extension,
            accepts_learner: parsed.accepts_learner,
            ..Metadata::default()
        };
        let trace = event_loop.options.tracer.as_ref().filter(|_| parsed.extension.is_none()).map(|_| {
            let header =
                |name| Some((http::HeaderName::from_static(name), value(fields.get(name.as_bytes()))?));
            Box::new(["traceparent", "tracestate"].into_iter().filter_map(header).collect::<HeaderMap>())
        });
        let values = [parsed.token, parsed.authorization, parsed.client_api_version, Some(parsed.subtype)];
        let traced = trace.iter().flat_map(|trace| trace.values()).map(HeaderValue::as_bytes);
        Ok(Head {
            method: parsed.method,
            runs_as_stream: parsed.method.runs_as_stream(),
            encoding: parsed.encoding,
            subtype: parsed.subtype.into(),
            shares_frames: limits_small_frames(parsed.user_agent),
            client: ClientCounter::new(&metadata, &event_loop.counters)?,
            bytes: values.into_iter().flatten().chain(traced).map(<[u8]>::len).sum(),
            metadata: metadata.into(),
            trace,
        })
    }

    fn matches(&self, parsed: &ParsedHead<'_>) -> bool {
        let same = |known: &Option<HeaderValue>, value| known.as_ref().map(HeaderValue::as_bytes) == value;
        let metadata = self.metadata.borrow();
        (self.method, self.encoding, &*self.subtype) == (parsed.method, parsed.encoding, parsed.subtype)
            && (metadata.require_leader, metadata.from_gateway)
                == (parsed.require_leader, parsed.from_gateway)
            && (!self.runs_as_stream || self.shares_frames == limits_small_frames(parsed.user_agent))
            && metadata.extension == parsed.extension
            && metadata.accepts_learner == parsed.accepts_learner
            && same(&metadata.token, parsed.token)
            && same(&metadata.authorization, parsed.authorization)
            && same(&metadata.client_api_version, parsed.client_api_version)
    }
}

/// Whether the client is known to use the h2 crate. That closes a whole connection on which too many small DATA frames
/// are unread, about ten thousand with tonic, which one paused watch would cause. These clients accept any frames.
fn limits_small_frames(user_agent: &[u8]) -> bool {
    let uses_h2 = |product: &[u8]| product.starts_with(b"tonic/") || product.starts_with(b"graven-proxy/");
    user_agent.split(|byte| *byte == b' ').any(uses_h2)
}

impl Request {
    /// Counts the request, and starts its span if it is sampled.
    #[inline]
    pub(super) fn start(
        (head, timeout): TimedHead,
        event_loop: &EventLoop,
        origin: &Origin,
        now: Instant,
    ) -> Request {
        head.client.count(event_loop.id, head.method.kind().is_stream());
        let span = match (&head.trace, &event_loop.options.tracer) {
            (Some(trace), Some(tracer)) => {
                start_span(tracer, head.method, trace, origin.local_address.as_ref(), now)
            }
            _ => None,
        };
        Request { head, deadline: timeout.map(|timeout| now + timeout), span }
    }

    /// The call's metadata. That of a traced call is a copy, which `traced` holds.
    #[inline]
    pub(super) fn metadata<'r>(
        &'r self,
        traced: &'r mut Option<Box<RefCell<Metadata>>>,
    ) -> Ref<'r, Metadata> {
        let shared = &self.head.metadata;
        shared.borrow_mut().deadline = self.deadline;
        let Some(span) = &self.span else { return shared.borrow() };
        let own = Metadata { span: Some(span.clone()), ..shared.borrow().clone() };
        RefCell::borrow(traced.insert(Box::new(RefCell::new(own))))
    }
}
