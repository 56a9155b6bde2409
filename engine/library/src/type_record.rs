//! The record of a checked table's types.
//!
//! A record is an ordinary key (`reserved.rs`), so a batch makes it atomic with the table's first put, and backups and
//! servers keep it without a new format. Its value is the name of the key type, a line feed, and that of the value
//! type.

use std::sync::Arc;

use crate::{Error, Result, reserved};

const SEPARATOR: char = '\n';

/// The record that a table with certain types has.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TypeRecord {
    table: Box<str>,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
}

impl TypeRecord {
    pub(crate) fn new(table: &str, key_type: &str, value_type: &str) -> TypeRecord {
        let value = format!("{key_type}{SEPARATOR}{value_type}").into_bytes();
        TypeRecord { table: table.into(), key: reserved::record_key(table), value }
    }

    /// Whether the value of the record's key is this record. Fails if it is another one.
    pub(crate) fn is_stored(&self, stored: Option<&[u8]>) -> Result<bool> {
        match stored {
            None => Ok(false),
            Some(stored) if stored == self.value => Ok(true),
            Some(stored) => Err(Error::WrongType {
                table: self.table.clone(),
                recorded: show_types(stored).into(),
                given: show_types(&self.value).into(),
            }),
        }
    }
}

/// The names of the key type and the value type in a record's value. A server's client may have written any bytes
/// there.
pub(crate) fn type_names(value: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(value);
    let (key_type, value_type) = text.split_once(SEPARATOR).unwrap_or((&text, ""));
    (key_type.escape_debug().to_string(), value_type.escape_debug().to_string())
}

/// Such as `<u64, String>`.
pub(crate) fn show_types(value: &[u8]) -> String {
    let (key_type, value_type) = type_names(value);
    format!("<{key_type}, {value_type}>")
}

/// The records of the checked tables that a batch or a loader writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct TypeRecords(pub(crate) Vec<Arc<TypeRecord>>);

impl TypeRecords {
    pub(crate) fn add(&mut self, record: Option<&Arc<TypeRecord>>) {
        if let Some(record) = record
            && !self.0.contains(record)
        {
            self.0.push(Arc::clone(record));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
