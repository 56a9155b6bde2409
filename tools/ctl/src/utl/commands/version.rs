//! `version`

use crate::cli::exit::{Code, Exit};
use crate::cli::output::write_out;
use crate::cli::tree::{Action, Arguments, Command, Invocation, Manner};

pub(super) static VERSION: Command = Command {
    usage: "version",
    short: "Prints the version of etcdutl",
    arguments: Arguments::Refused,
    action: Action::Run(run),
    misused: Code::Undecided,
    ..Command::EMPTY
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    write_out(match invocation.manner() {
        Manner::Own => concat!("gravenutl version: ", env!("CARGO_PKG_VERSION"), "\n").as_bytes(),
        // What scripts look for that tell etcd's releases apart.
        Manner::Etcds => b"etcdutl version: 3.7.1\nAPI version: 3.7\n",
    });
    Ok(())
}
