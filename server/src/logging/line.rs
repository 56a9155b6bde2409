//! Formats a log line, and the UTC timestamps of lines and rotated files.

use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Utc};
use tracing::Level;
use tracing::field::{Field, Visit};

use crate::config::LogFormat;

/// The target of raft's events, and the name of etcd's logger for them.
const RAFT: &str = "raft";

#[derive(Default)]
pub(super) struct Fields {
    message: String,
    rest: Vec<(&'static str, serde_json::Value)>,
    /// `tracing` has no such level, so an error has the field `fatal`.
    is_fatal: bool,
}

impl Fields {
    pub(super) fn message(&self) -> &str {
        &self.message
    }

    /// The fields as text, without those that may contain keys: `defrag` does not erase the record.
    pub(super) fn without_keys(&self) -> String {
        let has_keys = |name: &str| {
            ["key", "prefix", "range", "request", "response"].iter().any(|word| name.starts_with(word))
        };
        let kept = self.rest.iter().filter(|(name, _)| !has_keys(name));
        kept.map(|(name, value)| format!("{}={value}", name.replace('_', "-"))).collect::<Vec<_>>().join(" ")
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let text = format!("{value:?}");
        match field.name() {
            "message" => self.message = text,
            name => self.rest.push((name, text.into())),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            name => self.rest.push((name, value.into())),
        }
    }

    /// `tracing` has no lists, so bytes carry a JSON value.
    fn record_bytes(&mut self, field: &Field, value: &[u8]) {
        let text = |_| value.escape_ascii().to_string().into();
        self.rest.push((field.name(), serde_json::from_slice(value).unwrap_or_else(text)));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.rest.push((field.name(), value.into()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.rest.push((field.name(), value.into()));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.rest.push((field.name(), value.into()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        match field.name() {
            "fatal" => self.is_fatal = value,
            name => self.rest.push((name, value.into())),
        }
    }
}

#[derive(Clone)]
pub(super) struct Line {
    pub(super) level: Level,
    pub(super) caller: String,
    /// Including the newline.
    pub(super) text: String,
}

impl Line {
    pub(super) fn new(
        format: LogFormat,
        now: SystemTime,
        metadata: &tracing::Metadata<'_>,
        fields: &Fields,
    ) -> Line {
        let level = *metadata.level();
        let caller = caller(metadata.file().unwrap_or("unknown"), metadata.line().unwrap_or(0));
        let logger = (metadata.target() == RAFT).then_some(RAFT);
        let text = render(format, now, level, (logger, &caller), fields);
        Line { level, caller, text }
    }
}

fn render(
    format: LogFormat,
    now: SystemTime,
    level: Level,
    (logger, caller): (Option<&str>, &str),
    fields: &Fields,
) -> String {
    let level = match level {
        Level::ERROR if fields.is_fatal => "fatal",
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    };
    let ts = timestamp(now);
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    // The fields keep their order, because scripts match etcd's lines as text.
    let mut rest = String::new();
    for (name, value) in &fields.rest {
        let _ = write!(rest, ",{}:{value}", quoted(&name.replace('_', "-")));
    }
    match format {
        LogFormat::Json => {
            let logger = logger.map(|name| format!("\"logger\":\"{name}\",")).unwrap_or_default();
            let (caller, message) = (quoted(caller), quoted(&fields.message));
            format!(
                "{{\"level\":\"{level}\",\"ts\":\"{ts}\",{logger}\"caller\":{caller},\"msg\":{message}{rest}}}\n"
            )
        }
        LogFormat::Console => {
            let logger = logger.map(|name| format!("{name}\t")).unwrap_or_default();
            let tail = rest.strip_prefix(',').map(|rest| format!("\t{{{rest}}}")).unwrap_or_default();
            format!("{ts}\t{level}\t{logger}{caller}\t{}{tail}\n", fields.message)
        }
    }
}

/// `dir/file.rs:line`, as zap shortens it.
fn caller(file: &str, line: u32) -> String {
    let mut parts = file.rsplit('/');
    let name = parts.next().unwrap_or(file);
    match parts.find(|part| *part != "src") {
        Some(dir) => format!("{dir}/{name}:{line}"),
        None => format!("{name}:{line}"),
    }
}

/// With microseconds: `2025-01-31T10:11:12.123456Z`.
pub(crate) fn timestamp(time: SystemTime) -> String {
    format(time, "%Y-%m-%dT%H:%M:%S%.6fZ")
}

/// Without colons, and sorting by time: `2025-01-31T10-11-12.123`.
pub(super) fn timestamp_for_file_name(time: SystemTime) -> String {
    format(time, "%Y-%m-%dT%H-%M-%S%.3f")
}

fn format(time: SystemTime, pattern: &str) -> String {
    DateTime::<Utc>::from(time.max(UNIX_EPOCH)).format(pattern).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn callers_are_short() {
        assert_eq!(caller("server/src/apply/kv.rs", 7), "apply/kv.rs:7");
        assert_eq!(caller("server/src/main.rs", 7), "server/main.rs:7");
        assert_eq!(caller("main.rs", 7), "main.rs:7");
    }

    #[test]
    fn timestamps() {
        let cases = [
            (0, 0, "1970-01-01T00:00:00.000000Z"),
            (951_782_399, 999_999, "2000-02-28T23:59:59.999999Z"),
            (951_782_400, 0, "2000-02-29T00:00:00.000000Z"),
            (1_738_318_272, 123_456, "2025-01-31T10:11:12.123456Z"),
            (4_102_444_800, 1, "2100-01-01T00:00:00.000001Z"),
        ];
        for (secs, micros, text) in cases {
            let at = UNIX_EPOCH + Duration::from_secs(secs) + Duration::from_micros(micros);
            assert_eq!(timestamp(at), text);
        }
    }

    #[test]
    fn names_of_files_have_no_colons() {
        let at = UNIX_EPOCH + Duration::from_micros(1_738_318_272_123_456);
        assert_eq!(timestamp_for_file_name(at), "2025-01-31T10-11-12.123");
    }
}
