//! The `version` command.

use crate::cli::exit::{Code, Exit};
use crate::cli::output::write_out;
use crate::cli::tree::{Action, Arguments, Command, Invocation, Mode};

pub(super) static VERSION: Command = Command {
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
