//! The `check` and `inspect` commands, which examine the same files.

use std::path::PathBuf;

use crate::cli::{Action, Code, Command, Exit, Flag, Invocation, Kind, write_out};
use crate::utl::data_dir::path_of;
use crate::utl::examine::examine;
use crate::utl::finding::Verdict;
use crate::utl::keyspaces::{self, Selection};
use crate::utl::print::{self, Format};
use crate::utl::report::Report;

const WAL_DIR: Flag =
    Flag::new("wal-dir", Kind::Text(""), "directory of the log, if the member was started with --wal-dir");

pub(super) static CHECK: Command = Command {
    usage: "check <data directory | db | segment>",
    short: "Checks that a stopped member's files are intact and consistent",
    long: "Reads every page of the database and every frame of the log, cross-checks heads, records, leases and counts,
compares the database with the log, and reports each problem with its location and remedy. Changes nothing.

Exit code 0: sound. 1: damaged, or a member would not start on it. 2: could not tell.",
    flags: &[WAL_DIR],
    action: Action::Run(|invocation| examine_argument(&invocation, print::check)),
    usage_error: Code::Undecided,
    ..Command::EMPTY
};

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

/// The output format, the path that is the only argument, and the directory of the log.
fn examined_files(invocation: &Invocation<'_>) -> Result<(Format, PathBuf, Option<PathBuf>), Exit> {
    let format = Format::parse(invocation.flags.text("write-out"))
        .ok_or_else(|| undecided("unsupported output format".to_owned()))?;
    let name = invocation.path.command().name();
    let [path] = invocation.args.as_slice() else {
        return Err(undecided(format!("{name} command needs 1 argument: a data directory or a file of one")));
    };
    let wal_dir = Some(invocation.flags.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    Ok((format, path_of(path), wal_dir))
}

fn undecided(text: String) -> Exit {
    Exit::new(Code::Undecided, text)
}

/// Examines the path that is the only argument, and prints the report.
fn examine_argument(invocation: &Invocation<'_>, render: fn(&Report, Format) -> String) -> Result<(), Exit> {
    let (format, path, wal_dir) = examined_files(invocation)?;
    let report = examine(&path, wal_dir.as_deref()).map_err(undecided)?;
    write_out(render(&report, format).as_bytes());
    match report.verdict {
        Verdict::Sound => Ok(()),
        Verdict::Damaged => Err(Exit::silent(Code::Error)),
        Verdict::Unknown => Err(Exit::silent(Code::Undecided)),
    }
}
