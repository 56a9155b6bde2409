//! Protobuf's wire format.

use super::DecodeError;

/// The value of a field, before its type is known.
#[derive(Clone, Copy)]
pub(crate) enum Raw<'a> {
    Number(i64),
    Bytes(&'a [u8]),
}

impl<'a> Raw<'a> {
    pub(crate) fn number(self) -> Result<i64, DecodeError> {
        match self {
            Raw::Number(number) => Ok(number),
            Raw::Bytes(_) => Err(DecodeError::Malformed),
        }
    }

    pub(crate) fn bytes(self) -> Result<&'a [u8], DecodeError> {
        match self {
            Raw::Bytes(bytes) => Ok(bytes),
            Raw::Number(_) => Err(DecodeError::Malformed),
        }
    }

    /// A field of this message. If it is repeated, the last one counts.
    pub(crate) fn field(self, wanted: u64) -> Result<Option<Raw<'a>>, DecodeError> {
        let mut rest = self.bytes()?;
        let mut found = None;
        while let Some((number, raw)) = next_field(&mut rest)? {
            if number == wanted {
                found = Some(raw);
            }
        }
        Ok(found)
    }

    /// Zero if the field is absent.
    pub(crate) fn number_at(self, field: u64) -> Result<i64, DecodeError> {
        self.field(field)?.map_or(Ok(0), Raw::number)
    }

    /// Empty if the field is absent.
    pub(crate) fn bytes_at(self, field: u64) -> Result<&'a [u8], DecodeError> {
        self.field(field)?.map_or(Ok(&[]), Raw::bytes)
    }
}

/// Removes the first field from `rest`, and returns its number and value.
pub(super) fn next_field<'a>(rest: &mut &'a [u8]) -> Result<Option<(u64, Raw<'a>)>, DecodeError> {
    if rest.is_empty() {
        return Ok(None);
    }
    let tag = varint(rest)?;
    let length = match (tag >> 3, tag & 7) {
        (number @ 1.., 0) => return Ok(Some((number, Raw::Number(varint(rest)?.cast_signed())))),
        (1.., 1) => 8,
        (1.., 2) => usize::try_from(varint(rest)?).unwrap_or(usize::MAX),
        (1.., 5) => 4,
        _ => return Err(DecodeError::Malformed),
    };
    let bytes = rest.split_off(..length).ok_or(DecodeError::Malformed)?;
    Ok(Some((tag >> 3, Raw::Bytes(bytes))))
}

fn varint(rest: &mut &[u8]) -> Result<u64, DecodeError> {
    api::varint::take_lenient(rest).ok_or(DecodeError::Malformed)
}
