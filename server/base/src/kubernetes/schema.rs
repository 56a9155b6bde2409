//! The names and types of protobuf fields, from the table that `generate.py` writes.
//!
//! A line is a message: `apiVersion.Name`, then `number:name:type` for each field. An inlined struct has no name. A
//! type without an `apiVersion` is built in, or has the one of its line. [`Shape`] lists the prefixes of a type, and
//! [`Presence`] its suffixes.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// By `apiVersion` and name.
type Messages = BTreeMap<(&'static str, &'static str), Vec<Field>>;

static MESSAGES: LazyLock<Messages> = LazyLock::new(|| {
    let lines = include_str!("schema.txt").lines().filter(|line| !line.starts_with('#'));
    let parse = |line: &'static str| {
        let mut words = line.split(' ');
        let (api_version, name) = words.next()?.rsplit_once('.')?;
        Some(((api_version, name), words.map(|word| Field::parse(word, api_version)).collect::<Option<_>>()?))
    };
    lines.map(parse).collect::<Option<_>>().expect("the generated table is valid")
});

/// The fields of a kind that the table lacks.
const UNKNOWN_KIND: &[Field] = &[Field {
    number: 1,
    name: "metadata",
    shape: Shape::Single,
    element: Type::Message { api_version: "meta.k8s.io/v1", name: "ObjectMeta" },
    presence: Presence::AsStored,
}];

pub(crate) struct Field {
    pub(crate) number: u64,
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) element: Type,
    pub(crate) presence: Presence,
}

#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Single,
    /// `[]`
    List,
    /// `{}`. The keys are strings.
    Map,
}

/// Kubernetes' protobuf has every field that is not nil in Go. Its JSON follows `omitempty`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Presence {
    AsStored,
    /// `?`
    OmittedIfZero,
    /// `!`
    NullIfAbsent,
}

#[derive(Clone, Copy)]
pub(crate) enum Type {
    String,
    Bytes,
    Bool,
    Int,
    Time,
    MicroTime,
    Duration,
    Quantity,
    IntOrString,
    /// A message with JSON text in field 1.
    Json,
    /// A message with a list of strings in field 1.
    Strings,
    Message {
        api_version: &'static str,
        name: &'static str,
    },
}

pub(crate) fn fields<'a>(api_version: &'a str, name: &'a str) -> &'a [Field] {
    let messages: &BTreeMap<(&str, &str), _> = &MESSAGES;
    messages.get(&(api_version, name)).map_or(UNKNOWN_KIND, Vec::as_slice)
}

impl Field {
    fn parse(word: &'static str, api_version: &'static str) -> Option<Field> {
        let (number, rest) = word.split_once(':')?;
        let (name, rest) = rest.split_once(':')?;
        let shape = match rest.chars().next()? {
            '[' => Shape::List,
            '{' => Shape::Map,
            _ => Shape::Single,
        };
        let presence = match rest.chars().next_back()? {
            '?' => Presence::OmittedIfZero,
            '!' => Presence::NullIfAbsent,
            _ => Presence::AsStored,
        };
        let element = match rest.trim_matches(|c: char| c.is_ascii_punctuation()) {
            "string" => Type::String,
            "bytes" => Type::Bytes,
            "bool" => Type::Bool,
            "int" => Type::Int,
            "time" => Type::Time,
            "microtime" => Type::MicroTime,
            "duration" => Type::Duration,
            "quantity" => Type::Quantity,
            "intorstring" => Type::IntOrString,
            "json" => Type::Json,
            "strings" => Type::Strings,
            message => {
                let (api_version, name) = message.rsplit_once('.').unwrap_or((api_version, message));
                Type::Message { api_version, name }
            }
        };
        Some(Field { number: number.parse().ok()?, name, shape, element, presence })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_every_message_that_it_refers_to() {
        for field in MESSAGES.values().flatten().chain(UNKNOWN_KIND) {
            if let Type::Message { api_version, name } = field.element {
                assert!(MESSAGES.contains_key(&(api_version, name)), "{api_version}.{name}");
            }
        }
    }
}
