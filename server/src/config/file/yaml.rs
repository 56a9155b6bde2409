//! Parses YAML into a tree with line numbers.
//!
//! Only the first document counts, as in etcd. An alias shares the value that it names, so a few lines cannot expand
//! into gigabytes, and the nesting depth is limited.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle};

/// The maximum nesting of collections. No setting is deeper than four.
const MAX_DEPTH: usize = 64;
const TOO_DEEP: &str = "values are nested too deeply";

/// The maximum number of entries merged by `<<` in a document. Each line could copy a map of any size.
const MAX_MERGED: usize = 10_000;

/// A value and the line on which it starts.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) line: usize,
    /// The position in the text.
    offset: usize,
    pub(super) value: Value,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Scalar(Scalar),
    List(Rc<[Node]>),
    /// In source order. A key may appear twice.
    Map(Rc<[Entry]>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) line: usize,
    /// The key's position in the text, which the copies that aliases make share.
    pub(super) offset: usize,
    pub(super) key: String,
    pub(super) node: Node,
}

#[derive(Debug, Default)]
pub(super) struct Parsed {
    /// The first document; `None` if it is empty.
    pub(super) root: Option<Node>,
    /// Each entry that the text spells out, once, at any depth and in any document.
    pub(super) written: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Malformed {
    pub(super) line: usize,
    pub(super) reason: String,
}

/// A collection that is still being parsed.
struct Open {
    line: usize,
    offset: usize,
    anchor: usize,
    is_map: bool,
    nodes: Vec<Node>,
    depth: usize,
}

impl Open {
    fn new(line: usize, offset: usize, anchor: usize, is_map: bool) -> Open {
        Open { line, offset, anchor, is_map, nodes: Vec::new(), depth: 0 }
    }

    fn close(self, may_merge: &mut usize, written: &mut Vec<Entry>) -> Result<Node, Malformed> {
        let value = match self.is_map {
            true => Value::Map(entries(self.nodes, may_merge, written)?.into()),
            false => Value::List(self.nodes.into()),
        };
        Ok(Node { line: self.line, offset: self.offset, value })
    }
}

/// Adds advice for no-break spaces and `//` comments, which make the parser fail a line or two later.
fn explain(text: &str, line: usize, reason: &str) -> Malformed {
    let cause = text.lines().zip(1..=line).skip(line.saturating_sub(3)).find_map(|(text, number)| {
        if text.contains(":\u{a0}") || text.starts_with('\u{a0}') {
            return Some(format!("; line {number} has a no-break space (U+00A0) in the place of a space"));
        }
        text.trim_start()
            .starts_with("//")
            .then(|| format!("; the comment in line {number} must begin with #"))
    });
    Malformed { line, reason: format!("{reason}{}", cause.unwrap_or_default()) }
}

/// An error after the first document only ends the parsing.
pub(super) fn parse(text: &str) -> Result<Parsed, Malformed> {
    let mut parsed = Parsed::default();
    match parse_documents(text, &mut parsed) {
        Err(error) if parsed.root.is_none() => Err(error),
        _ => Ok(parsed),
    }
}

fn parse_documents(text: &str, parsed: &mut Parsed) -> Result<(), Malformed> {
    let mut parser = Parser::new_from_str(text);
    let mut open: Vec<Open> = Vec::new();
    let mut anchors: HashMap<usize, (Node, usize)> = HashMap::new();
    let mut may_merge = MAX_MERGED;
    let mut root = None;
    while let Some(event) = parser.next_event() {
        let (event, span) = event.map_err(|error| explain(text, error.marker().line(), error.info()))?;
        let (line, offset) = (span.start.line(), span.start.index());
        let wrong = |reason: &str| Malformed { line, reason: reason.to_owned() };
        let (anchor, node, depth) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                let is_text = tag.is_some_and(|tag| tag.is_yaml_core_schema() && tag.suffix == "str");
                let value = match style {
                    ScalarStyle::Plain if !is_text => Scalar::plain(&text),
                    _ => Scalar::Text(text.into_owned()),
                };
                (anchor, Node { line, offset, value: Value::Scalar(value) }, 0)
            }
            Event::Alias(anchor) => {
                let (named, depth) =
                    anchors.get(&anchor).ok_or_else(|| wrong("a value can't contain itself"))?;
                (0, Node { line, offset, value: named.value.clone() }, *depth)
            }
            Event::SequenceStart(..) | Event::MappingStart(..) if open.len() == MAX_DEPTH => {
                return Err(wrong(TOO_DEEP));
            }
            Event::SequenceStart(anchor, _) => {
                open.push(Open::new(line, offset, anchor, false));
                continue;
            }
            Event::MappingStart(anchor, _) => {
                open.push(Open::new(line, offset, anchor, true));
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let ended = open.pop().expect("the parser ends what it began");
                let depth = ended.depth + 1;
                (ended.anchor, ended.close(&mut may_merge, &mut parsed.written)?, depth)
            }
            Event::DocumentEnd => {
                parsed.root = parsed.root.take().or(root.take());
                continue;
            }
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) => continue,
        };
        if anchor != 0 {
            anchors.insert(anchor, (node.clone(), depth));
        }
        match open.last_mut() {
            // Aliases can make a value deeper than its text.
            Some(_) if depth > MAX_DEPTH => return Err(wrong(TOO_DEEP)),
            Some(parent) => {
                parent.depth = parent.depth.max(depth);
                parent.nodes.push(node);
            }
            None => root = Some(node),
        }
    }
    Ok(())
}

