//! `gravenctl`: etcdctl's commands, flags, environment, output and exit codes.
//!
//! Scripts depend on etcdctl's output and exit codes, so both are reproduced exactly. `crate::cli` parses the command
//! line and prints help as pflag and cobra do. `settings` adds flags from environment variables. Each file in
//! `commands` validates its arguments in etcdctl's order and sends its requests through a `Session`. `print` has one
//! file per format of text.

mod client;
mod commands;
mod concurrent;
mod dial;
mod learner_metadata;
mod password;
mod print;
mod range;
mod renewal;
mod session;
mod settings;

use std::ffi::OsString;
use std::process::ExitCode;

#[cfg(test)]
pub(crate) use commands::ROOT;
#[cfg(feature = "testing")]
pub(crate) use commands::read_script;

/// Runs one command line. The first of `args` is the name of the binary.
///
/// Invoked as `etcdctl`, the binary uses that name and behaves exactly like etcdctl.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    crate::cli::main(args, "gravenctl", "etcdctl", &commands::ROOT)
}

/// The commands and flags, for man pages and completions.
pub fn definition() -> clap::Command {
    crate::cli::clap_tree::clap_definition("gravenctl", &commands::ROOT)
}
