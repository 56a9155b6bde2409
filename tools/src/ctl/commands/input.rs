//! Reads stdin without the buffer of `io::Stdin`, so that the next reader gets the unread input.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, IsTerminal, Read};
use std::os::fd::AsFd;

use base::text::unquote;
use server_base::encoding::{self, Encoding, UTF_8};

use crate::cli::{Code, Exit, Mode, write_err};

fn stdin() -> io::Result<File> {
    Ok(File::from(io::stdin().as_fd().try_clone_to_owned()?))
}

pub(super) fn rest() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stdin()?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Tells a user at a terminal which input is expected. etcdctl waits silently.
pub(super) fn prompt_at_terminal(mode: Mode, what: &str) {
    if mode == Mode::Native && io::stdin().is_terminal() {
        write_err(&format!("reading {what}\n"));
    }
}

pub(super) struct Lines {
    source: Box<dyn BufRead + Send>,
    mode: Mode,
    is_first: bool,
}

impl Lines {
    pub(super) fn open(mode: Mode) -> Result<Lines, Exit> {
        let file = stdin().map_err(|error| Exit::new(Code::InvalidInput, error))?;
        Ok(Lines::of(BufReader::with_capacity(4096, file), mode))
    }

    pub(super) fn of(source: impl BufRead + Send + 'static, mode: Mode) -> Lines {
        Lines { source: Box::new(source), mode, is_first: true }
    }

    /// The next line without its newline. etcdctl ignores a last line that has no newline.
    pub(super) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.source.read_until(b'\n', &mut line)?;
        if std::mem::take(&mut self.is_first) && self.mode == Mode::Native {
            line = self.decoded(line)?;
        }
        if line.last() == Some(&b'\n') {
            line.pop();
            return Ok(Some(line));
        }
        Ok(Some(line).filter(|line| !line.is_empty() && self.mode == Mode::Native))
    }

    /// Strips a byte-order mark from the first line. UTF-16 is converted as a whole, and other input stays bytes.
    fn decoded(&mut self, mut line: Vec<u8>) -> io::Result<Vec<u8>> {
        match Encoding::for_bom(&line) {
            Some((found, mark)) if found == UTF_8 => return Ok(line.split_off(mark)),
            Some(_) => self.source.read_to_end(&mut line)?,
            // No request has a zero byte so early. Decoding fails, and names the cause.
            None if line.iter().take(2).any(|byte| *byte == 0) => 0,
            None => return Ok(line),
        };
        let text = encoding::decode(&line).map_err(io::Error::other)?;
        self.source = Box::new(Cursor::new(text));
        let mut line = Vec::new();
        self.source.read_until(b'\n', &mut line)?;
        Ok(line)
    }
}

/// Splits a line of interactive input into words, with single and double quotes.
///
/// White space separates words. A quoted word ends at the matching quote. An unmatched quote is skipped.
///
/// Returns `None` if a double-quoted word is not a valid Go string literal.
pub(crate) fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(&first) = rest.first() {
        let length = match first {
            b'"' => double_quoted(rest),
            b'\'' => rest[1..].iter().position(|&b| b == b'\'').map(|end| end + 2),
            _ if is_space(first) => None,
            _ => Some(rest.iter().position(|&b| is_space(b)).unwrap_or(rest.len())),
        };
        let Some(length) = length else {
            rest = &rest[1..];
            continue;
        };
        let (word, tail) = rest.split_at(length);
        words.push(match first {
            b'"' => unquote(word)?.0,
            b'\'' => word[1..length - 1].to_vec(),
            _ => word.to_vec(),
        });
        rest = tail;
    }
    Some(words)
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0c)
}

/// The length of a double-quoted word, including both quotes. A backslash escapes the next byte.
fn double_quoted(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => {
                text.get(at + 1).filter(|&&next| next != b'\n')?;
                at += 2;
            }
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8], mode: Mode) -> Vec<String> {
        let mut lines = Lines::of(Cursor::new(bytes.to_vec()), mode);
        std::iter::from_fn(|| lines.next().unwrap()).map(|line| String::from_utf8(line).unwrap()).collect()
    }

    #[test]
    fn reads_utf8_and_marked_utf16() {
        let text = "put k \u{e9}\n\nput j w";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
        ] {
            assert_eq!(lines(&bytes, Mode::Native), ["put k \u{e9}", "", "put j w"], "{bytes:?}");
        }
        let first = |bytes: &[u8]| Lines::of(Cursor::new(bytes.to_vec()), Mode::Native).next();
        assert!(first(b"\xff\xfea\0b").unwrap_err().to_string().contains("not UTF-8"));
        for unmarked in [little, big] {
            assert!(first(&unmarked).unwrap_err().to_string().contains("without a byte order mark"));
        }
        assert_eq!(first(b"put k \xe9\0\n").unwrap().unwrap(), b"put k \xe9\0");
    }

    #[test]
    fn etcd_mode_keeps_the_bom_and_ignores_an_unterminated_line() {
        assert_eq!(lines(b"\xef\xbb\xbfa\nb", Mode::Etcd), ["\u{feff}a"]);
    }

    #[test]
    fn splits() {
        for (line, expected) in [
            ("put a b", &["put", "a", "b"][..]),
            ("  put\ta   b ", &["put", "a", "b"]),
            (r#"put "a b" 'c d'"#, &["put", "a b", "c d"]),
            (r#"put "a\n\x41" ''"#, &["put", "a\nA", ""]),
            (r#"a"b c'd"#, &["a\"b", "c'd"]),
            (r#""a"b"#, &["a", "b"]),
            (r#"put "open"#, &["put", "open"]),
            ("it's", &["it's"]),
            ("' x", &["x"]),
            ("", &[]),
        ] {
            let words = split_words(line.as_bytes()).unwrap();
            let expected: Vec<_> = expected.iter().map(|word| word.as_bytes().to_vec()).collect();
            assert_eq!(words, expected, "{line}");
        }
        assert_eq!(split_words(br#"put "\q" b"#), None);
    }
}