/// Pairs up alternating keys and values. A map's own entries replace those merged by `<<`.
/// Of several merged maps the first wins.
fn entries(
    nodes: Vec<Node>,
    may_merge: &mut usize,
    written: &mut Vec<Entry>,
) -> Result<Vec<Entry>, Malformed> {
    let (mut merged, mut own) = (Vec::new(), Vec::new());
    let mut nodes = nodes.into_iter();
    while let (Some(key), Some(node)) = (nodes.next(), nodes.next()) {
        let (line, offset) = (key.line, key.offset);
        let wrong = |reason: &str| Malformed { line, reason: reason.to_owned() };
        let key = match key.value {
            Value::Scalar(key) => key.as_key().ok_or_else(|| wrong("a key is missing"))?,
            _ => return Err(wrong("a key must be a word")),
        };
        if key != "<<" {
            own.push(Entry { line, offset, key, node });
            continue;
        }
        let maps = match &node.value {
            Value::List(maps) => &maps[..],
            _ => std::slice::from_ref(&node),
        };
        for map in maps {
            let Value::Map(entries) = &map.value else {
                return Err(wrong("map merge requires map or sequence of maps as the value"));
            };
            *may_merge =
                may_merge.checked_sub(entries.len()).ok_or_else(|| wrong("too many merged entries"))?;
            merged.extend(entries.iter().cloned());
        }
    }
    written.extend(own.iter().cloned());
    let mut keys: HashSet<String> = own.iter().map(|entry| entry.key.clone()).collect();
    merged.retain(|entry| keys.insert(entry.key.clone()));
    merged.append(&mut own);
    Ok(merged)
}

/// Resolves unquoted scalars to numbers, booleans and null, by the YAML 1.1 rules of etcd's parser.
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

    fn parse(text: &str) -> Result<Option<Node>, Malformed> {
        super::parse(text).map(|parsed| parsed.root)
    }

    fn wrong(text: &str) -> Malformed {
        parse(text).expect_err(text)
    }

    #[test]
    fn values_know_their_lines() {
        let Some(Node { line: 2, value: Value::Map(entries), .. }) =
            parse("# c\na: 1\n\nb:\n  - x\n").unwrap()
        else {
            panic!("a map in line 2");
        };
        let found: Vec<_> = entries.iter().map(|entry| (entry.line, entry.key.as_str())).collect();
        assert_eq!(found, [(2, "a"), (4, "b")]);
        let Value::List(list) = &entries[1].node.value else { panic!("a list") };
        assert_eq!((list[0].line, &list[0].value), (5, &Value::Scalar(Scalar::Text("x".into()))));
    }

    #[test]
    fn only_the_first_document_counts() {
        assert_eq!(parse("--- 1\n--- 2\n").unwrap(), parse("--- 1").unwrap());
        assert_eq!(parse("a: 1\n...\n{").unwrap(), parse("a: 1").unwrap());
        assert_eq!(parse("# nothing\n").unwrap(), None);
    }

    #[test]
    fn aliases_share_what_they_name() {
        let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..40 {
            let names = vec![format!("*a{}", level - 1); 10].join(", ");
            bomb += &format!("a{level}: &a{level} [{names}]\n");
        }
        assert!(parse(&bomb).unwrap().is_some());
        let chain = (1..20_000).map(|level| format!("- &a{level} [*a{}]\n", level - 1));
        assert_eq!(wrong(&format!("- &a0 []\n{}", chain.collect::<String>())).reason, TOO_DEEP);
        assert_eq!(wrong("a: &a [*a]\n").line, 1);
        assert!(wrong("a: *b\n").reason.contains("anchor"));
    }

    #[test]
    fn own_entries_replace_merged_ones() {
        let Some(Node { value: Value::Map(entries), .. }) =
            parse("x: &x {a: 1, b: 1}\na: 2\n<<: *x\n").unwrap()
        else {
            panic!("a map");
        };
        let keys: Vec<_> = entries.iter().map(|entry| (entry.key.as_str(), entry.line)).collect();
        assert_eq!(keys, [("b", 1), ("x", 1), ("a", 2)]);

        let bomb = format!("- &a {{a: 1, b: 2, c: 3, d: 4}}\n{}", "- {<<: *a}\n".repeat(MAX_MERGED));
        assert_eq!(wrong(&bomb).reason, "too many merged entries");
        assert!(wrong("<<: 1\n").reason.contains("requires map"));
    }

    #[test]
    fn syntax_errors_have_line_numbers() {
        for (text, line) in [
            ("a: 1\n b: 2\n", 2),
            ("a: 1\nb: \"x\n", 2),
            ("a: 1\n\tb: 2\n", 2),
            ("a: [1\nb: 2\n", 2),
            ("a: 1\n? [b]\n: 1\n", 2),
        ] {
            let found = wrong(text).line;
            assert!(found.abs_diff(line) <= 1, "{text:?}: {found}");
        }
        assert!(wrong("a:\u{a0}1\nb: 2\n").reason.contains("line 1 has a no-break space"));
        assert!(wrong("// mine\n{\n  \"a\": 1\n}\n").reason.contains("comment in line 1"));
        for deep in ["[".repeat(100_000), "{a: ".repeat(100_000), "- ".repeat(100_000)] {
            parse(&deep).expect_err("it is too deep");
        }
    }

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
