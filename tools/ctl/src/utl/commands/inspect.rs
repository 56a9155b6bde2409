//! The `inspect` command.

use super::{FLAGS, examine_argument};
use crate::cli::exit::Code;
use crate::cli::tree::{Action, Command};
use crate::utl::print;

pub(super) static INSPECT: Command = Command {
    usage: "inspect <data directory | db | segment>",
    short: "Shows the contents of a stopped member's files",
    long: "Shows the meta pages, buckets and free space of the database, the segments of the log, and the findings of check.
Changes nothing.

The exit codes are those of check.",
    flags: &FLAGS,
    action: Action::Run(|invocation| examine_argument(&invocation, print::inspect)),
    usage_error: Code::Undecided,
    ..Command::EMPTY
};
