//! Parses numbers and booleans like Go's `strconv`, with the same error texts.

use super::quote;

/// This is out of range for every 64-bit type, and one more digit cannot overflow an `i128`.
const MAX_MAGNITUDE: i128 = 1 << 100;

/// `strconv.ParseInt(text, base, 64)`; base 0 reads the base from a prefix and allows underscores.
pub fn parse_int(text: &[u8], base: u32) -> Result<i64, String> {
    let (negative, digits) = match text.split_first() {
        Some((b'-', rest)) => (true, rest),
        Some((b'+', rest)) => (false, rest),
        _ => (false, text),
    };
    let value = magnitude(digits, base).map(|value| if negative { -value } else { value });
    in_range("ParseInt", text, value)
}

/// `strconv.ParseUint(text, base, 64)`: a number without a sign.
pub fn parse_uint(text: &[u8], base: u32) -> Result<u64, String> {
    in_range("ParseUint", text, magnitude(text, base))
}

fn in_range<T: TryFrom<i128>>(function: &str, text: &[u8], value: Option<i128>) -> Result<T, String> {
    let error = |what: &str| format!("strconv.{function}: parsing {}: {what}", quote(text));
    let value = value.ok_or_else(|| error("invalid syntax"))?;
    T::try_from(value).map_err(|_| error("value out of range"))
}

/// Returns `None` for invalid digits. Saturates at [`MAX_MAGNITUDE`].
fn magnitude(digits: &[u8], base: u32) -> Option<i128> {
    let (base, digits) = if base == 0 { detect_base(digits)? } else { (base, digits.to_vec()) };
    if digits.is_empty() {
        return None;
    }
    let mut value = 0;
    for digit in digits {
        let digit = char::from(digit).to_digit(base)?;
        value = MAX_MAGNITUDE.min(value * i128::from(base) + i128::from(digit));
    }
    Some(value)
}

/// Returns the base that the prefix selects, and the digits without prefix and underscores.
fn detect_base(digits: &[u8]) -> Option<(u32, Vec<u8>)> {
    let (base, rest) = match digits {
        [b'0', b'x' | b'X', rest @ ..] => (16, rest),
        [b'0', b'b' | b'B', rest @ ..] => (2, rest),
        [b'0', b'o' | b'O', rest @ ..] => (8, rest),
        [b'0', rest @ ..] if !rest.is_empty() => (8, rest),
        // An underscore may follow a prefix, but it may not come first.
        [b'_', ..] => return None,
        _ => (10, digits),
    };
    Some((base, without_underscores(rest)?))
}

/// Removes underscores. A digit must follow each of them.
fn without_underscores(digits: &[u8]) -> Option<Vec<u8>> {
    let has_double_underscore = digits.windows(2).any(|pair| pair == b"__");
    if has_double_underscore || digits.ends_with(b"_") {
        return None;
    }
    Some(digits.iter().copied().filter(|&digit| digit != b'_').collect())
}

/// `strconv.ParseBool`.
pub fn parse_bool(text: &[u8]) -> Result<bool, String> {
    match text {
        b"1" | b"t" | b"T" | b"TRUE" | b"true" | b"True" => Ok(true),
        b"0" | b"f" | b"F" | b"FALSE" | b"false" | b"False" => Ok(false),
        _ => Err(format!("strconv.ParseBool: parsing {}: invalid syntax", quote(text))),
    }
}

/// Bytes in powers of 1000, rounded as etcdctl shows them: `20 kB`, `2.1 GB`.
pub fn byte_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog(1000) as usize;
    let unit = 1000_u64.pow(u32::try_from(exponent).expect("at most 6"));
    // The result is rounded for display, so the precision of f64 is enough.
    let value = (bytes as f64 / unit as f64 * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 {
        format!("{value:.1} {}", UNITS[exponent])
    } else {
        format!("{value:.0} {}", UNITS[exponent])
    }
}

/// A number with commas between its thousands.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_in_a_named_and_in_a_detected_base() {
        for (text, base, value) in [
            ("0", 10, 0),
            ("-12", 10, -12),
            ("+7", 10, 7),
            ("7fffffffffffffff", 16, i64::MAX),
            ("-8000000000000000", 16, i64::MIN),
            ("0x1F", 0, 31),
            ("0b11", 0, 3),
            ("0o17", 0, 15),
            ("017", 0, 15),
            ("1_000", 0, 1000),
            ("0x_f", 0, 15),
            ("0", 0, 0),
        ] {
            assert_eq!(parse_int(text.as_bytes(), base), Ok(value), "{text}");
        }
    }

    #[test]
    fn errors_match_go() {
        for (text, base) in [
            ("", 10),
            ("x", 10),
            ("1_0", 10),
            ("0x", 0),
            ("1__0", 0),
            ("_1", 0),
            ("1_", 0),
            ("09", 0),
            ("-", 0),
        ] {
            let expected = format!("strconv.ParseInt: parsing \"{text}\": invalid syntax");
            assert_eq!(parse_int(text.as_bytes(), base), Err(expected));
        }
        assert_eq!(
            parse_int(b"9223372036854775808", 10).unwrap_err(),
            "strconv.ParseInt: parsing \"9223372036854775808\": value out of range"
        );
        assert_eq!(parse_uint(b"0x10", 0), Ok(16));
        assert_eq!(parse_uint(b"18446744073709551615", 10), Ok(u64::MAX));
        for text in ["-1", "+1", "", "x"] {
            let expected = format!("strconv.ParseUint: parsing \"{text}\": invalid syntax");
            assert_eq!(parse_uint(text.as_bytes(), 0), Err(expected));
        }
        assert_eq!(parse_bool(b"yes").unwrap_err(), "strconv.ParseBool: parsing \"yes\": invalid syntax");
    }

    #[test]
    fn byte_sizes() {
        for (bytes, expected) in [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (20480, "20 kB"),
            (16384, "16 kB"),
            (2_147_483_648, "2.1 GB"),
            (u64::MAX, "18 EB"),
        ] {
            assert_eq!(byte_size(bytes), expected);
        }
    }
}
