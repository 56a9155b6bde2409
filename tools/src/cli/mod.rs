//! The command line of both binaries: the parsing rules and help layout of Go's pflag and cobra, and exit codes.

pub(crate) mod backup_flags;
pub(crate) mod clap_tree;
pub(crate) mod completion;
pub(crate) mod help;
mod output;
mod tree;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::time::Duration;

use base::text;
pub(crate) use output::{Format, Progress, align, draw, note, printable, write_err, write_line, write_out};
pub(crate) use server_base::pflag::{Flag, FlagError, Flags, Kind, flag_table};
pub(crate) use tree::{Arguments, Command, Invocation, Mode, Path, Program, Removed};

pub(crate) const WRITE_OUT: Flag = Flag::with_short(
    "write-out",
    'w',
    Kind::Text("simple"),
    "set the output format (fields, json, protobuf, simple, table)",
);

/// A boolean flag that is off by default.
pub(crate) const fn switch(name: &'static str, usage: &'static str) -> Flag {
    Flag::new(name, Kind::Bool(false), usage)
}

/// A flag whose text is empty by default.
pub(crate) const fn text_flag(name: &'static str, usage: &'static str) -> Flag {
    Flag::new(name, Kind::Text(""), usage)
}

pub(crate) fn duration(flags: &Flags, name: &str) -> Result<Duration, Exit> {
    let nanos = u64::try_from(flags.duration(name));
    nanos.map(Duration::from_nanos).map_err(|_| Exit::bad_args(format_args!("--{name} must not be negative")))
}

/// Runs one command line. The first of `args` is the name of the binary.
///
/// If that name is `etcd_name`, the binary uses it in its output and behaves exactly like etcd's tool.
pub(crate) fn main(
    args: impl IntoIterator<Item = OsString>,
    name: &'static str,
    etcd_name: &'static str,
    root: &'static Command,
) -> ExitCode {
    let mut args = args.into_iter();
    let called = args.next().map(std::path::PathBuf::from);
    let is_etcd_name = called.is_some_and(|path| path.file_name().is_some_and(|file| file == etcd_name));
    let args: Vec<Vec<u8>> = args.map(OsString::into_vec).collect();
    let program = match is_etcd_name {
        true => Program { name: etcd_name, mode: Mode::Etcd },
        false => Program { name, mode: Mode::Native },
    };
    let root = root.etcd_variant.filter(|_| is_etcd_name).unwrap_or(root);
    let Err(exit) = run(program, root, &args) else { return ExitCode::SUCCESS };
    write_err(&exit.text);
    ExitCode::from(exit.code.number())
}

pub(crate) fn run(program: Program, root: &'static Command, typed: &[Vec<u8>]) -> Result<(), Exit> {
    let version = [b"version".to_vec()];
    // etcd's tools have a `version` command but no `--version` flag.
    let typed = match typed {
        [flag] if flag == b"--version" && program.mode == Mode::Native => &version,
        _ => typed,
    };
    let (path, rest) = Path::find(program, root, typed);
    let command = path.command();
    // Below the root, etcd's tools print their help for an unknown command and exit with 0.
    let needs_subcommand = program.mode == Mode::Native && command.run.is_none();
    if (path.commands.len() == 1 || needs_subcommand)
        && let Some(&unknown) = path.positionals(&rest).first()
    {
        // An unknown flag is assumed to have a value, which may be the name of a removed command.
        let is_removed = |word: &&Vec<u8>| tree::command_advice(&path, word).is_some();
        let name = rest[..unknown].iter().find(is_removed).unwrap_or(&rest[unknown]);
        return Err(unknown_command(&path, name, &tree::flag_advice(&path, &rest)));
    }
    let mut flags = path.flags();
    let args = match flags.parse(&rest) {
        Ok(args) => args,
        Err(FlagError::Help) => return help::print(&path),
        Err(FlagError::Bad(why)) => {
            return Err(usage_error(&path, &(why + &tree::flag_advice(&path, &rest))));
        }
    };
    if command.arguments == Arguments::Rejected
        && program.mode == Mode::Native
        && let Some(word) = args.first()
    {
        let (names, word) = (path.names(), text::quote(word));
        return Err(Exit::bad_args(format!("\"{names}\" takes no arguments, and was given {word}")));
    }
    match command.run {
        Some(run) => run(Invocation { path: &path, flags, args, raw: typed }),
        None => help::print(&path),
    }
}

/// cobra's error for an invalid command line.
pub(crate) fn usage_error(path: &Path, why: &str) -> Exit {
    usage_exit(path.program, path.command(), why, &help::usage(path))
}

