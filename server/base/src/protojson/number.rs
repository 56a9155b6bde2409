//! Parses integers as protojson does: `100`, `1e2` and `100.0` are equal.

/// Parses the integer at the start of `text`. Trailing bytes are ignored, unless they could be part of a number.
pub(crate) fn integer(text: &[u8]) -> Option<i128> {
    let (negative, rest) = match text {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    let (whole, rest) = match rest {
        // No leading zeros.
        [b'0', rest @ ..] => (&[][..], rest),
        _ => digits(rest).filter(|(whole, _)| !whole.is_empty())?,
    };
    let (fraction, rest) = match rest {
        [b'.', more @ ..] if more.first().is_some_and(u8::is_ascii_digit) => digits(more)?,
        _ => (&[][..], rest),
    };
    let (exponent, rest) = match rest {
        [b'e' | b'E', sign @ (b'+' | b'-'), more @ ..] => {
            let (count, rest) = digits(more).filter(|_| !more.is_empty())?;
            (if *sign == b'-' { -small(count)? } else { small(count)? }, rest)
        }
        [b'e' | b'E', more @ ..] if !more.is_empty() => {
            let (count, rest) = digits(more)?;
            (small(count)?, rest)
        }
        _ => (0, rest),
    };
    if rest.first().is_some_and(|byte| byte.is_ascii_alphanumeric() || b"-+._".contains(byte)) {
        return None;
    }
    let value = shifted(whole, trimmed(fraction), exponent)?;
    Some(if negative { -value } else { value })
}

fn digits(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let count = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    Some(text.split_at(count))
}

fn small(digits: &[u8]) -> Option<i64> {
    if digits.is_empty() {
        return Some(0);
    }
    std::str::from_utf8(digits).ok()?.parse::<i32>().ok().map(i64::from)
}

fn trimmed(fraction: &[u8]) -> &[u8] {
    let zeros = fraction.iter().rev().take_while(|digit| **digit == b'0').count();
    &fraction[..fraction.len() - zeros]
}

/// Shifts the decimal point by `exponent`; `None` if a fraction remains.
fn shifted(whole: &[u8], fraction: &[u8], exponent: i64) -> Option<i128> {
    /// The digits of the largest 64-bit number.
    const MAX_DIGITS: i64 = 20;
    if whole.is_empty() && fraction.is_empty() {
        return Some(0);
    }
    if exponent < 0 {
        let left = usize::try_from(whole.len() as i64 + exponent).ok().filter(|left| *left > 0)?;
        let cut = &whole[left..];
        let is_whole = fraction.is_empty() && cut.iter().all(|digit| *digit == b'0');
        return if is_whole { value(&whole[..left], &[]) } else { None };
    }
    let zeros = exponent - fraction.len() as i64;
    if zeros < 0 || whole.len() as i64 + exponent > MAX_DIGITS {
        return None;
    }
    value(whole, fraction)?.checked_mul(10_i128.checked_pow(u32::try_from(zeros).ok()?)?)
}

fn value(whole: &[u8], fraction: &[u8]) -> Option<i128> {
    let mut digits = whole.iter().chain(fraction);
    digits.try_fold(0_i128, |sum, digit| sum.checked_mul(10)?.checked_add(i128::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_in_every_spelling() {
        let cases: [(&str, Option<i128>); 24] = [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("12", Some(12)),
            ("-9223372036854775808", Some(-9_223_372_036_854_775_808)),
            ("1e2", Some(100)),
            ("1.5E+1", Some(15)),
            ("100.0", Some(100)),
            ("1200e-2", Some(12)),
            ("0.5e1", Some(5)),
            ("0e-7", Some(0)),
            ("12 34", Some(12)),
            ("12,", Some(12)),
            ("1.5", None),
            ("1e-1", None),
            ("1e21", None),
            ("1e99999999999", None),
            ("012", None),
            ("1_000", None),
            ("1e", None),
            ("1e+", None),
            ("", None),
            ("-", None),
            ("+1", None),
            ("x", None),
        ];
        for (text, expected) in cases {
            assert_eq!(integer(text.as_bytes()), expected, "{text}");
        }
    }
}
