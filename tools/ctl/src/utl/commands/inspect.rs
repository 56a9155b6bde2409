//! The `inspect` command.

use super::{FLAGS, examine_argument, exit_status};
use crate::cli::exit::{Code, Exit};
use crate::cli::output::write_out;
use crate::cli::tree::{Action, Command, Invocation};
use crate::utl::print;

pub(super) static INSPECT: Command = Command {
    usage: "inspect <data directory | db | segment>",
    short: "Shows the contents of a stopped member's files",
    long: "Shows the meta pages, buckets and free space of the database, the segments of the log, and the findings of check.
Changes nothing.

The exit codes are those of check.",
    flags: &FLAGS,
    action: Action::Run(run),
    usage_error: Code::Undecided,
    ..Command::EMPTY
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let (report, format) = examine_argument(&invocation)?;
    write_out(print::inspect(&report, format).as_bytes());
    exit_status(&report)
}
