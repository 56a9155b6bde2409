//! Prints a tree as YAML, with kubectl's indentation, order of keys and quoting.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// YAML allows 1,024 characters in a key that has no `?` before it.
const MAX_SIMPLE_KEY_BYTES: usize = 1000;
/// Words that YAML 1.1 does not read as strings.
const KEYWORDS: &str = "~ null true false y n yes no on off .nan .inf +.inf -.inf << =";

/// How to print `metadata.managedFields`, which is often longer than the rest of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManagedFields {
    /// As one comment that names the managers.
    Folded,
    /// In full.
    Shown,
}

/// The text is incomplete if it is longer than `max_bytes`.
pub(crate) fn document(tree: &Value, managed_fields: ManagedFields, max_bytes: usize) -> String {
    let folded = tree["metadata"].get("managedFields").filter(|_| managed_fields == ManagedFields::Folded);
    let mut printer = Printer { out: String::new(), max_bytes, folded };
    printer.value(tree, 0);
    printer.out
}

struct Printer<'a> {
    out: String,
    max_bytes: usize,
    /// The node to fold. It is compared by address, since other fields may have its name.
    folded: Option<&'a Value>,
}

impl Printer<'_> {
    /// Continues the current line, and ends with a line feed. Further lines begin at column `indent`.
    fn value(&mut self, value: &Value, indent: usize) {
        match value {
            Value::Object(map) if !map.is_empty() => self.mapping(map, indent),
            Value::Array(items) if !items.is_empty() => {
                for item in items {
                    self.write(indent, &["- "]);
                    self.value(item, indent + 2);
                }
            }
            Value::String(text) if fits_block(text) => self.block(text, indent),
            Value::String(text) => self.write(indent, &[&scalar(text), "\n"]),
            other => self.write(indent, &[&other.to_string(), "\n"]),
        }
    }

    fn mapping(&mut self, map: &Map<String, Value>, indent: usize) {
        let mut entries: Vec<_> = map.iter().collect();
        entries.sort_by(|(left, _), (right, _)| sort_key(left).cmp(sort_key(right)));
        for (key, value) in entries {
            if self.folded.is_some_and(|folded| std::ptr::eq(folded, value)) {
                let managers =
                    value.as_array().into_iter().flatten().filter_map(|entry| entry["manager"].as_str());
                let names = Vec::from_iter(managers.map(scalar).collect::<BTreeSet<_>>());
                self.write(indent, &["# managedFields: ", &names.join(", "), "\n"]);
                continue;
            }
            match scalar(key) {
                key if key.len() > MAX_SIMPLE_KEY_BYTES => self.write(indent, &["? ", &key, "\n"]),
                key => self.write(indent, &[&key]),
            }
            let (separator, inner) = match value {
                Value::Object(map) if !map.is_empty() => (":\n", indent + 2),
                Value::Array(items) if !items.is_empty() => (":\n", indent),
                _ => (": ", indent + 2),
            };
            self.write(indent, &[separator]);
            self.value(value, inner);
        }
    }

    fn block(&mut self, text: &str, indent: usize) {
        let indentation = if text.starts_with([' ', '\n']) { "2" } else { "" };
        let chomping = match text.strip_suffix('\n') {
            None => "-",
            Some(rest) if rest.is_empty() || rest.ends_with('\n') => "+",
            Some(_) => "",
        };
        self.write(indent, &["|", indentation, chomping, "\n"]);
        for line in text.split_terminator('\n') {
            self.write(if line.is_empty() { 0 } else { indent }, &[line, "\n"]);
        }
    }

    /// Indents only at the start of a line.
    fn write(&mut self, indent: usize, pieces: &[&str]) {
        if self.out.len() > self.max_bytes {
            return;
        }
        if self.out.ends_with('\n') {
            self.out.extend(std::iter::repeat_n(' ', indent));
        }
        self.out.extend(pieces.iter().copied());
    }
}

/// Punctuation sorts first, then numbers by their length and digits, then letters.
fn sort_key(key: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
    key.as_bytes().chunk_by(|left, right| left.is_ascii_digit() && right.is_ascii_digit()).map(|chunk| {
        let class = match chunk[0] {
            b'0'..=b'9' => 1,
            b'A'..=b'Z' | b'a'..=b'z' | 0x80.. => 2,
            _ => 0,
        };
        (class, chunk.len(), chunk)
    })
}

/// Control characters, and characters that are invisible or change the direction of text.
fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        || matches!(c, '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

fn fits_block(text: &str) -> bool {
    text.contains('\n') && text.split('\n').all(|line| !line.ends_with(' ') && !line.contains(needs_escape))
}

/// A string on one line, in quotes if it needs them.
fn scalar(text: &str) -> String {
    let is_keyword = KEYWORDS.split(' ').any(|keyword| keyword.eq_ignore_ascii_case(text));
    if text.is_empty() || is_keyword || is_number_or_time(text) || text.contains(needs_escape) {
        return double_quoted(text);
    }
    let has_syntax = text.starts_with(|c| " #,[]{}&*!|>'\"%@`".contains(c))
        || ["- ", "? ", "---", "..."].iter().any(|start| text.starts_with(start))
        || ["-", "?"].contains(&text)
        || text.ends_with([' ', ':'])
        || text.contains(": ")
        || text.contains(" #");
    if has_syntax { format!("'{}'", text.replace('\'', "''")) } else { text.to_owned() }
}

fn is_number_or_time(text: &str) -> bool {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.' || (c == '_' && unsigned != text)) {
        return false;
    }
    let plain = unsigned.replace('_', "").to_ascii_lowercase();
    let has_only = |others: &str| plain.chars().all(|c| c.is_ascii_digit() || others.contains(c));
    let has_radix = [("0x", 16), ("0o", 8), ("0b", 2)].iter().any(|(prefix, radix)| {
        plain.strip_prefix(prefix).is_some_and(|digits| digits.chars().all(|c| c.is_digit(*radix)))
    });
    let is_base_60 = has_only(":.") && plain.split('.').next().is_some_and(|whole| whole.contains(':'));
    let is_date = has_only("-tz:.+ ") && plain.find('-') == Some(4) && plain.matches('-').count() >= 2;
    plain.parse::<f64>().is_ok() || has_radix || is_base_60 || is_date
}

fn double_quoted(text: &str) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' | '\n' | '\r' | '\t' => out.extend(c.escape_default()),
            c if needs_escape(c) => out.push_str(&format!("\\u{:04X}", u32::from(c))),
            c => out.push(c),
        }
    }
    out + "\""
}
