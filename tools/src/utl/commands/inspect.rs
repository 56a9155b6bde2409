//! The `check` and `inspect` commands, which examine the same files.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use graven::{InspectedEntry, InspectedKeyspace, Options, Store};
use serde_json::json;

use crate::cli::{
    Code, Command, Exit, Flag, Flags, Format, Invocation, Kind, draw, switch, text_flag, write_out,
};
use crate::utl::data_dir::{find_wal_dir, path_of};
use crate::utl::examine::examine;
use crate::utl::print;
use crate::utl::report::{Report, Verdict};

const WAL_DIR: Flag = text_flag("wal-dir", "directory of the log, if the member was started with --wal-dir");

pub(super) static CHECK: Command = Command {
    usage: "check <data directory | db | segment>",
    short: "Checks that a stopped member's files are intact and consistent",
    long: "Reads every page of the database and every frame of the log, cross-checks heads, records, leases and counts,
compares the database with the log, and reports each problem with its location and remedy. Changes nothing.

Exit code 0: sound. 1: damaged, or a member would not start on it. 2: could not tell.",
    flags: &[WAL_DIR],
    usage_error: Code::Undecided,
    ..Command::running(|invocation| examine_argument(&invocation, print::check))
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
    usage_error: Code::Undecided,
    ..Command::running(run)
};

static FLAGS: [Flag; 6] = [
    text_flag("from", "with --keyspace, the first key to print"),
    text_flag("keyspace", "print the keys and values of this keyspace or table"),
    switch("keyspaces", "list the keyspaces with their types, counts and bytes"),
    Flag::new("limit", Kind::Uint(0), "with --keyspace, the most keys to print (default: all)"),
    text_flag("to", "with --keyspace, the last key to print"),
    WAL_DIR,
];

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let keyspace = flags.is_changed("keyspace").then(|| flags.text("keyspace"));
    if keyspace.is_none() && ["from", "to", "limit"].iter().any(|name| flags.is_changed(name)) {
        return Err(undecided("--from, --to and --limit need --keyspace".to_owned()));
    }
    match (keyspace, flags.bool("keyspaces")) {
        (None, false) => return examine_argument(&invocation, print::inspect),
        (Some(_), true) => return Err(undecided("give either --keyspaces or --keyspace".to_owned())),
        _ => {}
    }

    let (format, dir, wal_dir) = examined_files(&invocation)?;
    let wal_dir = find_wal_dir(&dir, wal_dir.as_deref()).map_err(undecided)?;
    let printed = open_store(&dir, wal_dir).and_then(|store| match keyspace {
        Some(keyspace) => print_entries(&store, keyspace, flags, format),
        None => print_list(&store, format),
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
        .ok()
        .filter(|format| format.is_json().is_ok())
        .ok_or_else(|| undecided("unsupported output format".to_owned()))?;
    let name = invocation.path.command().name();
    let [path] = invocation.args.as_slice() else {
        return Err(undecided(format!("{name} command needs 1 argument: a data directory or a file of one")));
    };
    Ok((format, path_of(path), invocation.path_flag("wal-dir")))
}

fn undecided(text: impl std::fmt::Display) -> Exit {
    Exit::new(Code::Undecided, text)
}

/// Examines the path that is the only argument, and prints the report.
fn examine_argument(invocation: &Invocation<'_>, render: fn(&Report, Format) -> String) -> Result<(), Exit> {
    let (format, path, wal_dir) = examined_files(invocation)?;
    let report = examine(&path, wal_dir.as_deref()).map_err(undecided)?;
    write_out(render(&report, format));
    match report.verdict {
        Verdict::Sound => Ok(()),
        Verdict::Damaged => Err(Exit::silent(Code::Error)),
        Verdict::Unknown => Err(Exit::silent(Code::Undecided)),
    }
}

const OUTPUT_BUFFER_BYTES: usize = 64 << 10;

/// Changes no file. After a crash, the writes in the log are applied in memory.
fn open_store(dir: &Path, wal_dir: Option<PathBuf>) -> graven::Result<Store> {
    let options = Options::new().read_only(true);
    match wal_dir {
        Some(wal_dir) => options.wal_dir(wal_dir).open(dir),
        None => options.open(dir),
    }
}

/// Prints the keyspaces of a closed store. The library decodes the keys, and escapes all text.
fn print_list(store: &Store, format: Format) -> graven::Result<()> {
    let keyspaces = store.inspect_keyspaces()?.into_iter();
    let text = match format {
        Format::Json => {
            let object = |InspectedKeyspace { name, types, keys, key_bytes, value_bytes, .. }| json!({"name": name, "types": types, "keys": keys, "key_bytes": key_bytes, "value_bytes": value_bytes});
            format!("{}\n", json!({"keyspaces": Vec::from_iter(keyspaces.map(object))}))
        }
        _ => {
            let rows = keyspaces.map(|keyspace| {
                vec![
                    // No name has a slash.
                    keyspace.name.unwrap_or_else(|| "(no name before a /)".to_owned()),
                    keyspace.types.unwrap_or_else(|| "-".to_owned()),
                    keyspace.keys.to_string(),
                    keyspace.key_bytes.to_string(),
                    keyspace.value_bytes.to_string(),
                ]
            });
            draw(&["keyspace", "types", "keys", "key_bytes", "value_bytes"], &Vec::from_iter(rows))
        }
    };
    write_out(text);
    Ok(())
}

/// Prints a line for each entry. Both bounds are inclusive.
fn print_entries(store: &Store, keyspace: &str, flags: &Flags, format: Format) -> graven::Result<()> {
    let [from, to] = ["from", "to"].map(|name| flags.is_changed(name).then(|| flags.text(name)));
    let limit = Some(flags.uint("limit")).filter(|limit| *limit > 0);
    let mut buffer = String::new();
    let mut count = 0;
    let result = store.inspect_entries(keyspace, from, to, |InspectedEntry { key, value, .. }| {
        buffer += &match format {
            Format::Json => format!("{}\n", json!({"key": key, "value": value})),
            _ => format!("{key} = {value}\n"),
        };
        if buffer.len() >= OUTPUT_BUFFER_BYTES {
            write_out(std::mem::take(&mut buffer));
        }
        count += 1;
        if limit == Some(count) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    write_out(buffer);
    result
}
