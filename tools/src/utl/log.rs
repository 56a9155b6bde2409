//! etcdutl's log lines on stderr, for which scripts wait: time, level, caller, message and fields, separated by tabs.

use std::panic::Location;
use std::time::SystemTime;

use chrono::{DateTime, SecondsFormat, Utc};
use serde_json::Value;

use crate::cli::write_err;

#[track_caller]
pub(super) fn info(message: &str, fields: &[(&str, Value)]) {
    write("info", message, fields);
}

#[track_caller]
pub(super) fn warn(message: &str, fields: &[(&str, Value)]) {
    write("warn", message, fields);
}

#[track_caller]
fn write(level: &str, message: &str, fields: &[(&str, Value)]) {
    let time = DateTime::<Utc>::from(SystemTime::now()).to_rfc3339_opts(SecondsFormat::Secs, true);
    let caller = Location::caller();
    let (file, line) = (caller.file().rsplit("/utl/").next().unwrap_or_default(), caller.line());
    let fields: Vec<_> = fields.iter().map(|(name, value)| format!("\"{name}\": {value}")).collect();
    write_err(&format!("{time}\t{level}\t{file}:{line}\t{message}\t{{{}}}\n", fields.join(", ")));
}
