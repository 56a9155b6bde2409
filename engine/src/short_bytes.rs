//! Comparing and copying a few bytes, for which a call of `memcmp` or `memcpy` costs more than the work.

/// The first and the last `N` bytes, which may overlap.
#[inline(always)]
fn ends<const N: usize>(bytes: &[u8]) -> Option<([u8; N], [u8; N])> {
    Some((*bytes.first_chunk()?, *bytes.last_chunk()?))
}

#[inline(always)]
pub(crate) fn is_equal(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len()
        && match a.len() {
            0 => true,
            len @ 1..4 => (a[0] == b[0]) & (a[len / 2] == b[len / 2]) & (a[len - 1] == b[len - 1]),
            4..8 => ends::<4>(a) == ends(b),
            8..=16 => ends::<8>(a) == ends(b),
            17..=32 => ends::<16>(a) == ends(b),
            _ => a == b,
        }
}

/// Like `a > b`.
#[inline(always)]
pub(crate) fn is_greater(a: &[u8], b: &[u8]) -> bool {
    let len = a.len().min(b.len());
    let (left, right) = (&a[..len], &b[..len]);
    let order = match len {
        4..8 => {
            let number = |(first, last)| {
                u64::from(u32::from_be_bytes(first)) << 32 | u64::from(u32::from_be_bytes(last))
            };
            ends(left).map(number).cmp(&ends(right).map(number))
        }
        8..=16 => {
            let number = |(first, last)| {
                u128::from(u64::from_be_bytes(first)) << 64 | u128::from(u64::from_be_bytes(last))
            };
            ends(left).map(number).cmp(&ends(right).map(number))
        }
        _ => left.cmp(right),
    };
    order.then(a.len().cmp(&b.len())).is_gt()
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
        len @ 1..4 => [into[0], into[len / 2], into[len - 1]] = [from[0], from[len / 2], from[len - 1]],
        4..8 => copy_ends::<4>(from, into),
        8..16 => copy_ends::<8>(from, into),
        16..=32 => copy_ends::<16>(from, into),
        _ => into.copy_from_slice(from),
    }
}

#[inline(always)]
fn copy_ends<const N: usize>(from: &[u8], into: &mut [u8]) {
    let (first, last) = ends::<N>(from).expect("the caller has checked the length");
    into[..N].copy_from_slice(&first);
    into[from.len() - N..].copy_from_slice(&last);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_equal_those_of_slices() {
        let mut all = Vec::new();
        for len in 0..36_u8 {
            // One byte may be higher, and the last one may be lower.
            for (changed, last) in (0..=len).flat_map(|changed| [(changed, len), (changed, 0)]) {
                let byte = |at| {
                    if at == changed {
                        200
                    } else if at + 1 == len {
                        last
                    } else {
                        at + 1
                    }
                };
                all.push((0..len).map(byte).collect::<Vec<u8>>());
            }
        }
        for a in &all {
            let mut copy = vec![0xff; a.len()];
            copy_short(a, &mut copy);
            assert_eq!(copy, *a);
            for b in &all {
                assert_eq!((is_equal(a, b), is_greater(a, b)), (a == b, a > b), "{a:?}, {b:?}");
                assert_eq!(strip_prefix(a, b), a.strip_prefix(&b[..]));
            }
        }
    }
}
