//! Log lines in the form etcd's users parse: one JSON object a line with `level`, `ts`, `caller`, `msg` and fields.

mod journal;
mod line;
mod rotated;
mod sinks;
mod timestamp;

use std::sync::Mutex;
use std::time::SystemTime;

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

use self::line::{Fields, Line};
use self::sinks::Sink;
use crate::config::{LogFormat, LogOutput, Logging};

/// Sets the process's log up; called once it is known that all of its outputs can be written. The error says which one
/// can't, and why.
pub fn start(logging: &Logging) -> Result<(), String> {
    let sinks = sinks::open(logging)?;
    let max = match logging.level.as_str() {
        "debug" => Level::DEBUG,
        "info" => Level::INFO,
        "warn" => Level::WARN,
        _ => Level::ERROR,
    };
    let lines = Lines { max, format: logging.format, sinks: Mutex::new(sinks) };
    let subscriber = tracing_subscriber::registry().with(lines);
    tracing::subscriber::set_global_default(subscriber).map_err(|error| error.to_string())
}

/// The log of a process whose flags can't be used: as if there were none.
pub fn start_default() {
    let outputs = vec![LogOutput::Stderr];
    let logging = Logging { level: "info".to_owned(), format: LogFormat::Json, outputs, rotation: None };
    // There may be a log already, which is as good.
    let _ = start(&logging);
}

/// An error with its causes in one line. Many errors name their cause themselves: it is not said again.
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
    sinks: Mutex<Vec<Sink>>,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Lines {
    fn enabled(&self, metadata: &tracing::Metadata<'_>, _: Context<'_, S>) -> bool {
        // The libraries below us speak of every frame at debug; that is their business.
        let ours = !metadata.target().starts_with("h2") && !metadata.target().starts_with("mio");
        *metadata.level() <= if ours { self.max } else { Level::WARN }
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let line = Line::new(self.format, SystemTime::now(), event.metadata(), &fields);
        let mut sinks = self.sinks.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        for sink in sinks.iter_mut() {
            // A log that can't be written has nowhere to complain to.
            let _ = sink.write(&line);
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
