//! Parses numbers, booleans and durations as Go's `flag` package does, with its error texts.

use std::time::Duration;

const SYNTAX: &str = "parse error";
const RANGE: &str = "value out of range";

/// `true`, `false` and Go's other spellings.
pub(super) fn boolean(text: &str) -> Result<bool, &'static str> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(SYNTAX),
    }
}

pub(super) fn signed(text: &str) -> Result<i64, &'static str> {
    let (digits, sign) = match text.strip_prefix('-') {
        Some(digits) => (digits, -1),
        None => (text.strip_prefix('+').unwrap_or(text), 1),
    };
    i64::try_from(sign * i128::from(unsigned(digits)?)).map_err(|_| RANGE)
}

/// An unsigned integer of 64 bits: decimal, or with the prefix `0x`, `0o`, `0` or `0b`, and with `_` between digits.
pub(super) fn unsigned(text: &str) -> Result<u64, &'static str> {
    let bytes = text.as_bytes();
    let (radix, digits) = match bytes {
        [b'0', b'x' | b'X', digits @ ..] if !digits.is_empty() => (16, digits),
        [b'0', b'o' | b'O', digits @ ..] if !digits.is_empty() => (8, digits),
        [b'0', b'b' | b'B', digits @ ..] if !digits.is_empty() => (2, digits),
        [b'0', ..] => (8, bytes),
        _ => (10, bytes),
    };
    // An underscore may follow the prefix, as it may follow a digit.
    let mut after_digit = digits.len() < bytes.len();
    let mut number = Some(0u64);
    for byte in digits {
        if *byte == b'_' && after_digit {
            after_digit = false;
            continue;
        }
        let digit = char::from(*byte).to_digit(radix).ok_or(SYNTAX)?;
        number = number.and_then(|n| n.checked_mul(radix.into())?.checked_add(digit.into()));
        after_digit = true;
    }
    if !after_digit {
        return Err(SYNTAX);
    }
    number.ok_or(RANGE)
}

/// A duration such as `1h2m3.5s`. A negative one becomes 0, which is what it means for every flag.
pub(super) fn duration(text: &str) -> Result<Duration, &'static str> {
    let nanos = base::text::parse_duration(text.as_bytes()).map_err(|_| SYNTAX)?;
    Ok(Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers() {
        let cases = [
            ("0", Ok(0)),
            ("128", Ok(128)),
            ("0x80", Ok(128)),
            ("0X_fF", Ok(255)),
            ("0o17", Ok(15)),
            ("017", Ok(15)),
            ("0_17", Ok(15)),
            ("0b101", Ok(5)),
            ("8_589_934_592", Ok(8_589_934_592)),
            ("18446744073709551615", Ok(u64::MAX)),
            ("18446744073709551616", Err(RANGE)),
            ("99999999999999999999x", Err(SYNTAX)),
            ("08", Err(SYNTAX)),
            ("0x", Err(SYNTAX)),
            ("_1", Err(SYNTAX)),
            ("1_", Err(SYNTAX)),
            ("1__0", Err(SYNTAX)),
            ("0x1_", Err(SYNTAX)),
            ("+1", Err(SYNTAX)),
            ("-1", Err(SYNTAX)),
            ("1e3", Err(SYNTAX)),
            ("", Err(SYNTAX)),
        ];
        for (text, expected) in cases {
            assert_eq!(unsigned(text), expected, "{text:?}");
        }
        let cases = [
            ("-0x80", Ok(-128)),
            ("+7", Ok(7)),
            ("-9223372036854775808", Ok(i64::MIN)),
            ("9223372036854775808", Err(RANGE)),
            ("--1", Err(SYNTAX)),
            ("-", Err(SYNTAX)),
        ];
        for (text, expected) in cases {
            assert_eq!(signed(text), expected, "{text:?}");
        }
    }

    #[test]
    fn durations() {
        let micros = Duration::from_micros;
        let cases = [
            ("0", Some(Duration::ZERO)),
            ("300ms", Some(Duration::from_millis(300))),
            ("1h2m3s", Some(Duration::from_secs(3723))),
            ("1.5s", Some(Duration::from_millis(1500))),
            ("1.s", Some(Duration::from_secs(1))),
            (".5s", Some(Duration::from_millis(500))),
            ("+2h0m0s", Some(Duration::from_secs(7200))),
            ("0.0000000000000000000001h", Some(Duration::ZERO)),
            ("5us", Some(micros(5))),
            ("5\u{b5}s", Some(micros(5))),
            ("5\u{3bc}s", Some(micros(5))),
            ("5", None),
            ("-5s", Some(Duration::ZERO)),
            ("--5s", None),
            ("-5", None),
            ("s", None),
            (".s", None),
            ("1.2.3s", None),
            ("", None),
            ("1x", None),
            ("99999999999h", None),
            ("99999999999999999999999999s", None),
        ];
        for (text, expected) in cases {
            assert_eq!(duration(text).ok(), expected, "{text:?}");
        }
    }
}
