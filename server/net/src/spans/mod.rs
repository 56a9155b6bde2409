//! Request traces, exported to an OpenTelemetry collector over OTLP.
//!
//! ```text
//!   headers --> Tracer::begin --> Span (any thread) --end or last drop--> bounded queue --> Exporter --> collector
//! ```
//!
//! Most calls have no span, because tracing is off or the call is not sampled. Updating a span locks only that span. A
//! slow or unreachable collector never delays a call: spans that find the queue full are counted and dropped.

mod exporter;

use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime};

pub use exporter::{Exporter, Options};
use http::HeaderMap;
pub use opentelemetry::Value;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{SpanBuilder, SpanKind, Status, TraceContextExt, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};

/// Text attributes are truncated to this size, which bounds the queue's memory.
const MAX_TEXT_BYTES: usize = 1 << 10;
/// A longer `tracestate` is not propagated, which the standard allows.
const MAX_HEADER_BYTES: usize = 512;
const MILLION: u32 = 1_000_000;

/// The instrumentation scopes that etcd uses.
const GRPC_SCOPE: &str = "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc";
const ETCD_SCOPE: &str = "go.etcd.io/etcd";

/// The attributes of a span.
pub type Attributes = Vec<(&'static str, Value)>;

/// An attribute of user bytes, truncated to 1 KiB. Invalid UTF-8 is replaced, because the collector would reject the
/// whole batch.
pub fn text_value(bytes: &[u8]) -> Value {
    let mut text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT_BYTES)]).into_owned();
    if bytes.len() > MAX_TEXT_BYTES {
        text.push_str("...");
    }
    text.into()
}

/// Starts the spans of calls.
#[derive(Clone, Debug)]
pub struct Tracer {
    calls: SdkTracer,
    /// For the work inside a call.
    work: SdkTracer,
    samples_per_million: u32,
}

impl Tracer {
    /// The provider must sample every span.
    fn new(provider: &SdkTracerProvider, samples_per_million: u32) -> Tracer {
        Tracer { calls: provider.tracer(GRPC_SCOPE), work: provider.tracer(ETCD_SCOPE), samples_per_million }
    }

    /// Starts the span of a call with these request headers at time `at`, if its trace is sampled.
    pub fn begin(
        &self,
        headers: &HeaderMap,
        at: Instant,
        describe: impl FnOnce() -> (String, Attributes),
    ) -> Option<Span> {
        let parent = self.sample(headers)?;
        let (name, attributes) = describe();
        let builder = builder(name, attributes, at).with_kind(SpanKind::Server);
        Some(Span::new(builder.start_with_context(&self.calls, &parent), self.work.clone(), at))
    }

    /// Returns the parent of a sampled call. The SDK's own samplers decide only after a span has been described.
    fn sample(&self, headers: &HeaderMap) -> Option<Context> {
        let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
        let is_sampled = match parent.has_active_span() {
            true => parent.span().span_context().is_sampled(),
            false => rand::random_range(0..MILLION) < self.samples_per_million,
        };
        is_sampled.then_some(parent)
    }
}

struct Headers<'h>(&'h HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.to_str().ok().filter(|value| value.len() <= MAX_HEADER_BYTES)
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// A handle to a span, which any number of threads may update. The span ends at the latest with its last handle.
#[derive(Clone, Debug)]
pub struct Span(Arc<SpanState>);

#[derive(Debug)]
struct SpanState {
    /// The child span for the call's operation. It is dropped first, so that it ends first.
    operation: OnceLock<Span>,
    /// Owns the SDK's span, and its lock.
    context: Context,
    children: SdkTracer,
    started: Instant,
}

impl Span {
    fn new(span: opentelemetry_sdk::trace::Span, children: SdkTracer, started: Instant) -> Span {
        let context = Context::new().with_span(span);
        Span(Arc::new(SpanState { operation: OnceLock::new(), context, children, started }))
    }

    /// Starts a child span.
    pub fn child(&self, name: &str, attributes: Attributes) -> Span {
        let (SpanState { context, children, .. }, now) = (&*self.0, Instant::now());
        let span = builder(name.to_owned(), attributes, now).start_with_context(children, context);
        Span::new(span, children.clone(), now)
    }

    /// Starts the child span for the call's operation, such as `put`. It ends with this span. Later calls do nothing.
    pub fn begin_operation(&self, name: &str, attributes: Attributes) {
        self.0.operation.get_or_init(|| self.child(name, attributes));
    }

    /// The span that [`Span::begin_operation`] started.
    pub fn operation(&self) -> Option<&Span> {
        self.0.operation.get()
    }

    /// Records a phase of the work as an event with its duration.
    pub fn record_phase(&self, name: &'static str, from: Instant, to: Instant) {
        let [from, to] = [from, to].map(|at| at.max(self.0.started));
        let seconds = KeyValue::new("seconds", to.saturating_duration_since(from).as_secs_f64());
        self.0.context.span().add_event_with_timestamp(name, wall_time(to), vec![seconds]);
    }

    /// Records an event.
    pub fn event(&self, name: &'static str, at: Instant) {
        self.0.context.span().add_event_with_timestamp(name, wall_time(at), Vec::new());
    }

    /// Ends the span now. The message of a server error marks it as failed. Later updates are ignored.
    pub fn end(&self, attributes: Attributes, failure: Option<String>) {
        if let Some(operation) = self.operation() {
            operation.end(Vec::new(), None);
        }
        let span = self.0.context.span();
        span.set_attributes(key_values(attributes));
        span.set_status(failure.map_or(Status::Unset, Status::error));
        span.end();
    }
}

fn builder(name: String, attributes: Attributes, at: Instant) -> SpanBuilder {
    SpanBuilder::from_name(name).with_attributes(key_values(attributes)).with_start_time(wall_time(at))
}

fn key_values(attributes: Attributes) -> impl Iterator<Item = KeyValue> {
    attributes.into_iter().map(|(key, value)| KeyValue::new(key, value))
}

fn wall_time(at: Instant) -> SystemTime {
    SystemTime::now() - at.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331";

    fn sample(samples_per_million: u32, parent: &str, state: &str) -> Option<String> {
        let headers = [("traceparent", parent), ("tracestate", state)];
        let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        let tracer = Tracer::new(&SdkTracerProvider::builder().build(), samples_per_million);
        let parent = tracer.sample(&HeaderMap::from_iter(headers))?;
        Some(parent.span().span_context().trace_state().header())
    }

    #[test]
    fn follows_the_parent_flag_and_samples_root_traces_by_rate() {
        for rate in [0, MILLION] {
            assert_eq!(sample(rate, &format!("00-{IDS}-01"), "vendor=1").unwrap(), "vendor=1");
            assert_eq!(sample(rate, &format!("01-{IDS}-09-later"), &"a=1,".repeat(200)).unwrap(), "");
            assert_eq!(sample(rate, &format!("00-{IDS}-00"), ""), None);
            let no_trace = format!("00-{}-b7ad6b7169203331-01", "0".repeat(32));
            for invalid in ["", "00", &format!("ff-{IDS}-01"), &format!("00-{IDS}-01-more"), &no_trace] {
                assert_eq!(sample(rate, invalid, "").is_some(), rate > 0, "{invalid}");
            }
        }
    }
}
