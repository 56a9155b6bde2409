//! Reads passwords from the terminal or from stdin.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;

use rustix::process::{Signal, kill_process_group};
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr,
};

use crate::cli::{Code, Exit, Mode, write_err, write_out};

/// The bytes of Ctrl-C and Ctrl-\.
const INTERRUPT: [u8; 2] = [0x03, 0x1c];

/// Reads a line without echo. Trims white space as etcdctl does, so that passwords set with it still work.
pub(crate) fn prompt(prompt: &str, mode: Mode) -> Result<String, Exit> {
    // A prompt on redirected stdout would become part of the command's output.
    let print = |text: &str| match mode {
        Mode::Native if !io::stdout().is_terminal() => write_err(text),
        _ => write_out(text),
    };
    print(prompt);
    let echo_off = EchoOff::begin();
    let keys: &[u8] = if echo_off.is_some() { &INTERRUPT } else { &[] };
    let line = read_line(keys);
    drop(echo_off);
    let line = line.map_err(|error| Exit::error(format!("failed during password entry: {error}")))?;
    if line.last().is_some_and(|last| keys.contains(last)) {
        return Err(interrupted(mode));
    }
    // The user's newline was not echoed.
    print("\n");
    text(&line).map(|line| line.trim().to_owned())
}

fn interrupted(mode: Mode) -> Exit {
    if mode == Mode::Native
        && let Ok(group) = tcgetpgrp(io::stdin())
    {
        // Signal the foreground process group as the terminal would, so that a calling script stops too.
        let _ = kill_process_group(group, Signal::INT);
    }
    Exit::silent(Code::Other(255))
}

/// Reads one line of stdin. etcdctl uses only its first word, and accepts an empty password.
pub(crate) fn from_stdin(mode: Mode) -> Result<String, Exit> {
    let line = read_line(&[]).map_err(Exit::error)?;
    let line = text(&line)?;
    match mode {
        Mode::Native => {
            let line = line.trim_start_matches('\u{feff}').trim_end_matches('\r');
            not_empty(line.to_owned(), mode)
        }
        Mode::Etcd => Ok(line.split_whitespace().next().unwrap_or_default().to_owned()),
    }
}

/// A user with an empty password could never log in.
pub(crate) fn not_empty(password: String, mode: Mode) -> Result<String, Exit> {
    match mode {
        Mode::Native if password.is_empty() => Err(Exit::bad_args("empty password")),
        _ => Ok(password),
    }
}

fn text(line: &[u8]) -> Result<String, Exit> {
    String::from_utf8(line.to_vec()).map_err(|_| Exit::bad_args("the password is not UTF-8"))
}

/// Reads up to a newline or one of `keys`. Reads byte by byte, to leave the remaining input for the next reader.
fn read_line(keys: &[u8]) -> io::Result<Vec<u8>> {
    let mut stdin = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut line = Vec::new();
    let mut byte = [0];
    while stdin.read(&mut byte)? == 1 && byte[0] != b'\n' {
        line.push(byte[0]);
        if keys.contains(&byte[0]) {
            break;
        }
    }
    Ok(line)
}

/// Disables terminal echo until dropped.
struct EchoOff {
    before: Termios,
}

impl EchoOff {
    /// `None` if stdin is not a terminal.
    fn begin() -> Option<EchoOff> {
        let stdin = io::stdin();
        let before = tcgetattr(&stdin).ok()?;
        let mut silent = before.clone();
        // Make the interrupt keys end the line instead of the process, which would leave echo disabled.
        silent.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
        for (index, key) in [SpecialCodeIndex::VEOL, SpecialCodeIndex::VEOL2].into_iter().zip(INTERRUPT) {
            silent.special_codes[index] = key;
        }
        tcsetattr(&stdin, OptionalActions::Now, &silent).ok()?;
        Some(EchoOff { before })
    }
}

impl Drop for EchoOff {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}
