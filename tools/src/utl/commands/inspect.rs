//! The `inspect` command.

use super::{WAL_DIR, examine_argument, examined_files, undecided};
use crate::cli::exit::{Code, Exit};
use crate::cli::flags::{Flag, Kind};
use crate::cli::tree::{Action, Command, Invocation};
use crate::utl::keyspaces::{self, Selection};
use crate::utl::print;

pub(super) static INSPECT: Command = Command {
    usage: "inspect <data directory | db | segment>",
    short: "Shows the contents of a stopped member's files",
    long: "Shows the meta pages, buckets and free space of the database, the segments of the log, and the findings of check.
Changes nothing.

With --keyspaces or --keyspace it shows the data of a closed store of the library instead, or of a cluster's only member.
The keys of tables are decoded. A bound has the form of a printed key, or of its first elements.

The exit codes are those of check.",
    flags: &FLAGS,
    action: Action::Run(run),
    usage_error: Code::Undecided,
    ..Command::EMPTY
};

static FLAGS: [Flag; 6] = [
    Flag::new("from", Kind::Text(""), "with --keyspace, the first key to print"),
    Flag::new("keyspace", Kind::Text(""), "print the keys and values of this keyspace or table"),
    Flag::new("keyspaces", Kind::Bool(false), "list the keyspaces with their types, counts and bytes"),
    Flag::new("limit", Kind::Uint(0), "with --keyspace, the most keys to print (default: all)"),
    Flag::new("to", Kind::Text(""), "with --keyspace, the last key to print"),
    WAL_DIR,
];

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let given = |name: &str| flags.is_changed(name).then(|| flags.text(name));
    let keyspace = given("keyspace");
    if keyspace.is_none() && ["from", "to", "limit"].iter().any(|name| flags.is_changed(name)) {
        return Err(undecided("--from, --to and --limit need --keyspace".to_owned()));
    }
    match (keyspace, flags.bool("keyspaces")) {
        (None, false) => return examine_argument(&invocation, print::inspect),
        (Some(_), true) => return Err(undecided("give either --keyspaces or --keyspace".to_owned())),
        _ => {}
    }

    let (format, dir, wal_dir) = examined_files(&invocation)?;
    let printed = keyspaces::open(&dir, wal_dir).and_then(|store| match keyspace {
        Some(keyspace) => {
            let limit = Some(flags.uint("limit")).filter(|limit| *limit > 0);
            let selection = Selection { keyspace, from: given("from"), to: given("to"), limit };
            keyspaces::print_entries(&store, &selection, format)
        }
        None => keyspaces::print_list(&store, format),
    });
    printed.map_err(|error| match error {
        graven::Error::Corrupt { .. } => Exit::new(Code::Error, error.to_string()),
        graven::Error::Locked { .. } => {
            undecided(format!("{} is in use by another process; stop that first", dir.display()))
        }
        _ => undecided(error.to_string()),
    })
}
