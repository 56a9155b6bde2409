//! Rules that keep the code easy to read: one assignment a line, rustfmt's layout, and names that say what a thing is.

use crate::{code_lines, product, relative, with_tests, words};

/// The folders whose code and tests must have one assignment a line, and rustfmt's layout.
const CORE_DIRS: [&str; 3] = ["wal", "engine", "replication"];

/// The places that `find_lines` reports in the core's sources, except in generated ones.
fn places_in_the_core(find_lines: fn(&str) -> Vec<usize>) -> Vec<String> {
    let mut places = Vec::new();
    for dir in CORE_DIRS {
        let sources = with_tests(dir);
        assert!(!sources.is_empty(), "no sources in {dir}");
        for (path, text) in sources {
            let path = relative(&path);
            if !path.contains("/generated/") {
                places.extend(find_lines(&text).iter().map(|line| format!("{path}:{line}")));
            }
        }
    }
    places
}

/// The length of the line comment, string or character literal that `text` begins with.
fn comment_or_literal_length(text: &[u8]) -> Option<usize> {
    let end_of = |start: usize, last: &[u8]| {
        let found = text.get(start..)?.windows(last.len()).position(|window| window == last)?;
        Some(start + found + last.len())
    };
    match text {
        [b'/', b'/', ..] => end_of(2, b"\n"),
        [b'\'', b'\\', ..] => end_of(3, b"'"),
        [b'\'', _, b'\'', ..] => Some(3),
        [b'r', b'"', ..] => end_of(2, b"\""),
        [b'r', b'#', b'"', ..] => end_of(3, b"\"#"),
        [b'"', ..] => {
            let mut at = 1;
            while *text.get(at)? != b'"' {
                at += if text[at] == b'\\' { 2 } else { 1 };
            }
            Some(at + 1)
        }
        _ => None,
    }
}

/// A source with blanks instead of its comments and literals, whose brackets and commas are not code.
fn only_code(text: &str) -> String {
    let mut bytes = text.as_bytes().to_vec();
    let mut at = 0;
    while at < bytes.len() {
        let Some(length) = comment_or_literal_length(&bytes[at..]) else {
            at += 1;
            continue;
        };
        bytes[at..at + length].iter_mut().filter(|byte| **byte != b'\n').for_each(|byte| *byte = b' ');
        at += length;
    }
    String::from_utf8(bytes).expect("only whole characters are replaced")
}

/// The length of the tuple that `bytes` begin with, if they do. They may run backward from its closing parenthesis.
fn tuple_length(bytes: impl Iterator<Item = u8>, opening: &[u8], closing: &[u8]) -> Option<usize> {
    let mut depth = 0;
    let mut has_comma = false;
    for (at, byte) in bytes.enumerate() {
        depth += i32::from(opening.contains(&byte)) - i32::from(closing.contains(&byte));
        has_comma |= byte == b',' && depth == 1;
        if depth <= 0 {
            return has_comma.then_some(at + 1);
        }
    }
    None
}

/// Whether the code before an `=` ends with a tuple pattern, which may have a tuple type.
fn ends_with_tuple_pattern(code: &str) -> bool {
    let Some(length) = tuple_length(code.bytes().rev(), b")", b"(") else { return false };
    let before = &code[..code.len() - length];
    match before.strip_suffix(": ") {
        Some(pattern) => ends_with_tuple_pattern(pattern),
        // After a name, the parentheses hold the arguments of a call or the fields of a variant.
        None => !before.ends_with(|last: char| last.is_alphanumeric() || "_>!".contains(last)),
    }
}

/// Whether the code after an `=` is a tuple literal and nothing more. `if let` and `let else` may match several values.
fn is_tuple_literal(code: &str) -> bool {
    let length = tuple_length(code.bytes(), b"([{", b")]}");
    code.starts_with('(')
        && length.is_some_and(|length| code[length..].trim_start().starts_with([';', ',', ')', '}']))
}

