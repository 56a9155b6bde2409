//! The thread that tells the collector.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::time::{sleep, timeout};

use crate::collector::{Collector, NotTaken};
use crate::context::Sampler;
use crate::otlp::{self, Any, AnyValue, ExportRequest, KeyValue};
use crate::queue::{Batch, Queue};
use crate::span::{Origin, Record, Tracer, Value};

/// How long the collector may take for a batch.
const PATIENCE: Duration = Duration::from_secs(10);
/// A batch that it does not take is offered again for so long, and then given up for newer ones.
const INSISTENCE: Duration = Duration::from_secs(60);
/// Between two attempts: at first, and at most.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(16));
/// What the last spans get when the member stops.
const FAREWELL: Duration = Duration::from_secs(2);
/// Between two complaints about the same.
const SILENCE: Duration = Duration::from_secs(60);

/// Where spans go, which, and what is said about where they are from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The collector's `host:port`.
    pub address: String,
    /// `service.name`.
    pub service_name: String,
    /// `service.instance.id`, if there is one.
    pub instance_id: Option<String>,
    /// How many of a million traces that begin here are followed. Callers decide about theirs.
    pub samples_per_million: u32,
}

/// Tells the collector of spans that have ended, until it is closed or dropped.
pub struct Exporter {
    queue: Arc<Queue>,
    thread: Option<JoinHandle<()>>,
}

impl Exporter {
    /// Starts its thread. Whether there is a collector is found out with the first spans.
    pub fn start(options: Options) -> io::Result<(Tracer, Exporter)> {
        let queue = Arc::<Queue>::default();
        let tracer = Tracer::new(Sampler::per_million(options.samples_per_million), Arc::clone(&queue));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        let spans = Arc::clone(&queue);
        let thread = std::thread::Builder::new()
            .name("graven-traces".to_owned())
            .spawn(move || runtime.block_on(Telling::new(options, spans).run()))?;
        Ok((tracer, Exporter { queue, thread: Some(thread) }))
    }
}

impl Drop for Exporter {
    /// Waits for the last spans to be taken, but not for long.
    fn drop(&mut self) {
        self.queue.close();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread for traces ended by a panic");
        }
    }
}

struct Telling {
    queue: Arc<Queue>,
    collector: Collector,
    resource: otlp::Resource,
    address: String,
    /// Spans that were not told since the last line about that.
    lost: u64,
    complained: Option<Instant>,
}

impl Telling {
    fn new(options: Options, queue: Arc<Queue>) -> Telling {
        let named =
            [("service.name", Some(options.service_name)), ("service.instance.id", options.instance_id)];
        let attributes =
            named.into_iter().filter_map(|(key, value)| Some(attribute(key, Value::Text(value?)))).collect();
        Telling {
            queue,
            collector: Collector::new(options.address.clone()),
            resource: otlp::Resource { attributes },
            address: options.address,
            lost: 0,
            complained: None,
        }
    }

    async fn run(mut self) {
        while let Some(Batch { spans, dropped }) = self.queue.next().await {
            self.lost += dropped;
            if dropped > 0 {
                self.complain("there are more of them than the collector takes");
            }
            let count = spans.len() as u64;
            let request = request(&self.resource, spans);
            if let Err(error) = self.offer(&request).await {
                self.lost += count;
                self.complain(&error.to_string());
                if self.queue.is_closed() {
                    return;
                }
            }
        }
    }

    /// Offers a batch until it is taken, or there is no hope.
    async fn offer(&mut self, request: &ExportRequest) -> Result<(), NotTaken> {
        let (begun, mut pause) = (Instant::now(), PAUSES.0);
        loop {
            let answer = tokio::select! {
                answer = timeout(PATIENCE, self.collector.export(request)) => answer,
                () = farewell(&self.queue) => return Err(NotTaken::Late),
            };
            let error = match answer.unwrap_or(Err(NotTaken::Late)) {
                Ok(answer) => {
                    self.note_rejected(answer);
                    return Ok(());
                }
                Err(error) => error,
            };
            if !error.may_pass() || begun.elapsed() + pause > INSISTENCE || self.queue.is_closed() {
                return Err(error);
            }
            self.complain(&error.to_string());
            // The end of the member ends the pause.
            let _ = timeout(pause, self.queue.closed()).await;
            pause = (2 * pause).min(PAUSES.1);
        }
    }

