//! Results go to stdout, progress and errors to stderr.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::Once;

/// Prints a line to stdout. A closed pipe is ignored, because the results may also go to a JSON file.
pub fn print_line(line: impl Display) {
    static REPORTED: Once = Once::new();
    if let Err(error) = writeln!(io::stdout().lock(), "{line}")
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        REPORTED.call_once(|| note(format!("cannot write the results to stdout: {error}")));
    }
}

/// Prints a status line to stderr.
pub fn note(line: impl Display) {
    let _ = writeln!(io::stderr().lock(), "{line}");
}
