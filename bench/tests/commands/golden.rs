//! The recorded fields of the JSON documents. A change that renames, moves or retypes a field must raise the format
//! version and keep the files in `tests/reports` readable.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

pub(crate) fn file(name: &str) -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/reports")).join(name)
}

/// A document written by an earlier release.
pub(crate) fn document(name: &str) -> Value {
    serde_json::from_slice(&fs::read(file(&format!("{name}.json"))).unwrap()).unwrap()
}

/// The recorded fields, one path and type per line. Set `UPDATE_FIELDS` to rewrite the file.
pub(crate) fn expected(name: &str) -> String {
    let path = file(&format!("{name}.fields"));
    if std::env::var_os("UPDATE_FIELDS").is_some() {
        fs::write(&path, fields(&document(name))).unwrap();
    }
    fs::read_to_string(path).unwrap()
}

pub(crate) fn fields(document: &Value) -> String {
    let mut found = Vec::new();
    walk(document, "", &mut found);
    // Only a run on a busy machine has these.
    found.retain(|field| !field.starts_with(".pauses.") && !field.contains(".steal_share"));
    // The recorded documents lack these optional fields.
    found.retain(|field| !field.starts_with(".results.limit.") && !field.starts_with(".results.generator."));
    found.retain(|field| !field.starts_with(".results.trend.") && !field.starts_with(".results.completed"));
    found.retain(|field| field != ".server.name string" && field != ".servers[].program string");
    found.sort();
    found.dedup();
    found.join("\n") + "\n"
}

/// Collects the path and type of every value. The elements of an array share one path.
fn walk(value: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(entries) => {
            entries.iter().for_each(|(name, value)| walk(value, &format!("{path}.{name}"), found));
        }
        Value::Array(elements) => elements.iter().for_each(|value| walk(value, &format!("{path}[]"), found)),
        Value::Null => found.push(format!("{path} null")),
        Value::Bool(_) => found.push(format!("{path} bool")),
        Value::Number(_) => found.push(format!("{path} number")),
        Value::String(_) => found.push(format!("{path} string")),
    }
}
