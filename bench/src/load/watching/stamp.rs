//! The stamp at the start of a watched value, which identifies its put.

/// The size of a stamp: the run number and the put number.
pub(crate) const STAMP_BYTES: usize = 16;

/// Overwrites the start of `value` with a stamp.
///
/// # Panics
/// If `value` is shorter than a stamp. The plan rejects such sizes.
pub(super) fn write_stamp(run: u64, number: u64, value: &mut [u8]) {
    value[..8].copy_from_slice(&run.to_le_bytes());
    value[8..STAMP_BYTES].copy_from_slice(&number.to_le_bytes());
}

/// The put number in `value`, if its stamp belongs to this run.
pub(super) fn read_stamp(run: u64, value: &[u8]) -> Option<u64> {
    let (head, number) = value.get(..STAMP_BYTES)?.split_at(8);
    (head == run.to_le_bytes()).then(|| u64::from_le_bytes(number.try_into().expect("the slice has 8 bytes")))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn reads_only_stamps_of_the_same_run() {
        let mut value = vec![9; 20];
        write_stamp(5, 77, &mut value);
        assert_eq!(
            (read_stamp(5, &value), read_stamp(6, &value), read_stamp(5, &value[..15])),
            (Some(77), None, None)
        );
        assert_eq!(value[STAMP_BYTES..], [9; 4]);
    }
}
