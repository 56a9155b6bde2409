//! Support for clap's command lines: usage errors as a single line, and the names of values.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::ValueEnum;
use clap::error::ErrorKind;

/// Prints clap's help or version, or a usage error as one line. `arguments` are those after the program's name.
pub fn print_usage(program: &clap::Command, error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    let command = command_of(program, arguments);
    let Some(line) = usage_error(program.get_name(), &command, error) else {
        let _ = error.print();
        return ExitCode::SUCCESS;
    };
    crate::measure::note(line);
    ExitCode::from(2)
}

/// The error and a hint to `command --help`. `None` for a help or version request, which clap prints itself.
fn usage_error(program: &str, command: &str, error: &clap::Error) -> Option<String> {
    let what = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => return None,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => "a command is missing".to_owned(),
        _ => {
            let text = error.to_string();
            // Tips and the usage follow the first paragraph.
            let about: Vec<&str> =
                text.split("\n\n").next().unwrap_or_default().lines().map(str::trim).collect();
            about.join(" ").trim_start_matches("error: ").to_owned()
        }
    };
    Some(format!("{program}: {what}; see {command} --help"))
}

/// The name of a value on the command line.
pub(crate) fn value_name(value: impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

/// Turns `--flag -5` into `--flag=-5`. Otherwise clap reports an unknown flag `-5`, without the name of `--flag`.
pub fn attach_negative_values(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let (mut out, mut words) = (Vec::<OsString>::new(), words.into_iter());
    let is_flag = |word: &[u8]| word.starts_with(b"--") && !word.contains(&b'=');
    while let Some(word) = words.next() {
        match (out.last_mut(), word.as_encoded_bytes()) {
            (_, b"--") => out.extend([word].into_iter().chain(words.by_ref())),
            (Some(flag), [b'-', b'0'..=b'9' | b'.', ..]) if is_flag(flag.as_encoded_bytes()) => {
                flag.extend(["=".into(), word]);
            }
            _ => out.push(word),
        }
    }
    out
}

/// The subcommand that `arguments` select, with the binary's name: `prog sub`.
fn command_of(program: &clap::Command, arguments: &[OsString]) -> String {
    let mut arguments = arguments.iter();
    let path = std::iter::successors(Some(program), |command| command.find_subcommand(arguments.next()?));
    Vec::from_iter(path.map(clap::Command::get_name)).join(" ")
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command};

    use super::*;

    fn message(arguments: &[&str]) -> Option<String> {
        let first = Arg::new("first").long("first").required(true).value_parser(["one", "two"]);
        let command = Command::new("prog").version("1").arg_required_else_help(true).arg(first);
        let second = Arg::new("second").long("second").required(true);
        let error = command.arg(second).try_get_matches_from([&["prog"], arguments].concat());
        usage_error("prog", "prog", &error.expect_err("each is wrong or asks for help"))
    }

    #[test]
    fn finds_the_subcommand_for_the_help_hint() {
        let command = Command::new("prog").subcommand(Command::new("sub").subcommand(Command::new("below")));
        let of =
            |arguments: &[&str]| command_of(&command, &Vec::from_iter(arguments.iter().map(OsString::from)));
        assert_eq!(of(&[]), "prog");
        assert_eq!(of(&["sbu", "below"]), "prog");
        assert_eq!(of(&["sub", "--first", "below"]), "prog sub");
        assert_eq!(of(&["sub", "below", "--first"]), "prog sub below");
        let error = command.clone().try_get_matches_from(["prog", "sub", "--frist"]).unwrap_err();
        assert!(usage_error("prog", "prog sub", &error).unwrap().ends_with("; see prog sub --help"));
    }

    #[test]
    fn formats_an_error_as_one_line() {
        assert_eq!((message(&["--help"]), message(&["--version"])), (None, None));
        assert_eq!(message(&[]).unwrap(), "prog: a command is missing; see prog --help");
        let all = [&["--first", "one"][..], &["--first", "three", "--second", "x"], &["--frist"]];
        for (arguments, expected) in all.into_iter().zip(["--second <second>", "one, two", "--frist"]) {
            let line = message(arguments).unwrap();
            assert!(line.starts_with("prog: ") && line.ends_with("; see prog --help"), "{line}");
            assert!(line.contains(expected) && !line.contains('\n') && !line.contains("error: "), "{line}");
        }
    }
}
