//! Results go to stdout, progress and errors to stderr.

use std::fmt::Display;
use std::io::{self, Write};

/// Prints a line to stdout. A closed pipe is ignored, because the results may also go to a JSON file.
pub fn print_line(line: impl Display) {
    let _ = writeln!(io::stdout().lock(), "{line}");
}

/// Prints a status line to stderr.
pub fn note(line: impl Display) {
    let _ = writeln!(io::stderr().lock(), "{line}");
}
