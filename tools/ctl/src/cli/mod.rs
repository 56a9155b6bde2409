//! What the programs share: a command line with Go's rules (pflag, cobra), help texts in their layout, exit codes.

pub(crate) mod completion;
pub(crate) mod definition;
pub(crate) mod exit;
pub(crate) mod flags;
pub(crate) mod help;
pub(crate) mod output;
pub(crate) mod table;
pub(crate) mod tree;

use exit::{Code, Exit};
use flags::FlagError;
use output::{write_err, write_out};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use tree::{Action, Arguments, Command, Invocation, Manner, Path, Program};

/// Runs one command line; the first of `args` is the program.
///
/// Called by the name of etcd's program, it calls itself so and has its manner.
pub(crate) fn main(
    args: impl IntoIterator<Item = OsString>,
    name: &'static str,
    etcds_name: &'static str,
    root: &'static Command,
) -> ExitCode {
    let mut args = args.into_iter();
    let called = args.next().map(std::path::PathBuf::from);
    let is_etcds = called.is_some_and(|path| path.file_name().is_some_and(|file| file == etcds_name));
    let args: Vec<Vec<u8>> = args.map(OsString::into_vec).collect();
    let program = match is_etcds {
        true => Program { name: etcds_name, manner: Manner::Etcds },
        false => Program { name, manner: Manner::Own },
    };
    let root = root.etcds.filter(|_| is_etcds).unwrap_or(root);
    let code = match run(program, root, &args) {
        Ok(()) => Code::Success,
        Err(exit) => {
            write_err(&exit.text);
            exit.code
        }
    };
    ExitCode::from(code.number())
}

fn run(program: Program, root: &'static Command, typed: &[Vec<u8>]) -> Result<(), Exit> {
    let version = [b"version".to_vec()];
    // etcd's programs have the command alone.
    let typed = match typed {
        [flag] if flag == b"--version" && program.manner == Manner::Own => &version,
        _ => typed,
    };
    let (path, rest) = Path::find(program, root, typed);
    let command = path.command();
    if path.commands.len() == 1
        && let Some(&unknown) = path.words(&rest).first()
    {
        return Err(unknown_command(program, root, &String::from_utf8_lossy(&rest[unknown])));
    }
    let mut flags = path.flags();
    let args = match flags.parse(&rest) {
        Ok(args) => args,
        Err(FlagError::Help) => {
            write_out(help::help(&path).as_bytes());
            return Ok(());
        }
        Err(FlagError::Bad(why)) => return Err(misused(&path, &why)),
    };
    if command.arguments == Arguments::Refused
        && program.manner == Manner::Own
        && let Some(word) = args.first()
    {
        let (names, word) = (path.names(), text::quote(word));
        return Err(Exit::bad_args(format!("\"{names}\" takes no arguments, and was given {word}")));
    }
    match command.action {
        Action::Run(run) => run(Invocation { path: &path, flags, args, raw: typed }),
        Action::Overview => {
            write_out(help::help(&path).as_bytes());
            Ok(())
        }
    }
}

/// What cobra says of a command line that it refuses.
pub(crate) fn misused(path: &Path, why: &str) -> Exit {
    refusal(path.program, path.command(), why, &help::usage(path))
}

fn unknown_command(program: Program, root: &'static Command, name: &str) -> Exit {
    let mut why = format!("unknown command {} for {:?}", text::quote(name.as_bytes()), program.name);
    let near = tree::suggestions(root, name);
    if !near.is_empty() {
        why += &format!("\n\nDid you mean this?\n\t{}\n", near.join("\n\t"));
    }
    refusal(program, root, &why, &format!("Run '{} --help' for usage.", program.name))
}

fn refusal(program: Program, command: &Command, why: &str, advice: &str) -> Exit {
    let text = format!("Error: {why}\n{advice}\n");
    match program.is_etcdutl() {
        true => Exit { code: Code::Error, text: format!("{text}Error: {why}\n") },
        false => Exit { code: command.misused, text },
    }
}

/// What the system has refused, as Go words it.
pub(crate) fn os_error(error: &std::io::Error) -> String {
    error.to_string().split(" (os error").next().unwrap_or_default().to_lowercase()
}
