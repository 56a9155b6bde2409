//! Splits the arguments of `watch` into keys and the command to run, exactly as etcdctl does.
//!
//! The flag parser removes `--`, so the command is found in the raw arguments. An interactive line keeps its `--`.

use crate::cli::{Exit, FlagError, Flags};

pub(super) const BAD_NUMBER: &str = "bad number of arguments";
const CONFLICT: &str = "bad number of arguments (found conflicting environment key)";
const NO_COMMAND: &str = "bad number of arguments (found separator --, but no commands)";

/// `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`. Empty means unset.
#[derive(Clone, Debug, Default)]
pub(super) struct EnvironmentKeys {
    pub(super) key: Vec<u8>,
    pub(super) range_end: Vec<u8>,
}

impl EnvironmentKeys {
    fn prepend_to(&self, args: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        let keys = [&self.key, &self.range_end].into_iter().filter(|_| !self.key.is_empty());
        keys.filter(|key| !key.is_empty()).cloned().chain(args).collect()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct WatchArgs {
    pub(super) keys: Vec<Vec<u8>>,
    /// Empty if there is no command to run.
    pub(super) command: Vec<Vec<u8>>,
}

/// `typed` is the raw command line without the name of the binary; `args` are the positional arguments.
pub(super) fn from_command_line(
    typed: &[Vec<u8>],
    args: &[Vec<u8>],
    environment: &EnvironmentKeys,
) -> Result<WatchArgs, Exit> {
    let typed = match typed.iter().position(|word| word == b"watch") {
        Some(at) => &typed[at + 1..],
        None => typed,
    };
    let command = after_separator(typed)?;
    if typed.is_empty() && environment.key.is_empty() {
        return Err(Exit::bad_args(BAD_NUMBER));
    }
    // Any argument that is not part of the command is a key, which conflicts with the environment.
    if !environment.key.is_empty() && args.len() > command.len() {
        return Err(Exit::bad_args(CONFLICT));
    }
    Ok(split_off_command(environment.prepend_to(args.to_vec()), command))
}

/// Parses an interactive line whose first word is `watch`, and sets `flags`.
pub(super) fn from_interactive_line(
    words: &[Vec<u8>],
    environment: &EnvironmentKeys,
    flags: &mut Flags,
) -> Result<WatchArgs, Exit> {
    let words = &words[1..];
    let command = after_separator(words)?;
    let args = flags.parse(words).map_err(|error| match error {
        FlagError::Help => Exit::bad_args("pflag: help requested"),
        FlagError::Bad(why) => Exit::bad_args(why),
    })?;
    if command.is_empty() {
        match (args.is_empty(), environment.key.is_empty()) {
            (true, true) => return Err(Exit::bad_args(BAD_NUMBER)),
            (false, false) => return Err(Exit::bad_args(CONFLICT)),
            _ => {}
        }
    }
    Ok(split_off_command(environment.prepend_to(args), command))
}

/// The words after `--`. Empty if there is none.
fn after_separator(words: &[Vec<u8>]) -> Result<&[Vec<u8>], Exit> {
    let Some(at) = words.iter().position(|word| word == b"--") else { return Ok(&[]) };
    Some(&words[at + 1..]).filter(|command| !command.is_empty()).ok_or_else(|| Exit::bad_args(NO_COMMAND))
}

/// The keys end at the last word that equals the first word of the command.
fn split_off_command(mut keys: Vec<Vec<u8>>, command: &[Vec<u8>]) -> WatchArgs {
    if let Some(first) = command.first() {
        keys.truncate(keys.iter().rposition(|word| word == first).unwrap_or(0));
    }
    WatchArgs { keys, command: command.to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Mode, Path, Program};
    use crate::ctl::commands::ROOT;
    use crate::ctl::commands::watch::WATCH;

    const CTL: Program = Program { name: "ctl", mode: Mode::Native };

    fn words(line: &str) -> Vec<Vec<u8>> {
        line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect()
    }

    fn environment(line: &str) -> EnvironmentKeys {
        let mut keys = words(line).into_iter();
        EnvironmentKeys { key: keys.next().unwrap_or_default(), range_end: keys.next().unwrap_or_default() }
    }

    #[test]
    fn keys_and_command() {
        for (line, from_environment, keys, command) in [
            ("watch foo", "", "foo", ""),
            ("watch foo bar", "", "foo bar", ""),
            ("watch foo -- echo x", "", "foo", "echo x"),
            ("watch foo bar --rev 1 -- echo foo", "", "foo bar", "echo foo"),
            ("watch --rev 1 foo -- echo -n", "", "foo", "echo -n"),
            ("-w json watch foo", "", "foo", ""),
            ("watch", "foo", "foo", ""),
            ("watch", "foo bar", "foo bar", ""),
            ("watch -- echo x", "foo bar", "foo bar", "echo x"),
            ("watch --rev 1 -- echo x", "foo", "foo", "echo x"),
        ] {
            let typed = words(line);
            let (path, rest) = Path::find(CTL, &ROOT, &typed);
            let args = path.flags().parse(&rest).unwrap();
            let found = from_command_line(&typed, &args, &environment(from_environment)).unwrap();
            let expected = WatchArgs { keys: words(keys), command: words(command) };
            assert_eq!(found, expected, "{line}");
        }
    }

    #[test]
    fn rejects_invalid_command_lines() {
        for (line, from_environment, why) in [
            ("watch", "", BAD_NUMBER),
            ("watch foo --", "", NO_COMMAND),
            ("watch --", "foo", NO_COMMAND),
            ("watch foo", "bar", CONFLICT),
            ("watch foo -- echo x", "bar", CONFLICT),
        ] {
            let typed = words(line);
            let (path, rest) = Path::find(CTL, &ROOT, &typed);
            let args = path.flags().parse(&rest).unwrap();
            let result = from_command_line(&typed, &args, &environment(from_environment));
            assert_eq!(result, Err(Exit::bad_args(why)), "{line}");
        }
    }

    #[test]
    fn interactive_lines() {
        let parse = |line: &str, from_environment: &str| {
            let mut flags = Flags::new(WATCH.flags);
            from_interactive_line(&words(line), &environment(from_environment), &mut flags)
                .map(|words| (words, flags.int("rev")))
        };
        for (line, from_environment, keys, command, revision) in [
            ("watch foo", "", "foo", "", 0),
            ("watch foo --rev 3", "", "foo", "", 3),
            ("watch foo bar -- echo x", "", "foo bar", "echo x", 0),
            ("watch", "foo bar", "foo bar", "", 0),
            ("watch --rev 2 -- echo x", "foo", "foo", "echo x", 2),
        ] {
            let expected = (WatchArgs { keys: words(keys), command: words(command) }, revision);
            assert_eq!(parse(line, from_environment), Ok(expected), "{line}");
        }
        for (line, from_environment, why) in [
            ("watch", "", BAD_NUMBER),
            ("watch foo --", "", NO_COMMAND),
            ("watch foo", "bar", CONFLICT),
            ("watch foo --nope", "", "unknown flag: --nope"),
            ("watch foo -w json", "", "unknown shorthand flag: 'w' in -w"),
            ("watch --help", "", "pflag: help requested"),
        ] {
            assert_eq!(parse(line, from_environment), Err(Exit::bad_args(why)), "{line}");
        }
    }
}
