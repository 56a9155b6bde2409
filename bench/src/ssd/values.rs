//! Values that do not compress, and that show which key and which write they belong to.

use crate::measure::{Error, Result};

/// A value starts with the number of its key and its version.
pub(crate) const HEADER_BYTES: usize = 16;
/// 2^64 divided by the golden ratio.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The values of one set of files. Those of other files differ, so the contents of removed files are never right.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Values {
    seed: u64,
    pub(crate) bytes: usize,
}

impl Values {
    pub(crate) fn new(bytes: u64) -> Values {
        Values { seed: scramble(base::text::since_epoch().as_nanos() as u64), bytes: bytes as usize }
    }

    /// Writes a value of the length of `value`.
    pub(crate) fn fill(self, number: u64, version: u64, value: &mut [u8]) {
        let mut state = scramble(scramble(self.seed ^ number) ^ version);
        let (words, rest) = value.as_chunks_mut::<8>();
        for word in words {
            state = state.wrapping_add(STEP);
            *word = scramble(state).to_le_bytes();
        }
        rest.copy_from_slice(&scramble(!state).to_le_bytes()[..rest.len()]);
        set_header(value, number, version);
    }

    /// `scratch` has the length of a value.
    pub(crate) fn verify(
        self,
        number: u64,
        version: u64,
        found: Option<&[u8]>,
        scratch: &mut [u8],
    ) -> Result<()> {
        self.fill(number, version, scratch);
        let problem = match found.map(|value| (value, header(value))) {
            Some((value, _)) if value == scratch => return Ok(()),
            None => "is missing".to_owned(),
            Some((_, Some((key, _)))) if key != number => "has the value of another key".to_owned(),
            Some((_, Some((_, old)))) if old != version => format!("has version {old}, not {version}"),
            Some(_) => "has other bytes than were written".to_owned(),
        };
        Err(wrong_data(&format!("key {number} {problem}")))
    }
}

pub(crate) fn set_header(value: &mut [u8], number: u64, version: u64) {
    value[..8].copy_from_slice(&number.to_le_bytes());
    value[8..HEADER_BYTES].copy_from_slice(&version.to_le_bytes());
}

/// The number and the version.
pub(crate) fn header(value: &[u8]) -> Option<(u64, u64)> {
    let (number, rest) = value.split_first_chunk()?;
    Some((u64::from_le_bytes(*number), u64::from_le_bytes(*rest.first_chunk()?)))
}

pub(crate) fn wrong_data(what: &str) -> Error {
    Error::Wrong(format!("the disk returned stale or wrong data: {what}"))
}

/// SplitMix64's finalizer. Different numbers have different results.
pub(crate) fn scramble(mut number: u64) -> u64 {
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_stale_misplaced_and_changed_values_from_the_right_one() {
        let values = Values::new(37);
        let value = |values: Values, number, version| {
            let mut value = vec![0; 37];
            values.fill(number, version, &mut value);
            value
        };
        let verify =
            |found: Option<&[u8]>| values.verify(7, 3, found, &mut [0; 37]).map_err(|it| it.to_string());
        let right = value(values, 7, 3);
        assert_eq!(verify(Some(&right)), Ok(()));
        assert!(verify(None).unwrap_err().ends_with("key 7 is missing"));
        assert!(verify(Some(&value(values, 7, 2))).unwrap_err().ends_with("has version 2, not 3"));
        assert!(verify(Some(&value(values, 8, 3))).unwrap_err().ends_with("of another key"));
        assert!(verify(Some(&value(Values { seed: 1, ..values }, 7, 3))).is_err());
        assert!(verify(Some(&right[..36])).is_err());
        for at in 0..right.len() {
            let mut changed = right.clone();
            changed[at] ^= 1;
            assert!(verify(Some(&changed)).is_err(), "{at}");
        }
    }
}
