//! Comparing and copying a few bytes, for which a call of `memcmp` or `memcpy` costs more than the work.

/// Compares the first and the last `N` bytes, which may overlap.
#[inline(always)]
fn has_equal_ends<const N: usize>(a: &[u8], b: &[u8]) -> bool {
    a.first_chunk::<N>() == b.first_chunk::<N>() && a.last_chunk::<N>() == b.last_chunk::<N>()
}

/// Like `a == b`.
#[inline(always)]
pub(crate) fn is_equal(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match a.len() {
        0 => true,
        // The first, the middle and the last byte are all bytes of such a slice.
        len @ 1..4 => (a[0] == b[0]) & (a[len / 2] == b[len / 2]) & (a[len - 1] == b[len - 1]),
        4..8 => has_equal_ends::<4>(a, b),
        8..=16 => has_equal_ends::<8>(a, b),
        17..=32 => has_equal_ends::<16>(a, b),
        _ => a == b,
    }
}

#[inline(always)]
pub(crate) fn strip_prefix<'k>(key: &'k [u8], prefix: &[u8]) -> Option<&'k [u8]> {
    let (head, suffix) = key.split_at_checked(prefix.len())?;
    is_equal(head, prefix).then_some(suffix)
}

/// Like `into.copy_from_slice(from)`.
#[inline(always)]
pub(crate) fn copy_short(from: &[u8], into: &mut [u8]) {
    assert!(from.len() == into.len());
    match from.len() {
        0 => {}
        len @ 1..4 => {
            into[0] = from[0];
            into[len / 2] = from[len / 2];
            into[len - 1] = from[len - 1];
        }
        4..8 => copy_ends::<4>(from, into),
        8..16 => copy_ends::<8>(from, into),
        16..=32 => copy_ends::<16>(from, into),
        _ => into.copy_from_slice(from),
    }
}

/// Copies the first and the last `N` bytes, which may overlap.
#[inline(always)]
fn copy_ends<const N: usize>(from: &[u8], into: &mut [u8]) {
    let last = from.len() - N;
    into[..N].copy_from_slice(&from[..N]);
    into[last..last + N].copy_from_slice(&from[last..last + N]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_equal_those_of_slices() {
        let mut all = Vec::new();
        for len in 0..36_u8 {
            for changed in 0..=len {
                all.push(Vec::from_iter((0..len).map(|at| if at == changed { 200 } else { at })));
            }
        }
        for a in &all {
            let mut copy = vec![0xff; a.len()];
            copy_short(a, &mut copy);
            assert_eq!(copy, *a);
            for b in &all {
                assert_eq!(is_equal(a, b), a == b, "{a:?}, {b:?}");
                assert_eq!(strip_prefix(a, b), a.strip_prefix(&b[..]));
            }
        }
    }
}
