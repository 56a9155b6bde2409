//! The `options` and `version` commands.

use crate::cli::{Action, Arguments, Command, Exit, Group, Invocation, Mode, flag_table, write_out};
use crate::ctl::settings::GLOBAL;

pub(super) static OPTIONS: Command = Command {
    usage: "options",
    short: "Show the global command-line flags",
    group: Some(Group::Utility),
    arguments: Arguments::Rejected,
    action: Action::Run(options),
    ..Command::EMPTY
};

fn options(_: Invocation<'_>) -> Result<(), Exit> {
    let table = flag_table(&GLOBAL.iter().collect::<Vec<_>>(), None);
    write_out(format!("The following options can be passed to any command:\n\n{table}").as_bytes());
    Ok(())
}

pub(super) static VERSION: Command = Command {
    usage: "version",
    short: "Prints the version of etcdctl",
    group: Some(Group::Utility),
    arguments: Arguments::Rejected,
    action: Action::Run(run),
    ..Command::EMPTY
};

/// Prints the emulated etcd version first, in the form that scripts expect.
fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    write_out(b"etcdctl version: 3.7.1\nAPI version: 3.7\n");
    if invocation.mode() == Mode::Native {
        write_out(concat!("gravenctl version: ", env!("CARGO_PKG_VERSION"), "\n").as_bytes());
    }
    Ok(())
}
