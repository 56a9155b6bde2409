//! The commands of `gravenutl`, one file for each command or group.

mod backup;
mod defrag;
mod force;
mod hashkv;
mod inspect;
mod migrate;
mod version;

use super::export::EXPORT;
use super::import::IMPORT;
use super::snapshot::{ETCD_MAP_SIZE, SNAPSHOT};
use crate::cli::completion::COMPLETION;
use crate::cli::help::HELP;
use crate::cli::{Command, Exit, Flag, Invocation, Kind, Removed, WRITE_OUT, usage_error};
use version::VERSION;

pub(super) static ROOT: Command = Command {
    short: "An administrative command line tool for the files of a stopped member.",
    inherited: &GLOBAL,
    removed: &[Removed { parent: "", names: &["backup"], replacement: "`gravenctl snapshot save`" }],
    subcommands: &[
        &inspect::CHECK,
        &defrag::DEFRAG,
        &hashkv::HASHKV,
        &migrate::MIGRATE,
        &COMPLETION,
        &EXPORT,
        &force::FORCE,
        &HELP,
        &IMPORT,
        &inspect::INSPECT,
        &backup::RESTORE,
        &SNAPSHOT,
        &backup::VERIFY,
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
    WRITE_OUT,
    Flag::new(
        "timeout",
        Kind::Duration(10_000_000_000),
        "time to wait to obtain a file lock on db file, 0 to block indefinitely",
    ),
];

/// Fails with cobra's error text if a required flag is missing.
fn required(invocation: &Invocation<'_>, names: &[&str]) -> Result<(), Exit> {
    let missing = names.iter().filter(|name| !invocation.flags.is_changed(name));
    let missing = Vec::from_iter(missing.map(|name| format!("\"{name}\"")));
    if missing.is_empty() {
        return Ok(());
    }
    Err(usage_error(invocation.path, &format!("required flag(s) {} not set", missing.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Mode, Program};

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
