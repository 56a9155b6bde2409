//! Logging in etcd's format: one JSON object a line, with `level`, `ts`, `caller`, `msg` and further fields.

pub(crate) mod events;
mod journal;
mod line;
pub(crate) mod queue;
pub(crate) mod rotated;
mod sinks;

use std::cell::Cell;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::SystemTime;

use features::usage;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

pub(crate) use self::line::timestamp;
use self::line::{Fields, Line};
use self::queue::Queue;
pub(crate) use self::sinks::check_writable;
use crate::config::{LogFormat, LogOutput, Logging};

/// Gets the warnings and errors, whatever the level of the log.
static RECORD: OnceLock<Arc<usage::DiagnosticRecord>> = OnceLock::new();

thread_local! {
    static IS_MUTED: Cell<bool> = const { Cell::new(false) };
}

/// Adds this process's warnings and errors to `record` from now on.
pub(crate) fn record_warnings(record: Arc<usage::DiagnosticRecord>) {
    RECORD.get_or_init(|| record);
}

/// Discards what `work` logs on this thread.
pub(crate) fn muted<T>(work: impl FnOnce() -> T) -> T {
    IS_MUTED.set(true);
    let result = work();
    IS_MUTED.set(false);
    result
}

/// Opens all outputs and installs the process's logger. The error names the outputs that cannot be opened.
pub fn start(logging: &Logging) -> Result<(), String> {
    let queues = sinks::open(logging)?.into_iter().map(queue::wrap).collect();
    let max = match logging.level.as_str() {
        "debug" => Level::DEBUG,
        "info" => Level::INFO,
        "warn" => Level::WARN,
        _ => Level::ERROR,
    };
    let lines = Lines { max, format: logging.format, queues: Mutex::new(queues) };
    let subscriber = tracing_subscriber::registry().with(lines);
    tracing::subscriber::set_global_default(subscriber).map_err(|error| error.to_string())
}

/// Starts logging with the default settings, for a process whose flags are invalid.
pub fn start_default() {
    let outputs = vec![LogOutput::Stderr];
    let logging = Logging { level: "info".to_owned(), format: LogFormat::Json, outputs, rotation: None };
    // Logging may have started already.
    let _ = start(&logging);
}

/// Formats an error and its causes as one line. A cause that an error already quotes is not repeated.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let reason = cause.to_string();
        if !text.contains(&reason) {
            text.push_str(": ");
            text.push_str(&reason);
        }
        next = cause.source();
    }
    text
}

struct Lines {
    max: Level,
    format: LogFormat,
    queues: Mutex<Vec<Arc<Queue>>>,
}

impl Lines {
    fn writes(&self, metadata: &tracing::Metadata<'_>) -> bool {
        // These libraries log every frame at debug level.
        let ours = !metadata.target().starts_with("h2") && !metadata.target().starts_with("mio");
        *metadata.level() <= if ours { self.max } else { Level::WARN }
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Lines {
    fn enabled(&self, metadata: &tracing::Metadata<'_>, _: Context<'_, S>) -> bool {
        *metadata.level() <= Level::WARN || self.writes(metadata)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if IS_MUTED.get() {
            return;
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        let line = Line::new(self.format, SystemTime::now(), event.metadata(), &fields);
        if let Some(record) = RECORD.get().filter(|_| line.level <= Level::WARN) {
            let kind = if line.level == Level::WARN { "warning" } else { "error" };
            let source = features::diagnosis::LogCode::source(&line.caller, event.metadata().name());
            record.add_event(kind, &source, fields.message(), || fields.without_keys());
        }
        if !self.writes(event.metadata()) {
            return;
        }
        for queue in &*base::threads::lock(&self.queues) {
            // A failure to log cannot be reported.
            let _ = queue.push(&line);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_cause_is_not_repeated() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot open db: {source}")]
        struct Failed {
            source: io::Error,
        }
        let failed = Failed { source: io::Error::from_raw_os_error(13) };
        let reported = anyhow::Error::from(failed).context("no start");
        assert_eq!(
            error_chain(reported.as_ref()),
            "no start: cannot open db: Permission denied (os error 13)"
        );
    }
}
