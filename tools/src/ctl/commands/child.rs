//! Starts a user's command and reports its failure with Go's error texts.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use base::text::quote;

/// `words` are the executable and its arguments.
pub(super) fn command(words: &[Vec<u8>]) -> Command {
    let mut command = Command::new(OsStr::from_bytes(&words[0]));
    command.args(words[1..].iter().map(|word| OsStr::from_bytes(word)));
    command
}

pub(super) fn spawn_error(name: &[u8], error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::NotFound && !name.contains(&b'/') {
        return format!("exec: {}: executable file not found in $PATH", quote(name));
    }
    let why = crate::cli::os_error(error);
    format!("fork/exec {}: {why}", String::from_utf8_lossy(name))
}

/// The error text, or `None` on success.
pub(super) fn failure(status: ExitStatus) -> Option<String> {
    match (status.code(), status.signal()) {
        (Some(0), _) => None,
        (Some(code), _) => Some(format!("exit status {code}")),
        (None, signal) => {
            let dumped = if status.core_dumped() { " (core dumped)" } else { "" };
            Some(format!("signal: {}{dumped}", signal_name(signal.unwrap_or_default())))
        }
    }
}

fn signal_name(signal: i32) -> String {
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        4 => "illegal instruction",
        5 => "trace/breakpoint trap",
        6 => "aborted",
        7 => "bus error",
        8 => "floating point exception",
        9 => "killed",
        10 => "user defined signal 1",
        11 => "segmentation fault",
        12 => "user defined signal 2",
        13 => "broken pipe",
        14 => "alarm clock",
        15 => "terminated",
        _ => return format!("signal {signal}"),
    };
    name.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_exit_statuses_as_go_does() {
        for (script, expected) in [
            ("exit 0", None),
            ("exit 3", Some("exit status 3")),
            ("kill -KILL $$", Some("signal: killed")),
            ("kill -TERM $$", Some("signal: terminated")),
        ] {
            let words = ["sh", "-c", script].map(|word| word.as_bytes().to_vec());
            assert_eq!(failure(command(&words).status().unwrap()).as_deref(), expected, "{script}");
        }
        for (name, expected) in [
            ("no-such-program", "exec: \"no-such-program\": executable file not found in $PATH"),
            ("/no/such/program", "fork/exec /no/such/program: no such file or directory"),
            ("/", "fork/exec /: permission denied"),
        ] {
            let error = command(&[name.as_bytes().to_vec()]).status().unwrap_err();
            assert_eq!(spawn_error(name.as_bytes(), &error), expected);
        }
    }
}
