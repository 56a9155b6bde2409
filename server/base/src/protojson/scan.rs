//! Finds the end of a JSON value in a stream of bytes, and rejects invalid JSON.
//!
//! The errors are those of Go's `encoding/json`, because clients see their texts. The scanner keeps only the nesting,
//! so each byte is read once.

/// Go's maximum nesting of objects and arrays.
const MAX_LEVELS: usize = 10_000;

/// The scanner's state between two bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A value must follow.
    Value,
    /// A value, or the end of an empty array.
    FirstElement,
    /// A key must follow.
    Key,
    /// A key, or the end of an empty object.
    FirstKey,
    /// A key has ended.
    Colon,
    /// A value within an object or array has ended.
    Comma,
    Text(In),
    /// After a backslash.
    Escape(In),
    /// Digits left of `\u1234`.
    Hex(In, u8),
    /// After a minus.
    Minus,
    /// After a leading zero.
    Zero,
    Digits,
    /// After a decimal point.
    Point,
    Fraction,
    /// After an `e`.
    Exponent,
    /// After its sign.
    ExponentSign,
    ExponentDigits,
    /// `true`, `false` or `null`, and the number of its bytes seen.
    Word(&'static str, u8),
    /// The top-level value is complete.
    Done,
}

/// The role of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum In {
    Key,
    Value,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Open {
    Object,
    Array,
}

pub(crate) struct Scan {
    state: State,
    open: Vec<Open>,
}

impl Default for Scan {
    fn default() -> Scan {
        Scan { state: State::Value, open: Vec::new() }
    }
}

impl Scan {
    /// Scans more bytes, and returns the offset in them at which the value ends. The error is for the client.
    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Result<Option<usize>, String> {
        for (at, &byte) in bytes.iter().enumerate() {
            if self.ends_before(byte) {
                return Ok(Some(at));
            }
            self.step(byte)?;
            if self.state == State::Done {
                return Ok(Some(at + 1));
            }
        }
        Ok(None)
    }

    /// Whether the value is complete if the input ends here.
    pub(crate) fn may_end(&self) -> bool {
        self.open.is_empty() && self.is_whole_number()
    }

    /// A number ends only at the byte after it.
    fn ends_before(&self, byte: u8) -> bool {
        let continues = match self.state {
            State::Zero => matches!(byte, b'.' | b'e' | b'E'),
            State::Digits => matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E'),
            State::Fraction => matches!(byte, b'0'..=b'9' | b'e' | b'E'),
            State::ExponentDigits => byte.is_ascii_digit(),
            _ => true,
        };
        self.open.is_empty() && !continues
    }

    fn is_whole_number(&self) -> bool {
        matches!(self.state, State::Zero | State::Digits | State::Fraction | State::ExponentDigits)
    }