    fn note_rejected(&mut self, answer: otlp::ExportResponse) {
        if let Some(partly) = answer.partial_success.filter(|partly| partly.rejected_spans > 0) {
            self.lost += partly.rejected_spans.unsigned_abs();
            self.complain(&format!("the collector has rejected some: {}", partly.error_message));
        }
    }

    /// One line a minute: a collector that is gone is gone for every batch.
    fn complain(&mut self, error: &str) {
        if self.complained.is_some_and(|at| at.elapsed() < SILENCE) {
            return;
        }
        self.complained = Some(Instant::now());
        let lost = std::mem::take(&mut self.lost);
        tracing::warn!(address = self.address, error, lost, "traces don't reach the collector");
    }
}

/// The time is up once no more spans follow.
async fn farewell(queue: &Queue) {
    queue.closed().await;
    sleep(FAREWELL).await;
}

fn request(resource: &otlp::Resource, spans: Vec<Record>) -> ExportRequest {
    // Their times are told by the clock that others have too.
    let (now, wall) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    let nanos = |at: Instant| (wall.saturating_sub(now.saturating_duration_since(at))).as_nanos() as u64;
    let (calls, parts): (Vec<_>, Vec<_>) = spans.into_iter().partition(|span| span.origin == Origin::Call);
    let scopes = [(CALLS, calls), (PARTS, parts)];
    let scope_spans = scopes.into_iter().filter(|(_, spans)| !spans.is_empty()).map(|(name, spans)| {
        let scope = Some(otlp::Scope { name: name.to_owned() });
        otlp::ScopeSpans { scope, spans: spans.into_iter().map(|span| told(span, nanos)).collect() }
    });
    let resource_spans =
        vec![otlp::ResourceSpans { resource: Some(resource.clone()), scope_spans: scope_spans.collect() }];
    ExportRequest { resource_spans }
}

/// What etcd's spans are filed under: those of its gRPC library, and its own.
const CALLS: &str = "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc";
const PARTS: &str = "go.etcd.io/etcd";

fn told(span: Record, nanos: impl Fn(Instant) -> u64) -> otlp::Span {
    let context = span.context;
    let remote = context.parent.is_some_and(|parent| parent.remote);
    let events = span.events.into_iter().map(|event| otlp::Event {
        time_unix_nano: nanos(event.at),
        name: event.name.to_owned(),
        attributes: event
            .seconds
            .map(|seconds| attribute("seconds", Value::Double(seconds)))
            .into_iter()
            .collect(),
    });
    let status = match span.failure {
        Some(failure) => otlp::Status { message: failure.0, code: otlp::FAILED },
        None => otlp::Status::default(),
    };
    otlp::Span {
        trace_id: context.trace_id.to_vec(),
        span_id: context.span_id.to_vec(),
        trace_state: context.state,
        parent_span_id: context.parent.map(|parent| parent.span_id.to_vec()).unwrap_or_default(),
        name: span.name,
        kind: match span.origin {
            Origin::Call => otlp::Kind::Server,
            Origin::Part => otlp::Kind::Internal,
        } as i32,
        start_time_unix_nano: nanos(span.begun),
        end_time_unix_nano: nanos(span.ended),
        attributes: span.attributes.into_iter().map(|(key, value)| attribute(key, value)).collect(),
        events: events.collect(),
        status: Some(status),
        flags: u32::from(context.flags)
            | otlp::KNOWS_PARENT
            | if remote { otlp::PARENT_IS_REMOTE } else { 0 },
    }
}

fn attribute(key: &str, value: Value) -> KeyValue {
    let value = match value {
        Value::Text(text) => Any::Text(text),
        Value::Int(number) => Any::Int(number),
        Value::Bool(switch) => Any::Bool(switch),
        Value::Double(measure) => Any::Double(measure),
    };
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}
