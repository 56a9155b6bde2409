//! Spans: what a call took its time for, told to an OpenTelemetry collector over OTLP.
//!
//! ```text
//!   headers ──► Tracer::begin ──► Span ──► work, child, part, end        any thread
//!                                  └─ its last handle is dropped ──► queue (bounded) ──► Exporter, a thread ──► collector
//! ```
//!
//! Most calls have no span: nobody asked for traces, or this call is not among those that are followed. For one that has,
//! whoever works on it locks that span and nothing else. A collector that is slow or gone costs spans, never a call:
//! those that find the queue full are counted and dropped.

mod collector;
mod context;
mod exporter;
mod otlp;
mod queue;
mod span;

pub use context::is_trace_parent;
pub use exporter::{Exporter, Options};
pub use span::{Attributes, Failure, Span, Tracer, Value};