    fn step(&mut self, byte: u8) -> Result<(), String> {
        let is_space = matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        self.state = match (self.state, byte) {
            (
                State::Value
                | State::FirstElement
                | State::Key
                | State::FirstKey
                | State::Colon
                | State::Comma,
                _,
            ) if is_space => return Ok(()),
            (State::FirstElement, b']') | (State::FirstKey, b'}') => self.close(),
            (State::Value | State::FirstElement, _) => self.begin(byte)?,
            (State::Key | State::FirstKey, b'"') => State::Text(In::Key),
            (State::Key | State::FirstKey, _) => {
                return reject(byte, "looking for beginning of object key string");
            }
            (State::Colon, b':') => State::Value,
            (State::Colon, _) => return reject(byte, "after object key"),
            (State::Comma, _) => self.after_value(byte)?,
            (State::Text(of), b'\\') => State::Escape(of),
            (State::Text(In::Key), b'"') => State::Colon,
            (State::Text(In::Value), b'"') => self.end_of_value(),
            (State::Text(_), 0..0x20) => return reject(byte, "in string literal"),
            (State::Text(_), _) => return Ok(()),
            (State::Escape(of), b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => State::Text(of),
            (State::Escape(of), b'u') => State::Hex(of, 4),
            (State::Escape(_), _) => return reject(byte, "in string escape code"),
            (State::Hex(..), _) if !byte.is_ascii_hexdigit() => {
                return reject(byte, "in \\u hexadecimal character escape");
            }
            (State::Hex(of, 1), _) => State::Text(of),
            (State::Hex(of, left), _) => State::Hex(of, left - 1),
            (State::Minus, b'0') => State::Zero,
            (State::Minus, b'1'..=b'9') | (State::Digits, b'0'..=b'9') => State::Digits,
            (State::Minus, _) => return reject(byte, "in numeric literal"),
            (State::Zero | State::Digits, b'.') => State::Point,
            (State::Point | State::Fraction, b'0'..=b'9') => State::Fraction,
            (State::Point, _) => return reject(byte, "after decimal point in numeric literal"),
            (State::Zero | State::Digits | State::Fraction, b'e' | b'E') => State::Exponent,
            (State::Exponent, b'+' | b'-') => State::ExponentSign,
            (State::Exponent | State::ExponentSign | State::ExponentDigits, b'0'..=b'9') => {
                State::ExponentDigits
            }
            (State::Exponent | State::ExponentSign, _) => {
                return reject(byte, "in exponent of numeric literal");
            }
            (State::Zero | State::Digits | State::Fraction | State::ExponentDigits, _) => {
                self.state = State::Comma;
                return self.step(byte);
            }
            (State::Word(word, seen), _) => {
                let expected = word.as_bytes()[usize::from(seen)];
                if byte != expected {
                    let position = format!("in literal {word} (expecting '{}')", char::from(expected));
                    return reject(byte, &position);
                }
                match usize::from(seen) + 1 == word.len() {
                    true => self.end_of_value(),
                    false => State::Word(word, seen + 1),
                }
            }
            (State::Done, _) => State::Done,
        };
        Ok(())
    }

    fn begin(&mut self, byte: u8) -> Result<State, String> {
        Ok(match byte {
            b'{' => self.enter(Open::Object)?,
            b'[' => self.enter(Open::Array)?,
            b'"' => State::Text(In::Value),
            b'-' => State::Minus,
            b'0' => State::Zero,
            b'1'..=b'9' => State::Digits,
            b't' => State::Word("true", 1),
            b'f' => State::Word("false", 1),
            b'n' => State::Word("null", 1),
            _ => return reject(byte, "looking for beginning of value"),
        })
    }

    fn enter(&mut self, open: Open) -> Result<State, String> {
        if self.open.len() == MAX_LEVELS {
            return Err("exceeded max depth".into());
        }
        self.open.push(open);
        Ok(if open == Open::Object { State::FirstKey } else { State::FirstElement })
    }

    fn close(&mut self) -> State {
        self.open.pop();
        self.end_of_value()
    }

    fn end_of_value(&self) -> State {
        if self.open.is_empty() { State::Done } else { State::Comma }
    }

    fn after_value(&mut self, byte: u8) -> Result<State, String> {
        Ok(match (self.open.last(), byte) {
            (Some(Open::Object), b',') => State::Key,
            (Some(Open::Array), b',') => State::Value,
            (Some(Open::Object), b'}') | (Some(Open::Array), b']') => self.close(),
            (Some(Open::Object), _) => return reject(byte, "after object key:value pair"),
            _ => return reject(byte, "after array element"),
        })
    }
}

fn reject<T>(byte: u8, position: &str) -> Result<T, String> {
    let shown = match byte {
        b'\'' => "\\'".to_owned(),
        b'"' => "\"".to_owned(),
        // Go treats the byte as a character.
        _ => base::text::quote(char::from(byte).to_string().as_bytes()).trim_matches('"').to_owned(),
    };
    Err(format!("invalid character '{shown}' {position}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end_of(text: &str) -> Result<Option<usize>, String> {
        let whole = Scan::default().feed(text.as_bytes());
        let mut scan = Scan::default();
        let mut incremental = Ok(None);
        for at in 0..text.len() {
            incremental = scan.feed(&text.as_bytes()[at..=at]).map(|end| end.map(|end| at + end));
            if incremental != Ok(None) {
                break;
            }
        }
        assert_eq!(whole, incremental, "{text}");
        whole
    }

    #[test]
    fn finds_the_end_of_a_value() {
        let cases = [
            ("{} {}", Some(2)),
            ("  {\"a\":[1,2.5e+3,\"\\u00e9\\\"\",{}],\"b\":null}x", Some(41)),
            ("12x", Some(2)),
            ("-0.5 ", Some(4)),
            ("01", Some(1)),
            ("true", Some(4)),
            ("[]", Some(2)),
            ("\"a\\\\\"b", Some(5)),
            ("{\"a\":", None),
            ("", None),
            (" \n", None),
            ("12", None),
        ];
        for (text, expected) in cases {
            assert_eq!(end_of(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn errors_match_go() {
        let cases = [
            ("hello", "invalid character 'h' looking for beginning of value"),
            ("{'a':1}", "invalid character '\\'' looking for beginning of object key string"),
            ("{\"a\" 1}", "invalid character '1' after object key"),
            ("{\"a\":1 \"b\"", "invalid character '\"' after object key:value pair"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("[1x]", "invalid character 'x' after array element"),
            ("\"\n", "invalid character '\\n' in string literal"),
            ("\"\\x", "invalid character 'x' in string escape code"),
            ("\"\\u12g", "invalid character 'g' in \\u hexadecimal character escape"),
            ("-a", "invalid character 'a' in numeric literal"),
            ("1.a", "invalid character 'a' after decimal point in numeric literal"),
            ("1ea", "invalid character 'a' in exponent of numeric literal"),
            ("trux", "invalid character 'x' in literal true (expecting 'e')"),
            ("\u{feff}{}", "invalid character '\u{ef}' looking for beginning of value"),
        ];
        for (text, expected) in cases {
            assert_eq!(end_of(text), Err(expected.to_owned()), "{text}");
        }
        let deep = "[".repeat(MAX_LEVELS + 1);
        assert_eq!(end_of(&deep), Err("exceeded max depth".to_owned()));
    }
}
