//! Parses `grpc-timeout`, a number and a unit. grpc-go and grpc-gateway have different rules.

use std::time::Duration;

use base::text::quote;

/// A century. The largest valid timeout, 99,999,999 hours, overflows u64 nanoseconds.
const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Up to eight digits and a unit. The error is grpc-go's.
pub(crate) fn parse_grpc_timeout(value: &[u8]) -> Result<Duration, String> {
    let quoted = || quote(value);
    let Some((unit, digits)) = value.split_last().filter(|(_, digits)| !digits.is_empty()) else {
        return Err(format!("transport: timeout string is too short: {}", quoted()));
    };
    if value.len() > 9 {
        return Err(format!("transport: timeout string is too long: {}", quoted()));
    }
    let Some(unit) = nanos(*unit) else {
        return Err(format!("transport: timeout unit is not recognized: {}", quoted()));
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(format!("strconv.ParseUint: parsing {}: invalid syntax", quote(digits)));
    }
    Ok(to_duration(digits.iter().fold(0, |count, digit| count * 10 + u64::from(digit - b'0')), unit))
}

/// Any integer and a unit. Returns `Some(None)` for zero, which means no timeout, and `None` for invalid input.
pub(super) fn parse_gateway_timeout(value: &[u8]) -> Option<Option<Duration>> {
    let (unit, digits) = value.split_last()?;
    let count: i64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    // A negative timeout has already expired.
    let limit = to_duration(u64::try_from(count).unwrap_or(0), nanos(*unit)?);
    Some((count != 0).then_some(limit))
}

fn nanos(unit: u8) -> Option<u64> {
    Some(match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1_000,
        b'n' => 1,
        _ => return None,
    })
}

fn to_duration(count: u64, nanos: u64) -> Duration {
    Duration::from_nanos(count.saturating_mul(nanos)).min(MAX_TIMEOUT)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn timeouts_as_grpc_go_reads_them() {
        let seconds = Duration::from_secs;
        let good: [(&str, Duration); 9] = [
            ("1H", seconds(3600)),
            ("2M", seconds(120)),
            ("3S", seconds(3)),
            ("4m", Duration::from_millis(4)),
            ("5u", Duration::from_micros(5)),
            ("6n", Duration::from_nanos(6)),
            ("0S", seconds(0)),
            ("00000007S", seconds(7)),
            ("99999999H", seconds(100 * 365 * 24 * 3600)),
        ];
        for (text, expected) in good {
            assert_eq!(parse_grpc_timeout(text.as_bytes()), Ok(expected), "{text}");
        }
        let bad = [
            ("", "transport: timeout string is too short: \"\""),
            ("S", "transport: timeout string is too short: \"S\""),
            ("123456789S", "transport: timeout string is too long: \"123456789S\""),
            ("12s", "transport: timeout unit is not recognized: \"12s\""),
            ("-1S", "strconv.ParseUint: parsing \"-1\": invalid syntax"),
            ("1.5S", "strconv.ParseUint: parsing \"1.5\": invalid syntax"),
        ];
        for (text, expected) in bad {
            assert_eq!(parse_grpc_timeout(text.as_bytes()), Err(expected.to_string()), "{text}");
        }
    }
}
