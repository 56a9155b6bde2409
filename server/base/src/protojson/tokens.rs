//! Tokenizes a JSON value whose syntax is already checked. The errors have protojson's texts.

use std::borrow::Cow;

/// A token. Field names are strings; commas and colons are skipped.
pub(crate) struct Token<'v> {
    pub(crate) at: usize,
    pub(crate) raw: &'v [u8],
    pub(crate) is: TokenKind<'v>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TokenKind<'v> {
    ObjectOpen,
    ObjectClose,
    ArrayOpen,
    ArrayClose,
    Text(Cow<'v, str>),
    Number,
    Bool(bool),
    Null,
}

impl Token<'_> {
    pub(crate) fn raw(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.raw)
    }
}

pub(crate) struct Tokens<'v> {
    value: &'v [u8],
    at: usize,
}

impl<'v> Tokens<'v> {
    pub(crate) fn new(value: &'v [u8]) -> Tokens<'v> {
        Tokens { value, at: 0 }
    }

    /// The error of a valid token that has no meaning at its place.
    pub(crate) fn invalid<T>(&self, token: &Token<'_>, text: &str) -> Result<T, String> {
        Err(format!("proto: ({}): {text}", self.position(token.at)))
    }

    pub(crate) fn unexpected<T>(&self, token: &Token<'_>) -> Result<T, String> {
        self.syntax_error(token.at, &format!("unexpected token {}", token.raw()))
    }

    fn syntax_error<T>(&self, at: usize, text: &str) -> Result<T, String> {
        Err(format!("proto: syntax error ({}): {text}", self.position(at)))
    }

    fn position(&self, at: usize) -> String {
        let lines = self.value[..at].split(|byte| *byte == b'\n');
        let last = String::from_utf8_lossy(lines.clone().next_back().unwrap_or_default());
        format!("line {}:{}", lines.count(), last.chars().count() + 1)
    }

    pub(crate) fn peek(&mut self) -> u8 {
        let between = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b',' | b':');
        self.at += self.value[self.at..].iter().take_while(between).count();
        self.value.get(self.at).copied().unwrap_or_default()
    }

    pub(crate) fn next(&mut self) -> Result<Token<'v>, String> {
        let first = self.peek();
        let (at, rest) = (self.at, &self.value[self.at..]);
        let (length, is) = match first {
            b'{' => (1, TokenKind::ObjectOpen),
            b'}' => (1, TokenKind::ObjectClose),
            b'[' => (1, TokenKind::ArrayOpen),
            b']' => (1, TokenKind::ArrayClose),
            b't' => (4, TokenKind::Bool(true)),
            b'f' => (5, TokenKind::Bool(false)),
            b'n' => (4, TokenKind::Null),
            b'"' => {
                let length = text_length(rest);
                (length, TokenKind::Text(self.text(&rest[1..length - 1])?))
            }
            _ => {
                let ends = |byte: &u8| !(byte.is_ascii_alphanumeric() || b"+-.".contains(byte));
                (rest.iter().position(ends).unwrap_or(rest.len()), TokenKind::Number)
            }
        };
        self.at += length;
        Ok(Token { at, raw: &rest[..length], is })
    }

    pub(crate) fn skip(&mut self) -> Result<(), String> {
        let mut open = 0_usize;
        loop {
            match self.next()?.is {
                TokenKind::ObjectOpen | TokenKind::ArrayOpen => open += 1,
                TokenKind::ObjectClose | TokenKind::ArrayClose => open -= 1,
                _ => {}
            }
            if open == 0 {
                return Ok(());
            }
        }
    }

    /// Decodes the contents of the string at the current position.
    fn text(&self, inner: &'v [u8]) -> Result<Cow<'v, str>, String> {
        let Ok(plain) = std::str::from_utf8(inner) else {
            // protojson reports an earlier invalid escape first.
            let valid = inner.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            if valid.contains('\\') && !valid.ends_with('\\') {
                self.unescape(valid)?;
            }
            return self.syntax_error(self.at, "invalid UTF-8 in string");
        };
        match plain.contains('\\') {
            false => Ok(Cow::Borrowed(plain)),
            true => self.unescape(plain).map(Cow::Owned),
        }
    }

    fn unescape(&self, escaped: &str) -> Result<String, String> {
        let mut out = String::with_capacity(escaped.len());
        let mut rest = escaped;
        while let Some(at) = rest.find('\\') {
            out.push_str(&rest[..at]);
            rest = &rest[at + 1..];
            let mut following = rest.chars();
            let Some(kind) = following.next() else { break };
            rest = following.as_str();
            let plain = match kind {
                'b' => '\x08',
                'f' => '\x0c',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'u' => {
                    let first = hex(rest);
                    rest = rest.get(4..).unwrap_or_default();
                    let unit = first.unwrap_or_default();
                    match char::from_u32(unit) {
                        Some(plain) => plain,
                        None => {
                            // A surrogate: its second half must follow.
                            let second = rest.strip_prefix("\\u").and_then(hex).unwrap_or_default();
                            let Some(Ok(pair)) = char::decode_utf16([unit as u16, second as u16]).next()
                            else {
                                return self.unpaired_surrogate(rest);
                            };
                            rest = &rest[6..];
                            pair
                        }
                    }
                }
                other => other,
            };
            out.push(plain);
        }
        out.push_str(rest);
        Ok(out)
    }

    /// protojson quotes the six bytes where the second half should be, even beyond the end of the string.
    fn unpaired_surrogate<T>(&self, rest: &str) -> Result<T, String> {
        let position = rest.as_ptr().addr() - self.value.as_ptr().addr();
        let shown = self.value.get(position..position + 6).ok_or("proto: unexpected EOF")?;
        self.syntax_error(self.at, &format!("invalid escape code {} in string", base::text::quote(shown)))
    }
}

/// The length of the string at the start of `text`, including its quotes.
fn text_length(text: &[u8]) -> usize {
    let mut at = 1;
    loop {
        match text.get(at) {
            Some(b'"') => return at + 1,
            Some(b'\\') => at += 2,
            Some(_) => at += 1,
            None => return text.len().max(2),
        }
    }
}

fn hex(text: &str) -> Option<u32> {
    u32::from_str_radix(text.get(..4)?, 16).ok()
}
