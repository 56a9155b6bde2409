//! The command line of both binaries: the parsing rules and help layout of Go's pflag and cobra, and exit codes.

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
use tree::{Action, Arguments, Command, Invocation, Mode, Path, Program};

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
    // etcd's tools have a `version` command but no `--version` flag.
    let typed = match typed {
        [flag] if flag == b"--version" && program.mode == Mode::Native => &version,
        _ => typed,
    };
    let (path, rest) = Path::find(program, root, typed);
    let command = path.command();
    if path.commands.len() == 1
        && let Some(&unknown) = path.positionals(&rest).first()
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
        Err(FlagError::Bad(why)) => return Err(usage_error(&path, &why)),
    };
    if command.arguments == Arguments::Rejected
        && program.mode == Mode::Native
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

/// cobra's error for an invalid command line.
pub(crate) fn usage_error(path: &Path, why: &str) -> Exit {
    usage_exit(path.program, path.command(), why, &help::usage(path))
}

fn unknown_command(program: Program, root: &'static Command, name: &str) -> Exit {
    let mut why = format!("unknown command {} for {:?}", text::quote(name.as_bytes()), program.name);
    let suggestions = tree::suggestions(root, name);
    if !suggestions.is_empty() {
        why += &format!("\n\nDid you mean this?\n\t{}\n", suggestions.join("\n\t"));
    }
    usage_exit(program, root, &why, &format!("Run '{} --help' for usage.", program.name))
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
