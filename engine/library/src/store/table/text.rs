//! Keys as text, for a reader that does not know their type.
//!
//! A key is always a tuple here, such as `(7,)` or `("mail", b"\x00", -1.5, 2.0f32, true, None, (1, 2))`. A UUID has
//! its usual form, without quotes. Strings and bytes have Rust's escapes, so the text is safe for a terminal.

use super::key::Uuid;
use super::key::tuple_text;
use super::tuple::{Decoder, Encoder, Integer, Kind, MAX_DEPTH, Malformed};

const UUID_TEXT_BYTES: usize = 36;

/// `None` if the bytes are not the encoding of a tuple.
pub(super) fn show_tuple(bytes: &[u8]) -> Option<String> {
    let mut decoder = Decoder::new(bytes);
    let text = show_element(&mut decoder, Kind::Tuple).ok()?;
    decoder.finish().ok()?;
    Some(text)
}

/// Any bytes, in quotes.
pub(super) fn show_bytes(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("b\"{}\"", bytes.escape_ascii()),
    }
}

fn show_element(decoder: &mut Decoder<'_>, kind: Kind) -> Result<String, Malformed> {
    Ok(match kind {
        Kind::Null => {
            decoder.null();
            "None".to_owned()
        }
        Kind::Bytes => format!("b\"{}\"", decoder.bytes()?.escape_ascii()),
        Kind::String => format!("{:?}", decoder.string()?),
        Kind::Integer => {
            let Integer { is_negative, magnitude } = decoder.integer()?;
            format!("{}{magnitude}", if is_negative { "-" } else { "" })
        }
        Kind::Float => format!("{:?}f32", decoder.float()?),
        Kind::Double => format!("{:?}", decoder.double()?),
        Kind::Bool => decoder.bool()?.to_string(),
        Kind::Uuid => Uuid(decoder.uuid()?).to_string(),
        Kind::Tuple => decoder.tuple(|decoder| {
            let mut elements = Vec::new();
            while let Some(kind) = decoder.next_kind() {
                elements.push(show_element(decoder, kind)?);
            }
            Ok(tuple_text(&elements))
        })?,
    })
}

/// The reverse of [`show_tuple`]. The comma after the last element is optional. `None` if the text is not a tuple.
pub(super) fn parse_tuple(text: &str) -> Option<Encoder> {
    let mut encoder = Encoder::default();
    let rest = parse_elements(text.strip_prefix('(')?, &mut encoder, 0)?;
    rest.trim().is_empty().then_some(encoder)
}

/// The reverse of [`show_bytes`].
pub(super) fn parse_bytes(text: &str) -> Option<Vec<u8>> {
    let (bytes, rest) = parse_quoted(text.strip_prefix('b').unwrap_or(text).strip_prefix('"')?)?;
    rest.is_empty().then_some(bytes)
}

/// `text` follows an opening parenthesis. Returns the text after the closing one.
fn parse_elements<'t>(mut text: &'t str, encoder: &mut Encoder, depth: usize) -> Option<&'t str> {
    if depth > MAX_DEPTH {
        return None;
    }
    encoder.tuple(|encoder| {
        loop {
            if let Some(rest) = text.trim_start().strip_prefix(')') {
                return Some(rest);
            }
            let rest = parse_element(text.trim_start(), encoder, depth)?.trim_start();
            text = if rest.starts_with(')') { rest } else { rest.strip_prefix(',')? };
        }
    })
}

/// Returns the text after the element.
fn parse_element<'t>(text: &'t str, encoder: &mut Encoder, depth: usize) -> Option<&'t str> {
    if let Some(inner) = text.strip_prefix('(') {
        return parse_elements(inner, encoder, depth + 1);
    }
    if let Some(inner) = text.strip_prefix('"') {
        let (bytes, rest) = parse_quoted(inner)?;
        encoder.string(str::from_utf8(&bytes).ok()?);
        return Some(rest);
    }
    if let Some(inner) = text.strip_prefix("b\"") {
        let (bytes, rest) = parse_quoted(inner)?;
        encoder.bytes(&bytes);
        return Some(rest);
    }
    let (word, rest) = text.split_at(text.find([',', ')'])?);
    parse_word(word.trim_end(), encoder)?;
    Some(rest)
}

fn parse_word(word: &str, encoder: &mut Encoder) -> Option<()> {
    let digits = word.strip_prefix('-').unwrap_or(word);
    if word == "None" {
        encoder.null();
    } else if let Ok(value) = word.parse() {
        encoder.bool(value);
    } else if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        let magnitude = digits.parse().ok()?;
        encoder.integer(Integer { is_negative: digits != word && magnitude > 0, magnitude });
    } else if word.len() == UUID_TEXT_BYTES && word.matches('-').count() == 4 {
        encoder.uuid(u128::from_str_radix(&word.replace('-', ""), 16).ok()?.to_be_bytes());
    } else if let Some(number) = word.strip_suffix("f32") {
        encoder.float(number.parse().ok()?);
    } else {
        encoder.double(word.parse().ok()?);
    }
    Some(())
}

/// `text` follows an opening quote. Returns the bytes up to the closing one, and the text after that.
fn parse_quoted(mut text: &str) -> Option<(Vec<u8>, &str)> {
    let mut bytes = Vec::new();
    loop {
        let (plain, rest) = text.split_at(text.find(['"', '\\'])?);
        bytes.extend_from_slice(plain.as_bytes());
        match rest.split_at(1) {
            ("\"", rest) => return Some((bytes, rest)),
            (_, escape) => text = parse_escape(escape, &mut bytes)?,
        }
    }
}

/// `text` follows a backslash. Returns the text after the escape.
fn parse_escape<'t>(text: &'t str, bytes: &mut Vec<u8>) -> Option<&'t str> {
    let (letter, rest) = text.split_at_checked(1)?;
    let escaped = match letter {
        "0" => "\0",
        "t" => "\t",
        "n" => "\n",
        "r" => "\r",
        "\\" | "\"" | "'" => letter,
        "x" => {
            let (digits, rest) = rest.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            return Some(rest);
        }
        "u" => {
            let (digits, rest) = rest.strip_prefix('{')?.split_once('}')?;
            let letter = char::from_u32(u32::from_str_radix(digits, 16).ok()?)?;
            bytes.extend_from_slice(letter.to_string().as_bytes());
            return Some(rest);
        }
        _ => return None,
    };
    bytes.extend_from_slice(escaped.as_bytes());
    Some(rest)
}
