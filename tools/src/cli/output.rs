//! Writes to stdout and stderr, and names the formats of `--write-out`.

use std::io::{IsTerminal as _, Write};
use std::time::{Duration, Instant};

use super::{Code, Exit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Format, Exit> {
        Ok(match name {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => return Err(Exit::new(Code::BadFeature, "unsupported output format")),
        })
    }

    pub(crate) fn unsupported(self) -> Exit {
        let name = format!("{self:?}").to_lowercase();
        Exit::new(Code::BadFeature, format!("{name} not supported as output format"))
    }

    /// For a command that has only JSON and one text, which is a table.
    pub(crate) fn is_json(self) -> Result<bool, Exit> {
        match self {
            Format::Simple | Format::Table => Ok(false),
            Format::Json => Ok(true),
            Format::Fields | Format::Protobuf => Err(self.unsupported()),
        }
    }

    /// For a command that has only the simple format and JSON.
    pub(crate) fn check_simple_or_json(self) -> Result<(), Exit> {
        if matches!(self, Format::Simple | Format::Json) { Ok(()) } else { Err(self.unsupported()) }
    }
}

/// Writes and flushes. Exits the process if stdout is closed.
pub(crate) fn write_out(bytes: impl AsRef<[u8]>) {
    let mut out = std::io::stdout().lock();
    if out.write_all(bytes.as_ref()).and_then(|()| out.flush()).is_err() {
        std::process::exit(i32::from(Code::Error.number()));
    }
}

pub(crate) fn write_line(text: impl std::fmt::Display) {
    write_out(format!("{text}\n"));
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

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const BAR_COLUMNS: u64 = 30;
const ERASE_LINE: &str = "\r\x1b[K";

/// One line of progress on stderr, if that is a terminal. The line is erased on drop.
pub(crate) struct Progress {
    is_terminal: bool,
    /// `None` while no line is shown.
    drawn_at: Option<Instant>,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress { is_terminal: std::io::stderr().is_terminal(), drawn_at: None }
    }

    pub(crate) fn bar(&mut self, done: u64, total: u64, unit: &str) {
        self.line(|| {
            let share = |whole: u64| done.min(total).saturating_mul(whole) / total.max(1);
            let bar = "#".repeat(share(BAR_COLUMNS) as usize);
            format!("[{bar:0$}] {1:3}%  {done} of {total} {unit}", BAR_COLUMNS as usize, share(100))
        });
    }

    /// Calls `text` only if the line is due to be drawn.
    pub(crate) fn line(&mut self, text: impl FnOnce() -> String) {
        if self.is_terminal && self.drawn_at.is_none_or(|at| at.elapsed() >= REDRAW_INTERVAL) {
            write_err(&format!("{ERASE_LINE}{}", text()));
            self.drawn_at = Some(Instant::now());
        }
    }

    /// Call this before printing anything else.
    pub(crate) fn erase(&mut self) {
        if self.drawn_at.take().is_some() {
            write_err(ERASE_LINE);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.erase();
    }
}
