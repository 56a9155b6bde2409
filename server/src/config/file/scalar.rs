//! Resolves unquoted scalars to numbers, booleans and null, by the YAML 1.1 rules of etcd's parser.

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scalar {
    Null,
    Bool(bool),
    Integer(i128),
    /// A number with a fraction, or too large for an integer.
    Float(f64),
    Text(String),
}

impl Scalar {
    /// Resolves an unquoted scalar.
    pub(super) fn plain(word: &str) -> Scalar {
        match word {
            "" | "~" | "null" | "Null" | "NULL" => return Scalar::Null,
            "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
                return Scalar::Bool(true);
            }
            "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
                return Scalar::Bool(false);
            }
            ".nan" | ".NaN" | ".NAN" => return Scalar::Float(f64::NAN),
            ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return Scalar::Float(f64::INFINITY),
            "-.inf" | "-.Inf" | "-.INF" => return Scalar::Float(f64::NEG_INFINITY),
            _ => {}
        }
        let number = word.replace('_', "");
        match whole(&number) {
            Some(whole) => Scalar::Integer(whole),
            None if is_float(&number) => match number.parse() {
                Ok(float) => Scalar::of_float(float),
                Err(_) => Scalar::Text(word.to_owned()),
            },
            None => Scalar::Text(word.to_owned()),
        }
    }

    fn of_float(float: f64) -> Scalar {
        match float.fract() == 0.0 && float.abs() < 1e21 {
            true => Scalar::Integer(float as i128),
            false => Scalar::Float(float),
        }
    }

    /// The scalar as a map key; `None` for null.
    pub(super) fn as_key(&self) -> Option<String> {
        match self {
            Scalar::Null => None,
            Scalar::Bool(on) => Some(on.to_string()),
            Scalar::Integer(number) => Some(number.to_string()),
            Scalar::Float(number) => Some(number.to_string()),
            Scalar::Text(text) => Some(text.clone()),
        }
    }
}

/// A signed or unsigned 64-bit integer in Go's notation.
fn whole(number: &str) -> Option<i128> {
    let (digits, sign) = match number.strip_prefix('-') {
        Some(digits) => (digits, -1),
        None => (number.strip_prefix('+').unwrap_or(number), 1),
    };
    let magnitude = crate::config::values::unsigned(digits).ok()?;
    let value = sign * i128::from(magnitude);
    (value >= i64::MIN.into()).then_some(value)
}

/// Digits with at most one point, and an optional exponent.
fn is_float(number: &str) -> bool {
    let unsigned = number.strip_prefix(['-', '+']).unwrap_or(number);
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent.strip_prefix(['-', '+']).unwrap_or(exponent))),
        None => (unsigned, None),
    };
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    are_digits(before)
        && are_digits(after)
        && !(before.is_empty() && after.is_empty())
        && exponent.is_none_or(|exponent| !exponent.is_empty() && are_digits(exponent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_scalars_follow_yaml_1_1() {
        let text = |word: &str| Scalar::Text(word.to_owned());
        for (word, expected) in [
            ("", Scalar::Null),
            ("~", Scalar::Null),
            ("yes", Scalar::Bool(true)),
            ("Off", Scalar::Bool(false)),
            ("yEs", text("yEs")),
            ("100", Scalar::Integer(100)),
            ("-5", Scalar::Integer(-5)),
            ("1_000", Scalar::Integer(1000)),
            ("0x10", Scalar::Integer(16)),
            ("010", Scalar::Integer(8)),
            ("0b11", Scalar::Integer(3)),
            ("18446744073709551615", Scalar::Integer(u64::MAX.into())),
            ("1e3", Scalar::Integer(1000)),
            ("1.5", Scalar::Float(1.5)),
            ("1e30", Scalar::Float(1e30)),
            (".inf", Scalar::Float(f64::INFINITY)),
            ("3.7.1", text("3.7.1")),
            ("10s", text("10s")),
            ("2026-01-31", text("2026-01-31")),
            ("e3", text("e3")),
            ("1e", text("1e")),
            (".", text(".")),
            ("http://127.0.0.1:1", text("http://127.0.0.1:1")),
        ] {
            assert_eq!(Scalar::plain(word), expected, "{word:?}");
        }
    }
}
