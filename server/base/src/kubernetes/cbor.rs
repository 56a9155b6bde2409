//! Converts the CBOR in which the API server can store custom resources to the tree of their JSON.

use serde_json::{Map, Value};

use crate::kubernetes::budget::{Budget, DecodeError};

/// The tag "self-described CBOR".
pub(crate) const PREFIX: &[u8] = b"\xd9\xd9\xf7";
/// As in serde_json.
const MAX_DEPTH: usize = 128;

pub(crate) fn decode(rest: &[u8]) -> Result<Value, DecodeError> {
    let mut decoder = Decoder { rest, budget: Budget::new() };
    let tree = decoder.value(0)?;
    if decoder.rest.is_empty() { Ok(tree) } else { Err(DecodeError::Malformed) }
}

struct Decoder<'a> {
    rest: &'a [u8],
    budget: Budget,
}

impl<'a> Decoder<'a> {
    /// The API server writes only definite lengths, and its strings as byte strings.
    fn value(&mut self, depth: usize) -> Result<Value, DecodeError> {
        if depth > MAX_DEPTH {
            return Err(DecodeError::TooComplex);
        }
        let head = self.take(1)?[0];
        let (major, size) = (head >> 5, head & 31);
        let argument = match size {
            0..24 => u64::from(size),
            24..28 => self.take(1 << (size - 24))?.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte)),
            _ => return Err(DecodeError::Malformed),
        };
        if matches!(major, 4 | 5) && argument > 0 {
            self.budget.spend(1)?;
        }
        Ok(match (major, size) {
            (0, _) => argument.into(),
            (1, _) => (-1 - i64::try_from(argument).map_err(|_| DecodeError::Malformed)?).into(),
            (2 | 3, _) => String::from_utf8_lossy(self.take(argument)?).into(),
            (4, _) => Value::Array((0..argument).map(|_| self.value(depth + 1)).collect::<Result<_, _>>()?),
            (5, _) => {
                let mut map = Map::new();
                for _ in 0..argument {
                    let Value::String(key) = self.value(depth + 1)? else {
                        return Err(DecodeError::Malformed);
                    };
                    map.insert(key, self.value(depth + 1)?);
                }
                map.into()
            }
            (6, _) => self.value(depth + 1)?,
            (_, 20 | 21) => (size == 21).into(),
            (_, 22) => Value::Null,
            (_, 25) => half_float(argument).into(),
            (_, 26) => f64::from(f32::from_bits(argument as u32)).into(),
            (_, 27) => f64::from_bits(argument).into(),
            _ => return Err(DecodeError::Malformed),
        })
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], DecodeError> {
        self.rest.split_off(..usize::try_from(length).unwrap_or(usize::MAX)).ok_or(DecodeError::Malformed)
    }
}

fn half_float(bits: u64) -> f64 {
    let (exponent, fraction) = (((bits >> 10) & 31) as i32, (bits & 1023) as f64);
    let size = if exponent == 0 { fraction } else { fraction + 1024.0 } * 2_f64.powi(exponent.max(1) - 25);
    if bits >> 15 == 0 { size } else { -size }
}
