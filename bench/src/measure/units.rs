//! Numbers with units: parsed from the command line, and formatted with three significant digits.
//!
//! Durations are parsed in Go's notation, as in etcd's flags: `300us`, `10ms`, `1m30s`.

use std::time::Duration;

/// Three significant digits. Integers get thousands separators.
pub fn number(value: f64) -> String {
    let size = value.abs();
    if size >= 100.0 {
        let digits = format!("{size:.0}");
        let text = Vec::from_iter(digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy)).join(",");
        return if value < 0.0 { format!("-{text}") } else { text };
    }
    let decimals = match size {
        10.0.. => 1,
        0.1.. => 2,
        _ => 4,
    };
    let text = format!("{value:.decimals$}");
    match text.trim_end_matches('0').trim_end_matches('.') {
        "" | "-" | "-0" => "0".to_owned(),
        short if text.contains('.') => short.to_owned(),
        _ => text,
    }
}

/// A rate or a count. From 10,000 on it is rounded to three digits, because the rest is noise.
pub fn rounded(value: f64) -> String {
    if value.abs() < 10_000.0 {
        return number(value);
    }
    let scale = 10f64.powi(value.abs().log10().floor() as i32 - 2);
    number((value / scale).round() * scale)
}

/// A latency in a suitable unit: `850 us`, `1.25 ms`, `3.2 s`.
pub fn micros(value: f64) -> String {
    // The bounds are just below the next unit, so that no value is rounded to `1,000 us`.
    let (value, unit) = match value.abs() {
        999_500.0.. => (value / 1e6, "s"),
        999.5.. => (value / 1e3, "ms"),
        0.9995.. => (value, "us"),
        0.0 => (value, "us"),
        _ => (value * 1e3, "ns"),
    };
    format!("{} {unit}", number(value))
}

/// A duration: `400 ms`, `12.5 s`, `3 min 20 s`, `2 h 5 min`.
pub fn seconds(value: f64) -> String {
    let whole = value.round() as u64;
    match whole {
        0..=119 => micros(value * 1e6),
        120..=7199 if whole.is_multiple_of(60) => format!("{} min", whole / 60),
        120..=7199 => format!("{} min {} s", whole / 60, whole % 60),
        _ => format!("{} h {} min", whole / 3600, whole % 3600 / 60),
    }
}

/// A size in binary units: `512 B`, `8 KiB`, `1.5 GiB`.
pub fn bytes(value: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let size = |power: usize| value as f64 / (1_u64 << (10 * power)) as f64;
    let power = (0..UNITS.len()).find(|power| size(*power) < 1023.5).unwrap_or(UNITS.len() - 1);
    format!("{} {}", number(size(power)), UNITS[power])
}

/// A fraction as a percentage: `12 %`.
pub fn percent(share: f64) -> String {
    format!("{} %", number(share * 100.0))
}

/// A count and its noun: `1 client`, `1,000 clients`.
pub fn counted(count: usize, what: &str) -> String {
    format!("{} {what}{}", number(count as f64), if count == 1 { "" } else { "s" })
}

/// Like [`counted`], without thousands separators, as the count is given to a flag: `1000 clients`.
pub(crate) fn counted_plain(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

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

/// Parses a size such as `200GiB`. `G` is binary as in fio, like `Gi` and `GiB`. `GB` is decimal. The result may be
/// negative, a fraction or not finite.
pub fn parse_bytes(text: &str) -> Option<f64> {
    let (number, unit) = number_and_unit(text)?;
    if unit.is_empty() || unit == "b" {
        return Some(number);
    }
    let (prefix, rest) = unit.split_at(1);
    let base: f64 = match rest {
        "" | "i" | "ib" => 1024.0,
        "b" => 1000.0,
        _ => return None,
    };
    Some(number * base.powi("kmgtp".find(prefix)? as i32 + 1))
}

/// Splits a text such as `1.2 PBW`. The unit has only lower-case ASCII letters.
pub fn number_and_unit(text: &str) -> Option<(f64, String)> {
    let number = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    Some((number.trim().parse().ok()?, text[number.len()..].to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_numbers() {
        let written =
            [0.0, 0.004, 0.5, 1.25, 9.999, 12.34, 100.0, 1234.0, 400_000.0, 5e6, -1500.0].map(number);
        let expected =
            ["0", "0.004", "0.5", "1.25", "10", "12.3", "100", "1,234", "400,000", "5,000,000", "-1,500"];
        assert_eq!(written, expected);
        assert_eq!([9_876.0, 12_345.0, 987_654.0].map(rounded), ["9,876", "12,300", "988,000"]);
    }

    #[test]
    fn latencies_have_the_unit_that_fits() {
        let written = [0.0, 0.25, 1.0, 850.4, 999.7, 1250.0, 12_345.0, 999_600.0, 3.2e6].map(micros);
        let expected = ["0 us", "250 ns", "1 us", "850 us", "1 ms", "1.25 ms", "12.3 ms", "1 s", "3.2 s"];
        assert_eq!(written, expected);
        assert_eq!(
            [0.4, 12.5, 200.0, 240.0, 7500.0].map(seconds),
            ["400 ms", "12.5 s", "3 min 20 s", "4 min", "2 h 5 min"]
        );
    }

    #[test]
    fn formats_sizes_and_percentages() {
        let written = [0, 512, 1023, 1024, 8192, 3 << 29, u64::MAX].map(bytes);
        assert_eq!(written, ["0 B", "512 B", "1,023 B", "1 KiB", "8 KiB", "1.5 GiB", "16,384 PiB"]);
        assert_eq!(percent(0.1234), "12.3 %");
    }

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
