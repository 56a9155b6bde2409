//! The queue of finished spans, and the thread that exports them to the collector.
//!
//! The SDK's own batch processor is not used: it starts a thread that `threads` does not own, and aborts if it cannot.

use std::io;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::threads::{self, lock};
use hyper_util::rt::TokioIo;
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{RetryPolicy, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, Span, SpanData, SpanExporter, SpanProcessor};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use super::Tracer;
use crate::dial;

/// The default of OpenTelemetry's own exporters.
const MAX_QUEUED_SPANS: usize = 2048;
const MAX_BATCH_SPANS: usize = 512;
/// How long the first span of a batch waits for more.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// A batch is retried for this long, and then dropped.
const MAX_RETRY_TIME: Duration = Duration::from_secs(10);
/// Includes the retries, and time for the last of them.
const EXPORT_TIMEOUT: Duration = MAX_RETRY_TIME.saturating_mul(2);
/// Time to export the last spans at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
/// The minimum time between two warnings, because an unreachable collector fails every batch.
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
    queue: Queue,
    thread: Option<JoinHandle<()>>,
}

impl Exporter {
    /// Starts the export thread. It connects to the collector when the first spans arrive.
    pub fn start(options: Options) -> io::Result<(Tracer, Exporter)> {
        let queue = Queue::default();
        let tracer = queue.tracer(options.samples_per_million);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        let collector = {
            let _inside = runtime.enter();
            collector(&options)?
        };
        let spans = queue.clone();
        let thread = threads::spawn(threads::Kind::Cluster, move || {
            runtime.block_on(export_all(&spans, &collector, &options.address));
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

/// OTLP over gRPC, without TLS.
fn collector(options: &Options) -> io::Result<opentelemetry_otlp::SpanExporter> {
    let address = options.address.clone();
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| {
        let text = format!("--distributed-tracing-address {address:?} is no valid host:port");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })?;
    let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let address = address.clone();
        async move { dial::connect(&address).await.map(TokioIo::new) }
    }));
    let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic().with_channel(channel);
    let retries = RetryPolicy::recommended().with_max_retries(usize::MAX);
    let builder = builder.with_retry_policy(retries).with_timeout(MAX_RETRY_TIME);
    let mut collector = builder.build().map_err(io::Error::other)?;
    let resource = Resource::builder_empty()
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_service_name(options.service_name.clone())
        .with_attributes(options.instance_id.clone().map(|id| KeyValue::new("service.instance.id", id)));
    collector.set_resource(&resource.build());
    Ok(collector)
}

async fn export_all(queue: &Queue, collector: &impl SpanExporter, address: &str) {
    let (mut lost, mut last_warning) = (0, None::<Instant>);
    while let Some(Batch { spans, dropped }) = queue.next().await {
        let count = spans.len();
        let failure = tokio::select! {
            result = timeout(EXPORT_TIMEOUT, collector.export(spans)) => match result {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(_) => Some("the export timed out".to_owned()),
            },
            () = queue.grace_expired() => Some("the member stops".to_owned()),
        };
        lost += dropped + if failure.is_some() { count } else { 0 };
        if lost > 0 && last_warning.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            let error = failure.as_deref().unwrap_or("the collector was too slow or unreachable");
            tracing::warn!(address, error, lost, "failed to export traces");
            (lost, last_warning) = (0, Some(Instant::now()));
        }
        if failure.is_some() && lock(&queue.state).closed {
            return;
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Queue {
    state: Arc<Mutex<QueueState>>,
    /// Notified for the first span, for a full batch, and on close. The receiver rechecks the state.
    notify: Arc<Notify>,
}

#[derive(Debug, Default)]
struct QueueState {
    spans: Vec<SpanData>,
    dropped: usize,
    closed: bool,
}

struct Batch {
    spans: Vec<SpanData>,
    /// Spans dropped since the previous batch because the queue was full.
    dropped: usize,
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    /// Never waits for the collector: drops the span if the queue is full or closed.
    fn on_end(&self, span: SpanData) {
        let mut state = lock(&self.state);
        if state.closed || state.spans.len() == MAX_QUEUED_SPANS {
            state.dropped += 1;
            return;
        }
        state.spans.push(span);
        let count = state.spans.len();
        drop(state);
        if count == 1 || count == MAX_BATCH_SPANS {
            self.notify.notify_one();
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

impl Queue {
    /// A tracer whose spans end in this queue.
    fn tracer(&self, samples_per_million: u32) -> Tracer {
        let provider = SdkTracerProvider::builder().with_sampler(Sampler::AlwaysOn);
        Tracer::new(&provider.with_span_processor(self.clone()).build(), samples_per_million)
    }

    fn close(&self) {
        lock(&self.state).closed = true;
        self.notify.notify_one();
    }

    async fn grace_expired(&self) {
        self.wait_for_spans(usize::MAX).await;
        sleep(SHUTDOWN_GRACE).await;
    }

    /// Returns a batch when it is full or `BATCH_DELAY` has passed. Returns `None` when the queue is closed and empty.
    async fn next(&self) -> Option<Batch> {
        self.wait_for_spans(1).await;
        // A timeout only means a smaller batch.
        let _ = timeout(BATCH_DELAY, self.wait_for_spans(MAX_BATCH_SPANS)).await;
        let mut state = lock(&self.state);
        let count = state.spans.len().min(MAX_BATCH_SPANS);
        let spans = state.spans.drain(..count).collect();
        (count > 0).then(|| Batch { spans, dropped: std::mem::take(&mut state.dropped) })
    }

    /// Also returns when the queue is closed.
    async fn wait_for_spans(&self, count: usize) {
        let must_wait = |state: &QueueState| state.spans.len() < count && !state.closed;
        while must_wait(&lock(&self.state)) {
            self.notify.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_is_no_uri_is_rejected_with_its_flag() {
        let address = "my collector:4317".to_owned();
        let options =
            Options { address, service_name: "etcd".to_owned(), instance_id: None, samples_per_million: 0 };
        let error = Exporter::start(options).map(drop).unwrap_err().to_string();
        assert!(error.starts_with("--distributed-tracing-address \"my collector:4317\""), "{error}");
    }

    #[tokio::test]
    async fn drops_and_counts_spans_when_full() {
        let queue = Queue::default();
        let tracer = queue.tracer(1_000_000);
        for _ in 0..MAX_QUEUED_SPANS + 10 {
            drop(tracer.begin(&http::HeaderMap::new(), Instant::now(), || ("call".to_owned(), Vec::new())));
        }
        queue.close();
        let mut batches = Vec::new();
        while let Some(batch) = queue.next().await {
            batches.push((batch.spans.len(), batch.dropped));
        }
        assert_eq!(
            batches,
            [(MAX_BATCH_SPANS, 10), (MAX_BATCH_SPANS, 0), (MAX_BATCH_SPANS, 0), (MAX_BATCH_SPANS, 0)]
        );
    }
}
