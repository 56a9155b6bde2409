//! Writes to stdout and stderr.

use super::exit::Code;
use std::io::Write;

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
