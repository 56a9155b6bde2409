//! What `gravenutl inspect` shows of a store. All text in it is escaped.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use super::text::{parse_bytes, parse_tuple, show_bytes, show_tuple};
use super::tuple::above_elements;
use super::{Uuid, Value, key};
use crate::type_record::{show_types, type_names};
use crate::{Error, KeyRange, Result, Store, ViewKeyspace, reserved};

/// So many keys from each end of a keyspace without a record decide whether it is a table.
const SAMPLED_KEYS: usize = 64;

/// The size of a keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct InspectedKeyspace {
    /// `None` for the keys that are in no keyspace.
    pub name: Option<String>,
    /// The types that a table has recorded.
    pub types: Option<String>,
    /// The number of keys.
    pub keys: u64,
    /// The length of the keys, with the keyspace's name.
    pub key_bytes: u64,
    /// The length of the current values, without compression.
    pub value_bytes: u64,
}

/// An entry of a keyspace as text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InspectedEntry {
    /// A tuple if it is a key of a table, and otherwise its bytes in quotes.
    pub key: String,
    /// Decoded if the table has recorded one of the library's types for it, and otherwise its bytes in quotes.
    pub value: String,
}

/// For `gravenutl`. These are not part of the stable API.
#[doc(hidden)]
impl Store {
    /// The keyspaces that have keys or a record, in order, after the keys without a keyspace. It reads all values.
    pub fn inspect_keyspaces(&self) -> Result<Vec<InspectedKeyspace>> {
        let view = self.view()?;
        let mut found = BTreeMap::<String, InspectedKeyspace>::new();
        let _: ControlFlow<()> = view.scan(.., |entry| {
            let name = keyspace_of(entry.key).unwrap_or_default();
            let keyspace = match found.get_mut(name) {
                Some(keyspace) => keyspace,
                None => found.entry(name.to_owned()).or_default(),
            };
            keyspace.keys += 1;
            keyspace.key_bytes += entry.key.len() as u64;
            keyspace.value_bytes += entry.value.len() as u64;
            ControlFlow::Continue(())
        })?;

        let failed = |error| view.member().read_failed(error);
        let mut records = view.contents().range(&reserved::all(), view.revision()).heads_only();
        while let Some(record) = records.try_next().map_err(failed)? {
            let name = String::from_utf8_lossy(reserved::table_of(record.key).unwrap_or_default());
            found.entry(name.into_owned()).or_default().types =
                view.get(record.key)?.as_deref().map(show_types);
        }

        let named = found.into_iter().map(|(name, keyspace)| {
            let name = (!name.is_empty()).then(|| name.escape_debug().to_string());
            InspectedKeyspace { name, ..keyspace }
        });
        Ok(named.collect())
    }

    /// Calls `each` with the entries of a keyspace in order, until it breaks. An empty name selects the whole store.
    ///
    /// Both bounds are inclusive, and have the form of [`InspectedEntry::key`], or are plain text. A tuple may have
    /// only the first elements of the keys. In a table every bound is a tuple, also without its parentheses.
    pub fn inspect_entries(
        &self,
        keyspace: &str,
        from: Option<&str>,
        to: Option<&str>,
        mut each: impl FnMut(InspectedEntry) -> ControlFlow<()>,
    ) -> Result<()> {
        let keyspace = (!keyspace.is_empty()).then(|| self.keyspace(keyspace)).transpose()?;
        let view = self.view()?;
        let mut value_type = None;
        let mut is_table = false;
        if let Some(keyspace) = &keyspace {
            value_type = view.get(reserved::record_key(keyspace.name()))?.map(|record| type_names(&record).1);
            is_table = value_type.is_some() || has_mostly_tuples(view.keyspace(keyspace))?;
            if !is_table && view.keyspace(keyspace).count(..)? == 0 {
                let reason = format!("the store has no keyspace {:?}", keyspace.name());
                return Err(Error::InvalidArgument { reason });
            }
        }

        let parse = |text: Option<&str>| text.map(|text| parse_bound(text, is_table)).transpose();
        let start = parse(from)?.map_or(Bound::Unbounded, |(low, _)| Bound::Included(low));
        let end = parse(to)?.map_or(Bound::Unbounded, |(_, high)| Bound::Included(high));
        let mut range = KeyRange::from((start, end));
        if let Some(keyspace) = &keyspace {
            range = keyspace.key_range(range);
        }
        let _ = view.scan(range, |entry| {
            let key = keyspace.as_ref().and_then(|keyspace| keyspace.strip(entry.key)).unwrap_or(entry.key);
            let typed_key = if is_table { show_tuple(key) } else { None };
            let typed_value = value_type.as_ref().and_then(|name| show_value(name, &entry.value));
            each(InspectedEntry {
                key: typed_key.unwrap_or_else(|| show_bytes(key)),
                value: typed_value.unwrap_or_else(|| show_bytes(&entry.value)),
            })
        })?;
        Ok(())
    }
}

fn keyspace_of(key: &[u8]) -> Option<&str> {
    let length = key.iter().position(|byte| *byte == b'/')?;
    str::from_utf8(&key[..length]).ok()
}

/// One key proves little, because some plain bytes are a valid tuple too.
fn has_mostly_tuples(keyspace: ViewKeyspace<'_>) -> Result<bool> {
    let mut balance = 0;
    for key in keyspace.keys(..).take(SAMPLED_KEYS).chain(keyspace.keys(..).rev().take(SAMPLED_KEYS)) {
        balance += if show_tuple(&key?).is_some() { 1 } else { -1 };
    }
    Ok(balance > 0)
}

/// The lowest and the highest key that a bound stands for.
fn parse_bound(text: &str, is_table: bool) -> Result<(Vec<u8>, Vec<u8>)> {
    let invalid = |problem: &str| Error::InvalidArgument { reason: format!("the bound {text:?} {problem}") };
    let is_quoted = text.starts_with('"') || text.starts_with("b\"");
    let tuple = if text.starts_with('(') {
        parse_tuple(text)
    } else if is_table {
        let as_string = || (!is_quoted).then(|| key::encode::<(String,)>(&(text,)));
        parse_tuple(&format!("({text})")).or_else(as_string)
    } else {
        let key = if is_quoted { parse_bytes(text) } else { Some(text.into()) };
        let key = key.ok_or_else(|| invalid("has an invalid escape, or does not end with its quote"))?;
        return Ok((key.clone(), key));
    };

    let encoder = tuple.ok_or_else(|| invalid("is not a tuple such as (\"mail\", 7)"))?;
    if encoder.has_nan() {
        return Err(invalid("has a NaN"));
    }
    let elements = encoder.finish();
    Ok((elements.clone(), above_elements(elements)))
}

/// `None` if the type is unknown, or the bytes do not decode.
fn show_value(type_name: &str, bytes: &[u8]) -> Option<String> {
    macro_rules! show_as {
        ($($type:ty),*) => {$(
            if type_name == stringify!($type) {
                return <$type>::decode(bytes).ok().map(|value| format!("{value:?}"));
            }
        )*};
    }
    show_as!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize, f32, f64, bool, Uuid);
    let is_like_key =
        type_name.starts_with('(') || type_name.starts_with("Option<") || type_name.contains(" as ");
    if is_like_key { show_tuple(bytes) } else { None }
}
