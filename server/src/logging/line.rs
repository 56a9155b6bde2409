//! Formats a log line.

use std::fmt::Write as _;
use std::time::SystemTime;

use tracing::Level;
use tracing::field::{Field, Visit};

use super::timestamp;
use crate::config::LogFormat;

#[derive(Default)]
pub(super) struct Fields {
    message: String,
    rest: Vec<(&'static str, serde_json::Value)>,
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
        self.rest.push((field.name(), value.into()));
    }
}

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
        let text = render(format, now, level, &caller, fields);
        Line { level, caller, text }
    }
}

fn render(format: LogFormat, now: SystemTime, level: Level, caller: &str, fields: &Fields) -> String {
    let level = match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    };
    let ts = timestamp::for_line(now);
    let mut rest = serde_json::Map::new();
    for (name, value) in &fields.rest {
        rest.insert(name.replace('_', "-"), value.clone());
    }
    match format {
        LogFormat::Json => {
            let mut line = String::with_capacity(160);
            let quoted = |text: &str| serde_json::Value::from(text).to_string();
            let _ = write!(
                line,
                "{{\"level\":\"{level}\",\"ts\":\"{ts}\",\"caller\":{},\"msg\":{}",
                quoted(caller),
                quoted(&fields.message)
            );
            for (name, value) in &rest {
                let _ = write!(line, ",{}:{value}", quoted(name));
            }
            line.push_str("}\n");
            line
        }
        LogFormat::Console => {
            let tail = match rest.is_empty() {
                true => String::new(),
                false => format!("\t{}", serde_json::Value::Object(rest)),
            };
            format!("{ts}\t{level}\t{caller}\t{}{tail}\n", fields.message)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_are_short() {
        assert_eq!(caller("server/src/apply/kv.rs", 7), "apply/kv.rs:7");
        assert_eq!(caller("server/src/main.rs", 7), "server/main.rs:7");
        assert_eq!(caller("main.rs", 7), "main.rs:7");
    }
}
