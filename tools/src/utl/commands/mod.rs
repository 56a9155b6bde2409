//! The commands of `gravenutl`, one file each.

mod check;
mod defrag;
mod force;
mod hashkv;
mod inspect;
mod migrate;
mod restore;
mod verify;

use std::path::PathBuf;

use super::examine::examine;
use super::export::EXPORT;
use super::finding::Verdict;
use super::import::IMPORT;
use super::print::Format;
use super::report::Report;
use super::snapshot::{ETCD_MAP_SIZE, SNAPSHOT};
use crate::cli::exit::{Code, Exit};
use crate::cli::flags::{Flag, Kind};
use crate::cli::output::write_out;
use crate::cli::removed::Removed;
use crate::cli::tree::{Action, Arguments, Command, Invocation, Mode};
use crate::cli::{completion, help, usage_error};

pub(super) static ROOT: Command = Command {
    short: "An administrative command line tool for the files of a stopped member.",
    inherited: &GLOBAL,
    removed: &[Removed { parent: "", names: &["backup"], replacement: "`gravenctl snapshot save`" }],
    subcommands: &[
        &check::CHECK,
        &defrag::DEFRAG,
        &hashkv::HASHKV,
        &migrate::MIGRATE,
        &COMPLETION,
        &EXPORT,
        &force::FORCE,
        &HELP,
        &IMPORT,
        &inspect::INSPECT,
        &restore::RESTORE,
        &SNAPSHOT,
        &verify::VERIFY,
        &VERSION,
        &force::WITNESS,
    ],
    etcd_variant: Some(&ETCDUTL),
    corrections: &[
        ("(fields, json, protobuf, simple, table)", "(json, simple; of a snapshot also fields, table)"),
        ("the storage of the etcd", "the storage of a stopped member"),
        ("not in use by etcd.", "not in use by a member."),
        (migrate::ETCD_SHORT, "Checks whether a member of another version can use a data directory"),
        (migrate::ETCD_FORCE, "Accepted without effect"),
        (ETCD_MAP_SIZE, "Accepted without effect"),
        ("the etcd data dir", "the data directory"),
        ("etcd node snapshots", "snapshots of etcd's and Graven's members"),
        (
            "an etcd member snapshot to an etcd directory",
            "a snapshot of etcd's or Graven's into the data directory of a new member",
        ),
        ("version of etcdutl", "version of gravenutl"),
    ],
    ..Command::EMPTY
};

/// Omits Graven's own commands, so that the same prefixes are unique as in etcdutl.
static ETCDUTL: Command = Command {
    short: "An administrative command line tool for etcd3.",
    inherited: &GLOBAL,
    subcommands: &[
        &defrag::DEFRAG,
        &SNAPSHOT,
        &hashkv::HASHKV,
        &VERSION,
        &COMPLETION,
        &migrate::MIGRATE,
        &HELP,
    ],
    ..Command::EMPTY
};

static GLOBAL: [Flag; 2] = [
    Flag::with_short(
        "write-out",
        'w',
        Kind::Text("simple"),
        "set the output format (fields, json, protobuf, simple, table)",
    ),
    Flag::new(
        "timeout",
        Kind::Duration(10_000_000_000),
        "time to wait to obtain a file lock on db file, 0 to block indefinitely",
    ),
];

/// The help of `gravenutl` has no command groups.
static COMPLETION: Command = Command { group: None, ..completion::COMPLETION };
static HELP: Command = Command { group: None, ..help::HELP };

const WAL_DIR: Flag =
    Flag::new("wal-dir", Kind::Text(""), "directory of the log, if the member was started with --wal-dir");
static FLAGS: [Flag; 1] = [WAL_DIR];

/// Fails with cobra's error text if a required flag is missing.
fn required(invocation: &Invocation<'_>, names: &[&str]) -> Result<(), Exit> {
    let missing: Vec<String> = names
        .iter()
        .filter(|name| !invocation.flags.is_changed(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(usage_error(invocation.path, &format!("required flag(s) {} not set", missing.join(", "))))
}

/// The output format, the path that is the only argument, and the directory of the log.
fn examined_files(invocation: &Invocation<'_>) -> Result<(Format, PathBuf, Option<PathBuf>), Exit> {
    let format = Format::parse(invocation.flags.text("write-out"))
        .ok_or_else(|| undecided("unsupported output format".to_owned()))?;
    let name = invocation.path.command().name();
    let [path] = invocation.args.as_slice() else {
        return Err(undecided(format!("{name} command needs 1 argument: a data directory or a file of one")));
    };
    let wal_dir = Some(invocation.flags.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    Ok((format, super::data_dir::path_of(path), wal_dir))
}

fn undecided(text: String) -> Exit {
    Exit::new(Code::Undecided, text)
}

/// Examines the path that is the only argument, and prints the report.
fn examine_argument(invocation: &Invocation<'_>, render: fn(&Report, Format) -> String) -> Result<(), Exit> {
    let (format, path, wal_dir) = examined_files(invocation)?;
    let report = examine(&path, wal_dir.as_deref()).map_err(undecided)?;
    write_out(render(&report, format).as_bytes());
    match report.verdict {
        Verdict::Sound => Ok(()),
        Verdict::Damaged => Err(Exit::silent(Code::Error)),
        Verdict::Unknown => Err(Exit::silent(Code::Undecided)),
    }
}

// The `version` command.

static VERSION: Command = Command {
    usage: "version",
    short: "Prints the version of etcdutl",
    arguments: Arguments::Rejected,
    action: Action::Run(run),
    usage_error: Code::Undecided,
    ..Command::EMPTY
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    write_out(match invocation.mode() {
        Mode::Native => concat!("gravenutl version: ", env!("CARGO_PKG_VERSION"), "\n").as_bytes(),
        // The form in which scripts expect etcd's version.
        Mode::Etcd => b"etcdutl version: 3.7.1\nAPI version: 3.7\n",
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tree::{Mode, Program};

    #[test]
    fn the_removed_command_backup_fails_and_names_its_replacement() {
        for args in [&["backup"][..], &["backup", "--data-dir", "a", "--backup-dir", "b"]] {
            let args: Vec<_> = args.iter().map(|word| word.as_bytes().to_vec()).collect();
            let exit =
                crate::cli::run(Program { name: "gravenutl", mode: Mode::Native }, &ROOT, &args).unwrap_err();
            let advice = "\"gravenutl backup\" does not exist in this version; use `gravenctl snapshot save`";
            assert!(exit.code.number() != 0 && exit.text.contains(advice), "{}", exit.text);
        }
    }
}
