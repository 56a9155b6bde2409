//! The `check` command.

use super::{FLAGS, examine_argument};
use crate::cli::exit::Code;
use crate::cli::tree::{Action, Command};
use crate::utl::print;

pub(super) static CHECK: Command = Command {
    usage: "check <data directory | db | segment>",
    short: "Checks that a stopped member's files are intact and consistent",
    long: "Reads every page of the database and every frame of the log, cross-checks heads, records, leases and counts,
compares the database with the log, and reports each problem with its location and remedy. Changes nothing.

Exit code 0: sound. 1: damaged, or a member would not start on it. 2: could not tell.",
    flags: &FLAGS,
    action: Action::Run(|invocation| examine_argument(&invocation, print::check)),
    usage_error: Code::Undecided,
    ..Command::EMPTY
};
