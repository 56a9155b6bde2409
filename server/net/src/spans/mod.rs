//! Request traces, exported to an OpenTelemetry collector over OTLP.
//!
//! ```text
//!   headers --> Tracer::begin --> Span (any thread) --end or last drop--> bounded queue --> Exporter --> collector
//! ```
//!
//! Most calls have no span, because tracing is off or the call is not sampled. Updating a span locks only that span. A
//! slow or unreachable collector never delays a call: spans that find the queue full are counted and dropped.

mod collector;
mod context;
mod exporter;
mod otlp;
mod queue;
mod record;
mod span;

pub use context::is_trace_parent;
pub use exporter::{Exporter, Options};
pub use record::{Attributes, Failure, Value};
pub use span::{Span, Tracer};
