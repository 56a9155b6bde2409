//! The `version` command.

use crate::cli::{Arguments, Code, Command, Exit, Invocation, Mode, write_out};

pub(super) static VERSION: Command = Command {
    usage: "version",
    short: "Prints the version of etcdutl",
    arguments: Arguments::Rejected,
    usage_error: Code::Undecided,
    ..Command::running(run)
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    write_out(match invocation.mode() {
        Mode::Native => concat!("gravenutl version: ", env!("CARGO_PKG_VERSION"), "\n"),
        // The form in which scripts expect etcd's version.
        Mode::Etcd => "etcdutl version: 3.7.1\nAPI version: 3.7\n",
    });
    Ok(())
}
