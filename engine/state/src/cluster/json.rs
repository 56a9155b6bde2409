//! Reads the JSON in membership entries and in stored records.

use nojson::{RawJson, RawJsonValue};

pub(super) fn parse(json: &[u8]) -> Option<RawJson<'_>> {
    let text = str::from_utf8(json).ok()?;
    RawJson::parse(text).ok()
}

/// A field of an object. `None` if the JSON is invalid, or if the field is missing or has another type.
pub fn field<T>(json: &[u8], name: &str) -> Option<T>
where
    T: for<'text, 'raw> TryFrom<RawJsonValue<'text, 'raw>>,
{
    let object = parse(json)?;
    let member = object.value().to_member(name).ok()?;
    let value = member.optional()?;
    T::try_from(value).ok()
}