fn unknown_command(path: &Path, name: &[u8], flag_advice: &str) -> Exit {
    let (command, names) = (path.command(), path.names());
    let why = tree::command_advice(path, name).unwrap_or_else(|| {
        let why = format!("unknown command {} for {names:?}", text::quote(name));
        match &tree::suggestions(command, &String::from_utf8_lossy(name))[..] {
            [] => why,
            similar => format!("{why}\n\nDid you mean this?\n\t{}\n", similar.join("\n\t")),
        }
    });
    usage_exit(path.program, command, &(why + flag_advice), &format!("Run '{names} --help' for usage."))
}

fn usage_exit(program: Program, command: &Command, why: &str, hint: &str) -> Exit {
    let text = format!("Error: {why}\n{hint}\n");
    match program.is_etcdutl() {
        true => Exit { code: Code::Error, text: format!("{text}Error: {why}\n") },
        false => Exit { code: command.usage_error, text },
    }
}

/// Formats an OS error as Go does.
pub(crate) fn os_error(error: &std::io::Error) -> String {
    error.to_string().split(" (os error").next().unwrap_or_default().to_lowercase()
}

/// etcd's exit codes, plus `Undecided`, `Incomplete` and `MayBeOld`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Error,
    BadConnection,
    /// `check` or `inspect` could not reach a verdict. Exit code 1 is reserved for corruption there.
    Undecided,
    /// A line of a txn or of an interactive watch is invalid.
    InvalidInput,
    /// A flag exists but its value is not supported.
    BadFeature,
    Interrupted,
    /// `changes`, `undo` or `defrag` did its work, but has left out what it reported.
    Incomplete,
    /// `snapshot save` has saved a file, but its member has not caught up with a leader.
    MayBeOld,
    BadArgs,
    /// The exit code of a child process, or any code without a name.
    Other(u8),
}

impl Code {
    pub(crate) fn number(self) -> u8 {
        match self {
            Code::Error => 1,
            Code::BadConnection | Code::Undecided => 2,
            Code::InvalidInput => 3,
            Code::BadFeature => 4,
            Code::Interrupted => 5,
            Code::Incomplete => 7,
            Code::MayBeOld => 8,
            Code::BadArgs => 128,
            Code::Other(number) => number,
        }
    }
}

/// An early exit of the process.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Exit {
    pub(crate) code: Code,
    /// Written to stderr unchanged.
    pub(crate) text: String,
}

impl Exit {
    /// Prints `Error: <message>`.
    pub(crate) fn new(code: Code, message: impl std::fmt::Display) -> Exit {
        Exit { code, text: format!("Error: {message}\n") }
    }

    /// A general error, with exit code 1.
    pub(crate) fn error(message: impl std::fmt::Display) -> Exit {
        Exit::new(Code::Error, message)
    }

    pub(crate) fn bad_args(message: impl std::fmt::Display) -> Exit {
        Exit::new(Code::BadArgs, message)
    }

    /// Prints nothing, because the caller has already reported the error.
    pub(crate) fn silent(code: Code) -> Exit {
        Exit { code, text: String::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::ROOT;

    fn run_as(mode: Mode, line: &str) -> Result<(), Exit> {
        let args: Vec<_> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        run(Program { name: "ctl", mode }, &ROOT, &args)
    }

    #[test]
    fn removed_commands_and_flags_fail_and_name_their_replacement() {
        for (line, expected) in [
            ("snapshot status f", "use `gravenutl snapshot status`"),
            ("-w table snapshot status f", "use `gravenutl snapshot status`"),
            ("snapshot --data-dir d restore f", "use `gravenutl snapshot restore`"),
            ("snapshot restore f --skip-hash-check", "use `gravenutl snapshot restore`"),
            ("snapshot --skip-hash-check restore f", "use `gravenutl snapshot restore`"),
            ("defrag --data-dir=d", "use `gravenutl defrag --data-dir`"),
            (
                "--ca-file c cluster-health",
                "--cluster`\n--ca-file does not exist in this version; use --cacert",
            ),
            ("--no-sync member list", "--no-sync does not exist in this version"),
            ("member list -C h:1", "use --endpoints"),
            ("user grant u --roles r", "use `gravenctl user grant-role USER ROLE`"),
            (
                "lease revok3 1",
                "unknown command \"revok3\" for \"ctl lease\"\n\nDid you mean this?\n\trevoke",
            ),
        ] {
            let exit = run_as(Mode::Native, line).unwrap_err();
            assert!(exit.code.number() != 0 && exit.text.contains(expected), "{line}: {}", exit.text);
        }
        assert!(!run_as(Mode::Etcd, "ls --ca-file c").unwrap_err().text.contains("use"));
    }

    #[test]
    fn no_removed_name_hides_an_existing_one() {
        for removed in ROOT.removed {
            for name in removed.names {
                let exit =
                    run_as(Mode::Native, format!("{} {name}", removed.parent).trim_start()).unwrap_err();
                assert!(exit.text.contains(removed.replacement), "{name}: {}", exit.text);
            }
        }
    }
}
