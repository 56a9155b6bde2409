//! Converts Kubernetes' protobuf to the tree of its JSON.

use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, SecondsFormat};
use serde_json::{Map, Value};

use super::wire_format::{Raw, next_field};
use super::{Budget, DecodeError};
use crate::kubernetes::schema::{self, Field, Presence, Shape, Type};

const MAX_DEPTH: usize = 32;

/// Decodes a `runtime.Unknown`, which has the type in field 1 and the object in field 2.
pub(crate) fn decode(envelope: &[u8]) -> Result<Value, DecodeError> {
    let envelope = Raw::Bytes(envelope);
    let type_meta = Raw::Bytes(envelope.bytes_at(1)?);
    let api_version = String::from_utf8_lossy(type_meta.bytes_at(1)?);
    let kind = String::from_utf8_lossy(type_meta.bytes_at(2)?);
    let object = envelope.field(2)?.ok_or(DecodeError::Malformed)?.bytes()?;
    let mut tree =
        Decoder { budget: Budget::new() }.message(object, schema::fields(&api_version, &kind), 0)?;
    tree.insert("apiVersion".to_owned(), api_version.into());
    tree.insert("kind".to_owned(), kind.into());
    Ok(tree.into())
}

struct Decoder {
    budget: Budget,
}

impl Decoder {
    fn message(
        &mut self,
        mut rest: &[u8],
        fields: &[Field],
        depth: usize,
    ) -> Result<Map<String, Value>, DecodeError> {
        self.budget.spend(1)?;
        if depth > MAX_DEPTH {
            return Err(DecodeError::TooComplex);
        }
        let mut tree = Map::new();
        while let Some((number, raw)) = next_field(&mut rest)? {
            match fields.iter().find(|field| field.number == number) {
                Some(field) => self.add_field(&mut tree, field, raw, depth + 1)?,
                None if matches!(raw, Raw::Bytes([])) => {}
                None => match (
                    tree.entry(format!("#{number}")).or_insert(Value::Null),
                    self.guess(raw, depth + 1),
                ) {
                    (entry @ Value::Null, value) => *entry = value,
                    (Value::Array(values), value) => values.push(value),
                    (entry, value) => *entry = vec![entry.take(), value].into(),
                },
            }
        }
        for field in fields.iter().filter(|field| field.presence == Presence::NullIfAbsent) {
            tree.entry(field.name).or_insert(Value::Null);
        }
        Ok(tree)
    }

    fn add_field(
        &mut self,
        tree: &mut Map<String, Value>,
        field: &Field,
        raw: Raw<'_>,
        depth: usize,
    ) -> Result<(), DecodeError> {
        if field.presence == Presence::OmittedIfZero && matches!(raw, Raw::Number(0) | Raw::Bytes([])) {
            return Ok(());
        }
        match field.shape {
            Shape::Single => match self.value(field.element, raw, depth)? {
                Value::Object(inlined) if field.name.is_empty() => tree.extend(inlined),
                value => drop(tree.insert(field.name.to_owned(), value)),
            },
            Shape::List => {
                let list = tree.entry(field.name).or_insert(Value::Array(Vec::new())).as_array_mut();
                list.ok_or(DecodeError::Malformed)?.push(self.value(field.element, raw, depth)?);
            }
            Shape::Map => {
                let key = String::from_utf8_lossy(raw.bytes_at(1)?).into_owned();
                let value = self.value(field.element, raw.field(2)?.unwrap_or(Raw::Bytes(&[])), depth)?;
                let map = tree.entry(field.name).or_insert(Map::new().into()).as_object_mut();
                map.ok_or(DecodeError::Malformed)?.insert(key, value);
            }
        }
        Ok(())
    }

    fn value(&mut self, element: Type, raw: Raw<'_>, depth: usize) -> Result<Value, DecodeError> {
        Ok(match element {
            Type::String => string(raw.bytes()?),
            Type::Bytes => BASE64_STANDARD.encode(raw.bytes()?).into(),
            Type::Bool => (raw.number()? != 0).into(),
            Type::Int => raw.number()?.into(),
            Type::Time => time(raw, SecondsFormat::Secs)?,
            Type::MicroTime => time(raw, SecondsFormat::Micros)?,
            Type::Duration => base::text::format_duration(raw.number_at(1)?).into(),
            Type::Quantity => string(raw.bytes_at(1)?),
            Type::IntOrString if raw.number_at(1)? == 0 => raw.number_at(2)?.into(),
            Type::IntOrString => string(raw.bytes_at(3)?),
            Type::Json => match raw.bytes_at(1)? {
                [] => Value::Null,
                json => self.budget.parse_json(json)?.unwrap_or_else(|| BASE64_STANDARD.encode(json).into()),
            },
            Type::Strings => {
                let mut rest = raw.bytes()?;
                let mut strings = Vec::new();
                while let Some((_, item)) = next_field(&mut rest)? {
                    strings.push(string(item.bytes()?));
                }
                strings.into()
            }
            Type::Message { api_version, name } => {
                self.message(raw.bytes()?, schema::fields(api_version, name), depth)?.into()
            }
        })
    }

    /// A field that the schema lacks: a number, a text, a message, or else base64.
    fn guess(&mut self, raw: Raw<'_>, depth: usize) -> Value {
        let bytes = match raw {
            Raw::Number(number) => return number.into(),
            Raw::Bytes(bytes) => bytes,
        };
        let is_text = |text: &&str| !text.contains(|c: char| c.is_control() && c != '\n' && c != '\t');
        let text = str::from_utf8(bytes).ok().filter(is_text);
        // A message whose first field is a string begins with a line feed, and may be all text.
        if text.is_none_or(|text| text.starts_with('\n'))
            && let Ok(tree) = self.message(bytes, &[], depth)
        {
            return tree.into();
        }
        text.map_or_else(|| BASE64_STANDARD.encode(bytes).into(), Value::from)
    }
}

/// Go's JSON also replaces invalid UTF-8.
fn string(bytes: &[u8]) -> Value {
    String::from_utf8_lossy(bytes).into()
}

fn time(raw: Raw<'_>, precision: SecondsFormat) -> Result<Value, DecodeError> {
    if raw.bytes()?.is_empty() {
        return Ok(Value::Null);
    }
    let nanos = u32::try_from(raw.number_at(2)?).map_err(|_| DecodeError::Malformed)?;
    let time = DateTime::from_timestamp(raw.number_at(1)?, nanos).ok_or(DecodeError::Malformed)?;
    Ok(time.to_rfc3339_opts(precision, true).into())
}
