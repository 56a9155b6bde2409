//! Reads the JSON in membership entries and in stored records.

use nojson::{RawJson, RawJsonValue};

pub(super) fn parse(json: &[u8]) -> Option<RawJson<'_>> {
    RawJson::parse(str::from_utf8(json).ok()?).ok()
}

/// A field of an object. `None` if the JSON is invalid, or if the field is missing or has another type.
pub(crate) fn field<T>(json: &[u8], name: &str) -> Option<T>
where
    T: for<'text, 'raw> TryFrom<RawJsonValue<'text, 'raw>>,
{
    parse(json)?.value().to_member(name).ok()?.optional()?.try_into().ok()
}
