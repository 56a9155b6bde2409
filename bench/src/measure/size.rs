//! Sizes on the command line.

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
