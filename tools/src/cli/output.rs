//! Writes to stdout and stderr.

use std::io::Write;

use super::exit::Code;

/// Writes and flushes. Exits the process if stdout is closed.
pub(crate) fn write_out(bytes: &[u8]) {
    let mut out = std::io::stdout().lock();
    if out.write_all(bytes).and_then(|()| out.flush()).is_err() {
        std::process::exit(i32::from(Code::Error.number()));
    }
}

/// Ignores write errors, which cannot be reported anywhere.
pub(crate) fn write_err(text: &str) {
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}

/// Writes a remark to stderr.
pub(crate) fn note(text: &str) {
    write_err(&format!("note: {text}\n"));
}

/// Makes text from the network safe for a terminal. Control characters, the marks that change the direction of text,
/// and bytes that are not UTF-8 become escapes such as `\x1b`.
pub(crate) fn printable(text: impl AsRef<[u8]>) -> String {
    let mut out = String::new();
    for chunk in text.as_ref().utf8_chunks() {
        for letter in chunk.valid().chars() {
            match u32::from(letter) {
                code @ (0..0x20 | 0x7f) => out += &format!("\\x{code:02x}"),
                code @ (0x80..0xa0 | 0x61c | 0x200e | 0x200f | 0x2028..=0x202e | 0x2066..=0x2069) => {
                    out += &format!("\\u{code:04x}");
                }
                _ => out.push(letter),
            }
        }
        out.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    out
}
