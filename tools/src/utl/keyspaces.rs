//! Prints the keyspaces of a closed store. The library decodes the keys, and escapes all text.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use graven::{InspectedEntry, InspectedKeyspace, Options, Result, Store};
use serde_json::json;

use super::print::Format;
use crate::cli::table::draw;
use crate::cli::write_out;

const OUTPUT_BUFFER_BYTES: usize = 64 << 10;

/// The entries to print. Both bounds are inclusive.
pub(super) struct Selection<'a> {
    pub(super) keyspace: &'a str,
    pub(super) from: Option<&'a str>,
    pub(super) to: Option<&'a str>,
    pub(super) limit: Option<u64>,
}

/// Changes no file. After a crash, the writes in the log are applied in memory.
pub(super) fn open(dir: &Path, wal_dir: Option<PathBuf>) -> Result<Store> {
    let options = Options::new().read_only(true);
    match wal_dir {
        Some(wal_dir) => options.wal_dir(wal_dir).open(dir),
        None => options.open(dir),
    }
}

pub(super) fn print_list(store: &Store, format: Format) -> Result<()> {
    let keyspaces = store.inspect_keyspaces()?.into_iter();
    let text = match format {
        Format::Json => {
            let object = |InspectedKeyspace { name, types, keys, key_bytes, value_bytes, .. }| json!({"name": name, "types": types, "keys": keys, "key_bytes": key_bytes, "value_bytes": value_bytes});
            format!("{}\n", json!({"keyspaces": Vec::from_iter(keyspaces.map(object))}))
        }
        Format::Simple => {
            let rows = keyspaces.map(|keyspace| {
                vec![
                    // No name has a slash.
                    keyspace.name.unwrap_or_else(|| "(no name before a /)".to_owned()),
                    keyspace.types.unwrap_or_else(|| "-".to_owned()),
                    keyspace.keys.to_string(),
                    keyspace.key_bytes.to_string(),
                    keyspace.value_bytes.to_string(),
                ]
            });
            draw(&["keyspace", "types", "keys", "key_bytes", "value_bytes"], &Vec::from_iter(rows))
        }
    };
    write_out(text.as_bytes());
    Ok(())
}

/// Prints a line for each entry.
pub(super) fn print_entries(store: &Store, selection: &Selection<'_>, format: Format) -> Result<()> {
    let Selection { keyspace, from, to, limit } = *selection;
    let mut buffer = String::new();
    let mut count = 0;
    let result = store.inspect_entries(keyspace, from, to, |InspectedEntry { key, value, .. }| {
        buffer += &match format {
            Format::Json => format!("{}\n", json!({"key": key, "value": value})),
            Format::Simple => format!("{key} = {value}\n"),
        };
        if buffer.len() >= OUTPUT_BUFFER_BYTES {
            write_out(std::mem::take(&mut buffer).as_bytes());
        }
        count += 1;
        if limit == Some(count) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    write_out(buffer.as_bytes());
    result
}
