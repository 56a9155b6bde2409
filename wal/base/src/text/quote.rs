//! Go's string literals: `%q` and `strconv.Unquote`.

use std::fmt::Write;

/// The letter after the backslash of each short escape sequence, and the byte that it stands for.
const SHORT_ESCAPES: [(u8, u8); 9] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'a', 0x07),
    (b'b', 0x08),
    (b'f', 0x0c),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
    (b'v', 0x0b),
];

/// `%q` of these bytes.
pub fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            push_escaped(&mut out, c);
        }
        for byte in chunk.invalid() {
            write!(out, "\\x{byte:02x}").expect("writing to a String cannot fail");
        }
    }
    out.push('"');
    out
}

fn push_escaped(out: &mut String, c: char) {
    if let Some(&(letter, _)) = SHORT_ESCAPES.iter().find(|(_, byte)| char::from(*byte) == c) {
        out.extend(['\\', char::from(letter)]);
    } else if is_printable(c) {
        out.push(c);
    } else {
        let code = u32::from(c);
        match code {
            0..0x20 | 0x7f => write!(out, "\\x{code:02x}"),
            0..0x10000 => write!(out, "\\u{code:04x}"),
            _ => write!(out, "\\U{code:08x}"),
        }
        .expect("writing to a String cannot fail");
    }
}

/// Whether `c` is a letter, mark, number, punctuation, symbol or ASCII space. Rust's `Debug` also escapes combining
/// marks, so they are a special case.
fn is_printable(c: char) -> bool {
    if c.is_ascii() {
        return !c.is_ascii_control();
    }
    if matches!(u32::from(c), 0x300..0x370) {
        return true;
    }
    !c.is_whitespace() && c.escape_debug().count() == 1
}

/// Parses a literal in double quotes or backquotes at the start of `text`. Returns its bytes and the remaining text.
///
/// Returns `None` if the literal is missing or malformed.
pub fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    match text.first()? {
        b'`' => {
            let rest = &text[1..];
            let end = rest.iter().position(|&byte| byte == b'`')?;
            let literal = rest[..end].iter().copied().filter(|&byte| byte != b'\r').collect();
            Some((literal, &rest[end + 1..]))
        }
        b'"' => unquote_double(&text[1..]),
        _ => None,
    }
}

fn unquote_double(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut out = Vec::new();
    loop {
        let (&byte, tail) = rest.split_first()?;
        rest = tail;
        match byte {
            b'"' => return Some((out, rest)),
            b'\n' => return None,
            b'\\' => rest = unescape(rest, &mut out)?,
            _ => out.push(byte),
        }
    }
}

/// Decodes one escape sequence. `text` starts after the backslash.
fn unescape<'t>(text: &'t [u8], out: &mut Vec<u8>) -> Option<&'t [u8]> {
    let (&kind, rest) = text.split_first()?;
    let (byte, rest) = match kind {
        b'u' | b'U' => {
            let digits = if kind == b'u' { 4 } else { 8 };
            let (code, rest) = split_number(rest, digits, 16)?;
            let c = char::from_u32(code)?;
            out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(rest);
        }
        b'x' => split_number(rest, 2, 16)?,
        b'0'..=b'7' => split_number(text, 3, 8)?,
        _ => (SHORT_ESCAPES.iter().find(|(letter, _)| *letter == kind)?.1.into(), rest),
    };
    out.push(u8::try_from(byte).ok()?);
    Some(rest)
}

/// Parses a number of exactly this many digits, and also returns the text after it.
fn split_number(text: &[u8], digits: usize, radix: u32) -> Option<(u32, &[u8])> {
    let (digits, rest) = text.split_at_checked(digits)?;
    let mut number = 0;
    for &digit in digits {
        number = number * radix + char::from(digit).to_digit(radix)?;
    }
    Some((number, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_like_go() {
        for (bytes, expected) in [
            (&b"plain"[..], r#""plain""#),
            (b"a\"b\\", r#""a\"b\\""#),
            (b"\0\x01\n\t\x7f", r#""\x00\x01\n\t\x7f""#),
            (b"\xff\xc3\xa9", "\"\\xff\u{e9}\""),
            ("\u{a0}\u{200b}\u{feff}".as_bytes(), r#""\u00a0\u200b\ufeff""#),
            ("\u{65e5}\u{1f600}e\u{301}".as_bytes(), "\"\u{65e5}\u{1f600}e\u{301}\""),
            ("\u{e0001}".as_bytes(), r#""\U000e0001""#),
        ] {
            assert_eq!(quote(bytes), expected);
        }
    }

    #[test]
    fn unquotes_what_it_quoted_and_keeps_the_rest() {
        for bytes in [&b"plain"[..], b"", b"a\"b\\", b"\0\x01\xff\n"] {
            let text = quote(bytes) + ") tail";
            assert_eq!(unquote(text.as_bytes()), Some((bytes.to_vec(), &b") tail"[..])));
        }
        assert_eq!(unquote(br#""\x41\101\u0042\U00000043""#), Some((b"AABC".to_vec(), &b""[..])));
        assert_eq!(unquote(b"`a\\n`x"), Some((b"a\\n".to_vec(), &b"x"[..])));
    }

    #[test]
    fn rejects_malformed_literals() {
        for bad in [r#""open"#, r#""\'""#, r#""\x4""#, r#""\q""#, r#""\ud800""#, "bare", "", "\"a\nb\""] {
            assert_eq!(unquote(bad.as_bytes()), None, "{bad}");
        }
    }
}
