//! `gravenutl`: works on the files of a stopped member.
//!
//! `check` verifies that a member's files are intact and consistent, or reports where they are not. `inspect` shows
//! their contents. Both use the same code as a starting member (`engine::inspect`, `wal::walk`,
//! `replication::LogRange`), so they reach the same result. Both are read-only and reject the directory of a running
//! member.
//!
//! `examine` collects the findings, `print` formats them, and `commands` defines the command line. Memory use is one
//! log segment plus one bit per database page.

mod commands;
mod data_dir;
mod database;
mod examine;
mod export;
mod import;
mod lock;
mod log;
mod print;
mod report;
mod snapshot;

use std::ffi::OsString;
use std::process::ExitCode;

pub(crate) use snapshot::load_snapshot;

/// Runs one command line. The first of `args` is the name of the binary.
///
/// Invoked as `etcdutl`, the binary uses that name and has etcdutl's commands, texts and bugs.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    crate::cli::main(args, "gravenutl", "etcdutl", &commands::ROOT)
}

/// The commands and flags, for man pages and completions.
pub fn definition() -> clap::Command {
    crate::cli::clap_tree::clap_definition("gravenutl", &commands::ROOT)
}
