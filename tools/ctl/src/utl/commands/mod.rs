//! The commands, one file each. Names that only etcdutl knows are here too, because prefixes are told apart by all names.

mod check;
mod defrag;
mod hashkv;
mod inspect;
mod migrate;
mod restore;
mod version;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use super::examine::examine;
use super::export::EXPORT;
use super::finding::Verdict;
use super::import::IMPORT;
use super::print::Format;
use super::report::Report;
use super::snapshot::SNAPSHOT;
use crate::cli::completion;
use crate::cli::exit::{Code, Exit};
use crate::cli::flags::{Flag, Kind};
use crate::cli::help::usage;
use crate::cli::tree::{Action, Command, Invocation, Manner};

/// The program itself.
pub(super) static ROOT: Command = Command {
    short: "An administrative command line tool for the files of a stopped member.",
    inherited: &[
        Flag::with_short(
            "write-out",
            'w',
            Kind::Text("simple"),
            "set the output format (json, simple; of a snapshot also fields, table)",
        ),
        Flag::new(
            "timeout",
            Kind::Duration(10_000_000_000),
            "accepted without effect: whoever has a file open is not waited for",
        ),
    ],
    subcommands: &[
        &check::CHECK,
        &defrag::DEFRAG,
        &hashkv::HASHKV,
        &migrate::MIGRATE,
        &COMPLETION,
        &EXPORT,
        &IMPORT,
        &inspect::INSPECT,
        &restore::RESTORE,
        &SNAPSHOT,
        &version::VERSION,
    ],
    action: Action::Overview,
    ..Command::EMPTY
};

/// All commands are shown in one list.
static COMPLETION: Command = Command { group: None, ..completion::COMPLETION };

/// What `check` and `inspect` take.
static FLAGS: [Flag; 1] = [Flag::new(
    "wal-dir",
    Kind::Text(""),
    "directory of the log, where the member was started with --wal-dir",
)];

/// cobra's words for flags that have to be given.
fn required(invocation: &Invocation<'_>, names: &[&str]) -> Result<(), Exit> {
    let missing: Vec<String> = names
        .iter()
        .filter(|name| !invocation.flags.is_changed(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(misused(invocation, &format!("required flag(s) {} not set", missing.join(", "))))
}

/// What cobra says of a command line; etcdutl says it once more below the usage.
fn misused(invocation: &Invocation<'_>, why: &str) -> Exit {
    let mut text = format!("Error: {why}\n{}\n", usage(invocation.path));
    if invocation.manner() == Manner::Etcds {
        text += &format!("Error: {why}\n");
    }
    Exit { code: Code::Error, text }
}

/// Looks at the one path that was given.
fn look(invocation: &Invocation<'_>) -> Result<(Report, Format), Exit> {
    let undecided = |text: String| Exit::new(Code::Undecided, text);
    let format = Format::parse(invocation.flags.text("write-out"))
        .ok_or_else(|| undecided("unsupported output format".to_owned()))?;
    let name = invocation.path.command().name();
    let [path] = invocation.args.as_slice() else {
        return Err(undecided(format!("{name} command needs 1 argument: a data directory or a file of one")));
    };
    let wal_dir = Some(invocation.flags.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let path = PathBuf::from(OsString::from_vec(path.clone()));
    Ok((examine(&path, wal_dir.as_deref()).map_err(undecided)?, format))
}

/// How the program ends.
fn end(report: &Report) -> Result<(), Exit> {
    match report.verdict {
        Verdict::Sound => Ok(()),
        Verdict::Damaged => Err(Exit::silent(Code::Error)),
        Verdict::Unknown => Err(Exit::silent(Code::Undecided)),
    }
}
