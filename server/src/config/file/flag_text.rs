//! Converts a file's values to flag text, if they have the type that etcd requires.

use super::yaml::{Node, Scalar, Value};
use crate::config::flag_table::Kind;
use crate::config::values;

pub(super) fn is_null(value: &Value) -> bool {
    *value == Value::Scalar(Scalar::Null)
}

/// The text of a value of any type. It is empty for `""`, `[]` and null, and `None` for a section.
pub(super) fn untyped(value: &Value) -> Option<String> {
    let word = |value: &Value| match value {
        Value::Scalar(scalar) => Some(scalar.as_key().unwrap_or_default()),
        _ => None,
    };
    match value {
        Value::List(nodes) => {
            Some(nodes.iter().map(|node| word(&node.value)).collect::<Option<Vec<_>>>()?.join(","))
        }
        _ => word(value),
    }
}

/// Returns the flag text, or an error that names the required type.
pub(super) fn flag_text(kind: Kind, is_list: bool, value: &Value) -> Result<String, String> {
    match (is_list, value) {
        (true, Value::List(nodes)) => {
            let words = nodes.iter().map(|Node { value, .. }| flag_text(kind, false, value));
            Ok(words.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        (true, Value::Scalar(Scalar::Text(word))) => Err(format!("must be a list, as in [{word}]")),
        (true, _) => Err("must be a list".to_owned()),
        (false, Value::Scalar(scalar)) => word(kind, scalar),
        (false, _) => Err("must be one value".to_owned()),
    }
}

fn word(kind: Kind, scalar: &Scalar) -> Result<String, String> {
    match kind {
        Kind::Bool => match scalar {
            Scalar::Bool(on) => Ok(on.to_string()),
            _ => Err("must be true or false".to_owned()),
        },
        Kind::Int | Kind::Uint | Kind::Uint32 => match scalar {
            Scalar::Integer(..0) if kind != Kind::Int => Err("must not be negative".to_owned()),
            Scalar::Integer(number) => Ok(number.to_string()),
            Scalar::Text(text) if values::signed(text).is_ok() => {
                Err("must be a whole number, without quotes".to_owned())
            }
            _ => Err("must be a whole number".to_owned()),
        },
        Kind::Duration => match scalar {
            Scalar::Integer(nanoseconds) => Ok(format!("{nanoseconds}ns")),
            Scalar::Text(text) => Err(match values::duration(text) {
                Ok(meant) => format!("must be a whole number of nanoseconds: {text} is {}", meant.as_nanos()),
                Err(_) => "must be a whole number of nanoseconds".to_owned(),
            }),
            _ => Err("must be a whole number of nanoseconds".to_owned()),
        },
        _ => match scalar {
            Scalar::Text(text) => Ok(text.clone()),
            Scalar::Null => Ok(String::new()),
            other => {
                let word = other.as_key().unwrap_or_default();
                Err(format!("must be text: put {word:?} in quotes"))
            }
        },
    }
}
