//! Text formats: Prometheus' metrics, and Go's syntax for strings, numbers and durations, which etcd's flags and
//! output use.

mod duration;
mod log_limit;
mod metrics;
mod number;
mod progress;
mod quote;
mod redact;

pub use duration::{format_duration, parse_duration, since_epoch};
pub use log_limit::LogRateLimiter;
pub use metrics::{Series, metric_value};
pub use number::{byte_size, count, parse_bool, parse_int, parse_uint};
pub use progress::{Counted, Progress, ProgressReport};
pub use quote::{quote, unquote};
pub use redact::redact_passwords;
