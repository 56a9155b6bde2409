//! The input of `txn`: three parts with one entry per line. An empty line ends each part.
//!
//! Native mode is more lenient: a quoted value may span lines, and a file may omit the last empty line and trailing
//! empty parts. Interactive input must end every part with an empty line; there, end of input cancels the txn.

use crate::cli::{Code, Exit, Mode};
use crate::ctl::commands::input::Lines;

/// The part of a script, which determines the quoting rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// Go's double quotes and backquotes, at any position.
    Comparisons,
    /// Shell quotes, at the start of a word.
    Requests,
}

pub(super) struct Script {
    lines: Lines,
    mode: Mode,
    /// Whether end of input also ends the remaining parts.
    may_end_early: bool,
    /// The number of the last line read, starting at 1.
    number: usize,
    has_ended: bool,
}

impl Script {
    pub(super) fn new(lines: Lines, mode: Mode, is_interactive: bool) -> Script {
        let may_end_early = mode == Mode::Native && !is_interactive;
        Script { lines, mode, may_end_early, number: 0, has_ended: false }
    }

    /// Reads the entries up to the next empty line, and parses each immediately.
    pub(super) fn part<T>(
        &mut self,
        part: Part,
        parse: impl Fn(&[u8]) -> Result<T, Exit>,
    ) -> Result<Vec<T>, Exit> {
        let mut parsed = Vec::new();
        while !self.has_ended {
            let Some(line) = self.line()? else {
                if !self.may_end_early {
                    return Err(invalid("EOF"));
                }
                if part == Part::Comparisons {
                    return Err(invalid(
                        "EOF: requests are missing: they come after the comparisons and an empty line",
                    ));
                }
                self.has_ended = true;
                break;
            };
            if line.trim_ascii().is_empty() {
                break;
            }
            let entry = if self.mode == Mode::Native { self.join_quoted_lines(part, line)? } else { line };
            parsed.push(parse(entry.trim_ascii())?);
        }
        Ok(parsed)
    }

    fn line(&mut self) -> Result<Option<Vec<u8>>, Exit> {
        self.number += 1;
        self.lines.next().map_err(invalid)
    }

    /// Appends further lines to `entry` until no quote is open.
    fn join_quoted_lines(&mut self, part: Part, mut entry: Vec<u8>) -> Result<Vec<u8>, Exit> {
        let first = self.number;
        let mut open = open_quote(part, None, &entry);
        while let Some(quote) = open {
            if entry.ends_with(b"\r") {
                entry.pop();
            }
            if quote == b'"' && entry.iter().rev().take_while(|&&byte| byte == b'\\').count() % 2 == 1 {
                return Err(invalid(format!("line {}: a backslash can't end a line in quotes", self.number)));
            }
            // Inside double quotes, a newline must be a Go escape sequence.
            entry.extend_from_slice(if quote == b'"' { b"\\n" } else { b"\n" });
            let Some(line) = self.line()? else {
                return Err(invalid(format!("line {first}: a quote is opened and never closed")));
            };
            open = open_quote(part, open, &line);
            entry.extend_from_slice(&line);
        }
        Ok(entry)
    }
}

/// The quote that is open after `line`, given the one that was open before it.
fn open_quote(part: Part, mut open: Option<u8>, line: &[u8]) -> Option<u8> {
    let mut begins_word = true;
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        match open {
            Some(b'"') if byte == b'\\' => {
                bytes.next();
            }
            Some(quote) => {
                if byte == quote {
                    (open, begins_word) = (None, true);
                }
            }
            None => {
                let opens = match part {
                    Part::Comparisons => matches!(byte, b'"' | b'`'),
                    Part::Requests => begins_word && matches!(byte, b'"' | b'\''),
                };
                open = opens.then_some(byte);
                begins_word = byte.is_ascii_whitespace();
            }
        }
    }
    open
}

pub(super) fn invalid(why: impl std::fmt::Display) -> Exit {
    Exit::new(Code::InvalidInput, why)
}
