//! Prepares text from devices, paths and the command line for reports, which people print and publish.

use std::ffi::OsString;
use std::path::Path;

use crate::measure::root::read_trimmed;

/// Stands for the machine's name.
pub const HOST: &str = "HOST";

/// Escapes the characters that would control a terminal, or change the direction of the text.
pub fn printable(text: &str) -> String {
    let mut shown = String::new();
    for letter in text.chars() {
        if letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// A path as printable text, without the machine's name.
pub fn public_path(path: &Path) -> String {
    printable(&without_host(&path.to_string_lossy(), &host_name()))
}

/// The command line of this process as printable text, quoted for a shell and without the machine's name.
pub fn public_command(program: &str) -> String {
    command(program, std::env::args_os().skip(1), &host_name())
}

fn host_name() -> String {
    read_trimmed(Path::new("/proc/sys/kernel/hostname")).unwrap_or_default()
}

fn command(program: &str, arguments: impl Iterator<Item = OsString>, host: &str) -> String {
    let mut words = vec![program.to_owned()];
    for argument in arguments {
        let argument = argument.to_string_lossy();
        let word = if words.last().is_some_and(|flag| flag == "--witness") {
            HOST.to_owned()
        } else if argument.starts_with("--witness=") {
            format!("--witness={HOST}")
        } else if is_keyword(&argument, &words) {
            argument.into_owned()
        } else {
            without_host(&argument, host)
        };
        words.push(quoted(printable(&word)));
    }
    words.join(" ")
}

/// A flag or the name of a program stays as it is, also on a machine that is called `etcd`.
fn is_keyword(argument: &str, before: &[String]) -> bool {
    let is_flag = argument.starts_with("--") && !argument.contains('=');
    is_flag || argument.starts_with("--for=") || before.last().is_some_and(|flag| flag == "--for")
}

/// One word for a shell.
pub(crate) fn quoted(word: String) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./:,=%+@".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word;
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Replaces the name, with or without its domain.
fn without_host(text: &str, host: &str) -> String {
    let short = host.split('.').next().unwrap_or(host);
    without_word(&without_word(text, host), short)
}

fn without_word(text: &str, word: &str) -> String {
    let mut shown = text.to_owned();
    for (start, _) in text.rmatch_indices(word).filter(|_| !word.is_empty()) {
        let end = start + word.len();
        if !text[..start].ends_with(char::is_alphanumeric) && !text[end..].starts_with(char::is_alphanumeric)
        {
            shown.replace_range(start..end, HOST);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_no_host_names_and_no_control_characters() {
        for (given, shown) in [
            (
                "/etcd3/etcd|--for|etcd|--html=etcd.example.org.html",
                "/etcd3/HOST --for etcd --html=HOST.html",
            ),
            ("etcd|--json|etcd-report|--for=etcd", "HOST --json HOST-report --for=etcd"),
            ("--witness|w:1|--witness=w:1", "--witness HOST --witness=HOST"),
            ("a b|it's||\x1b[2J\n\u{202e}", r"'a b' 'it'\''s' '' '\u{1b}[2J\n\u{202e}'"),
        ] {
            let arguments = given.split('|').map(OsString::from);
            assert_eq!(command("p", arguments, "etcd.example.org"), format!("p {shown}"));
        }
        assert_eq!(without_host("/a/", ""), "/a/");
    }
}
