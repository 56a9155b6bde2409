//! Files that people saved: Windows' editors and shells put a mark at the beginning, or write UTF-16.

/// How a text is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// Or any bytes: they are not looked at.
    Utf8,
    /// With the lower byte first.
    Utf16Little,
    /// With the higher byte first.
    Utf16Big,
}

impl Encoding {
    /// What the first bytes say: the byte-order mark, or, without one, the zero beside a letter of ASCII.
    pub fn of(beginning: &[u8]) -> Encoding {
        match beginning {
            [0xff, 0xfe, ..] => Encoding::Utf16Little,
            [0xfe, 0xff, ..] => Encoding::Utf16Big,
            [letter, 0, ..] if *letter != 0 => Encoding::Utf16Little,
            [0, letter, ..] if *letter != 0 => Encoding::Utf16Big,
            _ => Encoding::Utf8,
        }
    }

    /// The text in UTF-8 and without its mark; none if it is not what it seemed.
    pub fn decode(self, text: &[u8]) -> Option<Vec<u8>> {
        let unit = match self {
            Encoding::Utf8 => return Some(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text).to_vec()),
            Encoding::Utf16Little => u16::from_le_bytes,
            Encoding::Utf16Big => u16::from_be_bytes,
        };
        let (pairs, rest) = text.as_chunks::<2>();
        let units: Vec<u16> = pairs.iter().map(|&pair| unit(pair)).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty())?;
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
            assert_eq!(Encoding::of(&bytes), encoding);
            assert_eq!(encoding.decode(&bytes).as_deref(), Some(text.as_bytes()));
        }
        assert_eq!(Encoding::of(b"\xff\xfe").decode(b"\xff\xfea"), None, "half a letter");
        assert_eq!(Encoding::of(b"").decode(b"\xff"), Some(b"\xff".to_vec()), "bytes stay as they are");
    }
}