/// The numbers of the lines that assign a tuple literal to a tuple pattern.
fn tuple_assignments(text: &str) -> Vec<usize> {
    let code = only_code(text);
    let is_assignment = |at: &usize| {
        let (left, right) = code.split_at(at + 1);
        is_tuple_literal(right[" =".len()..].trim_start()) && ends_with_tuple_pattern(left)
    };
    let places = code.match_indices(") =").map(|(at, _)| at).filter(is_assignment);
    places.map(|at| code[..at].matches('\n').count() + 1).collect()
}

#[test]
fn the_core_has_one_assignment_a_line() {
    let places = places_in_the_core(tuple_assignments);
    assert!(places.is_empty(), "assign each value on its own line, instead of a tuple: {places:#?}");
}

#[test]
fn finds_a_tuple_that_is_assigned_to_a_tuple() {
    for planted in [
        "let (a, b) = (x, y);",
        "let (mut a, (b, c)) = (f(x, y), (1, 2));",
        "let (a, b): (u8, u8) = (1, 2);",
        "(self.a, self.b) = (x, y);",
        "let (a, b) =\n    (x, y);",
        "let (a, b) = (\n    x,\n    y,\n);",
        "let (a, b) = (\"\\\")\", ')');",
        "let (a, b) = (r#\"\")\"#, '\\'');",
        "Event::Reset => (self.a, self.b) = (0, 0),",
        "adjust(|it| (it.a, it.b) = (0, 0));",
    ] {
        assert_eq!(tuple_assignments(&format!("// A \" in a comment.\n{planted}\n")), [2], "{planted}");
    }
    for allowed in [
        "let (a, b) = split(x, y);",
        "let (a, b) = (x + y).split(1, 2);",
        "let (a, b) = (x, y).min(z);",
        "let pair = (x, y);",
        "const PAIR: (u8, u8) = (1, 2);",
        "*self.pair(a, b) = (x, y);",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "if let (Some(a), Some(b)) = (x, y) {}",
        "let is_equal = (a, b) == (x, y);",
        "(a, b) => (x, y),",
        "// let (a, b) = (x, y);\n",
    ] {
        assert_eq!(tuple_assignments(allowed), [0; 0], "{allowed}");
    }
}

/// The numbers of the lines that turn rustfmt off.
fn rustfmt_skips(text: &str) -> Vec<usize> {
    let numbered = (1..).zip(text.lines());
    let skips = numbered.filter(|(_, line)| code_lines(line).any(|code| code.contains("rustfmt::skip")));
    skips.map(|(number, _)| number).collect()
}

#[test]
fn rustfmt_formats_all_of_the_core() {
    let places = places_in_the_core(rustfmt_skips);
    assert!(places.is_empty(), "remove `rustfmt::skip`: {places:#?}");
}

#[test]
fn finds_code_that_rustfmt_skips() {
    let planted = "#![cfg_attr(rustfmt, rustfmt::skip)]\n// rustfmt::skip\n    #[rustfmt::skip]\n";
    assert_eq!(rustfmt_skips(planted), [1, 3]);
}

fn has_struct_called_shared(text: &str) -> bool {
    code_lines(text).any(|line| words(line).skip_while(|word| *word != "struct").nth(1) == Some("Shared"))
}

/// No release has a public struct of this name, so there is no exception.
#[test]
fn no_struct_of_the_product_is_called_shared() {
    let sources = product().into_iter().filter(|(_, text)| has_struct_called_shared(text));
    let files = Vec::from_iter(sources.map(|(path, _)| relative(&path)));
    assert!(files.is_empty(), "name `Shared` after what it holds: {files:#?}");
}

#[test]
fn finds_a_struct_called_shared() {
    for planted in ["struct Shared {", "pub(crate) struct Shared<T>(T);"] {
        assert!(has_struct_called_shared(planted), "{planted}");
    }
    assert!(!has_struct_called_shared("struct SharedText(Shared);\n// struct Shared\nenum Mode { Shared }"));
}
