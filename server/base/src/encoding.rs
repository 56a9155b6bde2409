//! Turns the bytes of a user's file into text. Editors and shells on Windows add a byte order mark, or write UTF-16.

use std::borrow::Cow;

pub use encoding_rs::{Encoding, UTF_8};

const MALFORMED: &str = "the text is not UTF-8: save it as such";
/// UTF-16 without its mark would otherwise pass for UTF-8, which allows zero bytes.
const ZERO_BYTE: &str = "the text has a zero byte, like UTF-16 without a byte order mark: save it as UTF-8";

/// Why a file is not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct NotText {
    pub line: usize,
    pub cause: &'static str,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, is_malformed) = decode_without_zeros(bytes)?;
    if is_malformed {
        reject(&text, char::REPLACEMENT_CHARACTER, MALFORMED)?;
    }
    Ok(text.into_owned())
}

/// Like [`decode`], but malformed bytes become U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> Result<String, NotText> {
    Ok(decode_without_zeros(bytes)?.0.into_owned())
}

/// The password in the text of a file: its only line that is not blank. What is probably a mistake is rejected, because
/// a password that differs from the intended one locks its user out.
pub fn password_line(text: &str) -> Result<&str, &'static str> {
    let mut lines = text.split(['\r', '\n']).filter(|line| !line.trim().is_empty());
    let line = lines.next().ok_or("the password is empty")?;
    let is_unprintable = |it: char| it.is_control() || it == char::REPLACEMENT_CHARACTER;
    if lines.next().is_some() || line.contains(is_unprintable) {
        Err("the password must be one line of printable UTF-8")
    } else if line.trim() != line {
        Err("the password begins or ends with a space")
    } else {
        Ok(line)
    }
}

fn decode_without_zeros(bytes: &[u8]) -> Result<(Cow<'_, str>, bool), NotText> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    reject(&text, '\0', ZERO_BYTE)?;
    Ok((text, is_malformed))
}

fn reject(text: &str, letter: char, cause: &'static str) -> Result<(), NotText> {
    match text.split_once(letter) {
        Some((before, _)) => Err(NotText { line: 1 + before.matches('\n').count(), cause }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a\n\u{e9}\u{1f600}";

    fn utf16(mark: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("{mark}{TEXT}").encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_text_is_the_same_in_every_encoding() {
        for bytes in [
            TEXT.into(),
            format!("\u{feff}{TEXT}").into_bytes(),
            utf16("\u{feff}", u16::to_le_bytes),
            utf16("\u{feff}", u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT));
        }
    }

    #[test]
    fn other_bytes_are_rejected_with_their_line() {
        for bytes in [utf16("", u16::to_le_bytes), utf16("", u16::to_be_bytes)] {
            assert_eq!(decode(&bytes), Err(NotText { line: 1, cause: ZERO_BYTE }));
            assert_eq!(decode_lossy(&bytes), decode(&bytes));
        }
        assert_eq!(decode(b"\xff\xfea"), Err(NotText { line: 1, cause: MALFORMED }), "half a code unit");
        assert_eq!(decode(b"a\ncaf\xe9"), Err(NotText { line: 2, cause: MALFORMED }));
        assert_eq!(decode_lossy(b"caf\xe9").as_deref(), Ok("caf\u{fffd}"));
    }
}
