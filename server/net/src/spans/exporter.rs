//! The thread that exports spans to the collector.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base::threads;
use tokio::time::{sleep, timeout};

use crate::spans::collector::{Collector, ExportError};
use crate::spans::context::Sampler;
use crate::spans::otlp::{self, Any, AnyValue, ExportRequest, KeyValue};
use crate::spans::queue::{Batch, Queue};
use crate::spans::record::{Origin, Record, Value};
use crate::spans::span::Tracer;

const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// A batch is retried for this long, and then dropped.
const MAX_RETRY_TIME: Duration = Duration::from_secs(60);
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(16);
/// Time to export the last spans at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The configuration of tracing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The collector's `host:port`.
    pub address: String,
    /// `service.name`.
    pub service_name: String,
    /// `service.instance.id`, if there is one.
    pub instance_id: Option<String>,
    /// The sampling rate for root traces. A trace with a remote parent follows the parent's flag.
    pub samples_per_million: u32,
}

/// Exports finished spans until it is dropped.
pub struct Exporter {
    queue: Arc<Queue>,
    thread: Option<JoinHandle<()>>,
}

impl Exporter {
    /// Starts the export thread. It connects to the collector when the first spans arrive.
    pub fn start(options: Options) -> io::Result<(Tracer, Exporter)> {
        let queue = Arc::<Queue>::default();
        let tracer = Tracer::new(Sampler::per_million(options.samples_per_million), Arc::clone(&queue));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        let spans = Arc::clone(&queue);
        let thread = threads::spawn(threads::Kind::Cluster, move || {
            runtime.block_on(ExportTask::new(options, spans).run())
        })?;
        Ok((tracer, Exporter { queue, thread: Some(thread) }))
    }
}

impl Drop for Exporter {
    /// Waits up to two seconds for the last spans to be exported.
    fn drop(&mut self) {
        self.queue.close();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the trace export thread panicked");
        }
    }
}

struct ExportTask {
    queue: Arc<Queue>,
    collector: Collector,
    resource: otlp::Resource,
    address: String,
    /// Spans lost since the last warning.
    lost: u64,
    last_warning: Option<Instant>,
}

impl ExportTask {
    fn new(options: Options, queue: Arc<Queue>) -> ExportTask {
        let named =
            [("service.name", Some(options.service_name)), ("service.instance.id", options.instance_id)];
        let attributes =
            named.into_iter().filter_map(|(key, value)| Some(attribute(key, Value::Text(value?)))).collect();
        ExportTask {
            queue,
            collector: Collector::new(options.address.clone()),
            resource: otlp::Resource { attributes },
            address: options.address,
            lost: 0,
            last_warning: None,
        }
    }

    async fn run(mut self) {
        while let Some(Batch { spans, dropped }) = self.queue.next().await {
            self.lost += dropped;
            if dropped > 0 {
                self.warn("the span queue is full");
            }
            let count = spans.len() as u64;
            let request = request(&self.resource, spans);
            if let Err(error) = self.export_with_retry(&request).await {
                self.lost += count;
                self.warn(&error.to_string());
                if self.queue.is_closed() {
                    return;
                }
            }
        }
    }

    /// Retries until the export succeeds, the error is permanent, or the time is up.
    async fn export_with_retry(&mut self, request: &ExportRequest) -> Result<(), ExportError> {
        let (started, mut backoff) = (Instant::now(), INITIAL_BACKOFF);
        loop {
            let response = tokio::select! {
                response = timeout(EXPORT_TIMEOUT, self.collector.export(request)) => response,
                () = shutdown_grace_expired(&self.queue) => return Err(ExportError::Timeout),
            };
            let error = match response.unwrap_or(Err(ExportError::Timeout)) {
                Ok(response) => {
                    self.note_rejected(response);
                    return Ok(());
                }
                Err(error) => error,
            };
            if !error.is_retryable() || started.elapsed() + backoff > MAX_RETRY_TIME || self.queue.is_closed()
            {
                return Err(error);
            }
            self.warn(&error.to_string());
            // A shutdown interrupts the backoff.
            let _ = timeout(backoff, self.queue.closed()).await;
            backoff = (2 * backoff).min(MAX_BACKOFF);
        }
    }

    fn note_rejected(&mut self, response: otlp::ExportResponse) {
        if let Some(partial) = response.partial_success.filter(|partial| partial.rejected_spans > 0) {
            self.lost += partial.rejected_spans.unsigned_abs();
            self.warn(&format!("the collector rejected some spans: {}", partial.error_message));
        }
    }

    /// Logs at most one line per minute, because an unreachable collector fails every batch.
    fn warn(&mut self, error: &str) {
        if self.last_warning.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        self.last_warning = Some(Instant::now());
        let lost = std::mem::take(&mut self.lost);
        tracing::warn!(address = self.address, error, lost, "failed to export traces");
    }
}

async fn shutdown_grace_expired(queue: &Queue) {
    queue.closed().await;
    sleep(SHUTDOWN_GRACE).await;
}

fn request(resource: &otlp::Resource, spans: Vec<Record>) -> ExportRequest {
    // Convert monotonic times to wall-clock times.
    let (now, wall) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    let nanos = |at: Instant| (wall.saturating_sub(now.saturating_duration_since(at))).as_nanos() as u64;
    let (calls, internal): (Vec<_>, Vec<_>) = spans.into_iter().partition(|span| span.origin == Origin::Call);
    let scopes = [(GRPC_SCOPE, calls), (ETCD_SCOPE, internal)];
    let scope_spans = scopes.into_iter().filter(|(_, spans)| !spans.is_empty()).map(|(name, spans)| {
        let scope = Some(otlp::Scope { name: name.to_owned() });
        otlp::ScopeSpans { scope, spans: spans.into_iter().map(|span| to_otlp(span, nanos)).collect() }
    });
    let resource_spans =
        vec![otlp::ResourceSpans { resource: Some(resource.clone()), scope_spans: scope_spans.collect() }];
    ExportRequest { resource_spans }
}

/// The instrumentation scopes that etcd uses.
const GRPC_SCOPE: &str = "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc";
const ETCD_SCOPE: &str = "go.etcd.io/etcd";

fn to_otlp(span: Record, nanos: impl Fn(Instant) -> u64) -> otlp::Span {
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
            Origin::Internal => otlp::Kind::Internal,
        } as i32,
        start_time_unix_nano: nanos(span.started),
        end_time_unix_nano: nanos(span.ended),
        attributes: span.attributes.into_iter().map(|(key, value)| attribute(key, value)).collect(),
        events: events.collect(),
        status: Some(status),
        flags: u32::from(context.flags)
            | otlp::HAS_IS_REMOTE
            | if remote { otlp::PARENT_IS_REMOTE } else { 0 },
    }
}

fn attribute(key: &str, value: Value) -> KeyValue {
    let value = match value {
        Value::Text(text) => Any::Text(text),
        Value::Int(number) => Any::Int(number),
        Value::Bool(flag) => Any::Bool(flag),
        Value::Double(number) => Any::Double(number),
    };
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}
