//! Text file encodings. Editors and shells on Windows add a byte order mark, or write UTF-16.

/// The encoding of a text file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-8 or any other bytes, which are not validated.
    Utf8,
    /// UTF-16, little-endian.
    Utf16Little,
    /// UTF-16, big-endian.
    Utf16Big,
}

impl Encoding {
    /// Detects the encoding from the byte order mark, or else from a zero byte next to an ASCII character.
    pub fn detect(prefix: &[u8]) -> Encoding {
        match prefix {
            [0xff, 0xfe, ..] => Encoding::Utf16Little,
            [0xfe, 0xff, ..] => Encoding::Utf16Big,
            [letter, 0, ..] if *letter != 0 => Encoding::Utf16Little,
            [0, letter, ..] if *letter != 0 => Encoding::Utf16Big,
            _ => Encoding::Utf8,
        }
    }

    /// Converts to UTF-8 and removes the byte order mark. Returns `None` for invalid UTF-16.
    pub fn decode(self, text: &[u8]) -> Option<Vec<u8>> {
        let unit = match self {
            Encoding::Utf8 => return Some(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text).to_vec()),
            Encoding::Utf16Little => u16::from_le_bytes,
            Encoding::Utf16Big => u16::from_be_bytes,
        };
        let (pairs, rest) = text.as_chunks::<2>();
        if !rest.is_empty() {
            return None;
        }
        let units: Vec<u16> = pairs.iter().map(|&pair| unit(pair)).collect();
        let text = String::from_utf16(&units).ok()?;
        Some(text.strip_prefix('\u{feff}').unwrap_or(&text).as_bytes().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_in_every_encoding() {
        let text = "a \u{e9}\u{1f600}";
        let units = |mark: &str, bytes: fn(u16) -> [u8; 2]| {
            format!("{mark}{text}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        for (bytes, encoding) in [
            (text.as_bytes().to_vec(), Encoding::Utf8),
            (format!("\u{feff}{text}").into_bytes(), Encoding::Utf8),
            (units("", u16::to_le_bytes), Encoding::Utf16Little),
            (units("\u{feff}", u16::to_le_bytes), Encoding::Utf16Little),
            (units("", u16::to_be_bytes), Encoding::Utf16Big),
            (units("\u{feff}", u16::to_be_bytes), Encoding::Utf16Big),
        ] {
            assert_eq!(Encoding::detect(&bytes), encoding);
            assert_eq!(encoding.decode(&bytes).as_deref(), Some(text.as_bytes()));
        }
        assert_eq!(Encoding::detect(b"\xff\xfe").decode(b"\xff\xfea"), None, "half a code unit");
        assert_eq!(Encoding::detect(b"").decode(b"\xff"), Some(b"\xff".to_vec()), "bytes stay as they are");
    }
}
