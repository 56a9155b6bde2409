//! Durations on the command line, in Go's notation as in etcd's flags: `300us`, `10ms`, `1m30s`.

use std::time::Duration;

/// One week.
const MAX_DURATION: Duration = Duration::from_secs(7 * 24 * 3600);

/// Parses a positive duration.
///
/// # Errors
/// A message that tells the user what to enter.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    match parse_duration_or_zero(text)? {
        Duration::ZERO => Err("give a duration greater than zero, such as 300us, 10ms or 5m".to_owned()),
        time => Ok(time),
    }
}

/// Like [`parse_duration`], but also accepts `0`.
///
/// # Errors
/// A message that tells the user what to enter.
pub fn parse_duration_or_zero(text: &str) -> Result<Duration, String> {
    let nanos = base::text::parse_duration(text.as_bytes())
        .map_err(|_| "give a number and a unit, such as 300us, 10ms or 5m".to_owned())?;
    let time = u64::try_from(nanos).map(Duration::from_nanos);
    let time = time.map_err(|_| "give a duration greater than zero, such as 300us, 10ms or 5m".to_owned())?;
    if time > MAX_DURATION { Err("give at most one week".to_owned()) } else { Ok(time) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_have_bounds() {
        for (text, micros) in [
            ("50us", 50),
            ("50\u{b5}s", 50),
            ("50\u{3bc}s", 50),
            ("300ms", 300_000),
            ("1.5s", 1_500_000),
            ("1m30s", 90_000_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_micros(micros)), "{text}");
        }
        for wrong in ["", "5", "s", "-1s", "1 s", "0s", "1e9h", "x", "169h"] {
            assert!(parse_duration(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(parse_duration_or_zero("0"), Ok(Duration::ZERO));
    }
}
