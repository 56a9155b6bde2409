//! The commands that read a continuous backup: `restore` builds a new data directory from any point in time, and
//! `verify` checks the backup without restoring it.

use std::time::Instant;

use base::text;
use features::backup::{Archive, HistoryRange, Point, Restored, Target, Verified};
use serde_json::{Value, json};

use crate::cli::backup_flags::{self, bad_flag, open_for_times};
use crate::cli::{
    Arguments, Code, Command, Exit, Flag, Invocation, Kind, Progress, draw, note, printable, switch,
    text_flag, write_err, write_out,
};
use crate::utl::snapshot::destination::{self, Destination};

pub(super) static RESTORE: Command = Command {
    usage: "restore --backup-url {url} --data-dir {new directory} [--to-revision {n} | --to-time {time}] [options]",
    short: "Restores any point in time from a continuous backup into the data directory of a new member",
    long: "Restores from the backup that members write with --backup-url: the newest state, or the one at a revision or a time.
--list shows the available ranges. The backup is only read. For a file of `snapshot save`, see `snapshot restore`.",
    flags: &[
        backup_flags::URL,
        backup_flags::KEY_FILE,
        backup_flags::CA_FILE,
        switch("list", "List the restorable ranges instead of restoring"),
        text_flag("history", "The history to restore from, if --list shows several"),
        Flag::new("to-revision", Kind::Int(0), "Restore the state at this revision"),
        text_flag("to-time", "Restore the state at this time, such as 2026-01-31T14:05:00Z"),
        backup_flags::IGNORE_CLOCK_JUMPS,
        destination::DATA_DIR,
        destination::WAL_DIR,
        destination::CLUSTER,
        destination::TOKEN,
        destination::PEER_URLS,
        destination::NAME,
        destination::BUMP,
        destination::MARK_COMPACTED,
        destination::COMPRESSION,
        destination::UNCOMPRESSED_PREFIXES,
    ],
    arguments: Arguments::Rejected,
    ..Command::running(restore)
};

fn restore(invocation: Invocation<'_>) -> Result<(), Exit> {
    let target = target(&invocation)?;
    if invocation.flags.bool("list") {
        return list(&open_for_times(&invocation)?, invocation.flags.text("write-out"));
    }
    let destination = Destination::of(&invocation)?;
    let archive = open_for_times(&invocation)?;
    let plan = archive.plan(target).map_err(Exit::error)?;
    if let Some(time) = plan.open_end().filter(|_| destination.beginning.members.len() > 1) {
        return Err(Exit::bad_args(format_args!(
            "all members must be restored to the same moment, and {target} may still change: give each --to-time {time}"
        )));
    }
    let mut new = destination.begin().map_err(Exit::error)?;
    let (data_dir, compacted) = (destination.data_dir.clone(), destination.compacted);
    let mut progress = text::Progress::new(plan.bytes(), Instant::now());
    let restored = plan.restore_with_progress(new.store(), compacted, &mut |done| {
        if let Some(report) = progress.poll(done, Instant::now()) {
            write_err(&format!("restoring: {report}\n"));
        }
    });
    let Restored { revision, only_keys_after } = restored.map_err(Exit::error)?;
    let raised = new.store().revision();
    destination.complete(new).map_err(Exit::error)?;
    if let Some(after) = only_keys_after {
        write_err(&format!(
            "note: around revision {revision} only keys were recorded; users, roles and alarms are those of revision {after}, \
             and leases may differ\n"
        ));
    }
    let raised = if raised == revision { String::new() } else { format!(", raised to {raised},") };
    write_err(&format!(
        "restored revision {revision} of history {}{raised} into {}\n",
        plan.history(),
        data_dir.display()
    ));
    Ok(())
}

fn target(invocation: &Invocation<'_>) -> Result<Target, Exit> {
    let flags = &invocation.flags;
    match (flags.is_changed("to-revision"), flags.is_changed("to-time"), flags.bool("list")) {
        (false, false, _) => Ok(Target::Newest),
        (true, false, false) => match flags.int("to-revision") {
            revision @ 1.. => Ok(Target::Revision(revision)),
            _ => Err(Exit::bad_args("--to-revision must be at least 1")),
        },
        (false, true, false) => flags.text("to-time").parse().map(Target::Time).map_err(bad_flag("to-time")),
        _ => Err(Exit::bad_args("give only one of --to-revision, --to-time and --list")),
    }
}

fn list(archive: &Archive, format: &str) -> Result<(), Exit> {
    let ranges = archive.ranges().into_iter();
    let cluster = |history: &str| archive.cluster_id(history).map(|id| format!("{id:x}"));
    let text = match format {
        "json" => {
            let rows = ranges.map(|HistoryRange { history, from, to, is_gap, is_locked }| {
                json!({
                    "history": history,
                    "from": point_json(&from),
                    "to": point_json(&to),
                    "gap": is_gap,
                    "wrong_key": is_locked,
                    "cluster_id": cluster(&history),
                })
            });
            format!("{}\n", rows.collect::<Value>())
        }
        "simple" | "table" => {
            let rows = ranges.map(|HistoryRange { history, from, to, is_gap, is_locked }| {
                let revisions = format!("{} to {}", from.revision, to.revision);
                let state = match (is_gap, is_locked) {
                    (true, _) => "GAP",
                    (_, true) => "WRONG KEY",
                    _ => "restorable",
                };
                let cluster = cluster(&history).unwrap_or_default();
                vec![history, revisions, from.time.to_string(), to.time.to_string(), state.into(), cluster]
            });
            draw(&["history", "revisions", "from", "to", "state", "cluster id"], &rows.collect::<Vec<_>>())
        }
        _ => return Err(Exit::bad_args("unsupported output format")),
    };
    write_out(text);
    archive.faults().for_each(|fault| note(&fault));
    Ok(())
}

pub(super) static VERIFY: Command = Command {
    usage: "verify --backup-url {url} [options]",
    short: "Checks that a continuous backup can be restored, without restoring it",
    long: "Reads every object that a restore may need, and checks that it is present, intact, decryptable and continues the one
before it. Prints the revisions and times that can be restored, and each faulty object. Nothing is written.

The exit code is 0 if the backup is sound, 1 if it has a fault, and 2 if it could not be read.",
    flags: &[
        backup_flags::URL,
        backup_flags::KEY_FILE,
        backup_flags::CA_FILE,
        text_flag("history", "Check only this history"),
    ],
    arguments: Arguments::Rejected,
    usage_error: Code::BadArgs,
    ..Command::running(verify)
};

fn verify(invocation: Invocation<'_>) -> Result<(), Exit> {
    let render: fn(&[Verified]) -> String = match invocation.flags.text("write-out") {
        "simple" => |histories| histories.iter().map(as_text).collect(),
        "json" => |histories| format!("{}\n", histories.iter().map(as_json).collect::<Value>()),
        _ => return Err(Exit::bad_args("unsupported output format")),
    };
    let archive = backup_flags::open(&invocation).map_err(|exit| match exit.code {
        Code::BadArgs => exit,
        _ => Exit { code: Code::Undecided, ..exit },
    })?;
    let mut progress = Progress::new();
    let histories = archive.verify(&mut |read, total| progress.bar(read, total, "bytes"));
    progress.erase();
    let histories = histories.map_err(|error| Exit::new(Code::Undecided, error))?;
    write_out(render(&histories));
    if histories.iter().any(|history| !history.is_locked && !history.faults.is_empty()) {
        return Err(Exit::silent(Code::Error));
    }
    match histories.iter().filter(|history| history.is_locked).find_map(|locked| locked.faults.first()) {
        Some(reason) => Err(Exit::new(Code::Undecided, printable(reason))),
        None => Ok(()),
    }
}

fn as_text(verified: &Verified) -> String {
    let Verified { history, ranges, faults, notes, objects, bytes, .. } = verified;
    if verified.is_locked {
        return format!(
            "history {history}: not checked, because it was written with another --backup-key-file\n"
        );
    }
    let verdict = match (faults.is_empty(), verified.is_newest_restorable) {
        (true, _) => "sound",
        (false, true) => "FAULTY, but its newest state can be restored",
        (false, false) => "FAULTY, and its newest state cannot be restored",
    };
    let ranges = ranges.iter().map(|(from, to)| {
        format!(
            "restorable: revisions {} to {}, times {} to {}",
            from.revision, to.revision, from.time, to.time
        )
    });
    let faults = faults.iter().map(|fault| format!("fault: {fault}"));
    let notes = notes.iter().map(|note| format!("note: {note}"));
    let lines: String =
        ranges.chain(faults).chain(notes).map(|line| format!("  {}\n", printable(line))).collect();
    format!("history {history}: {verdict} (read {objects} objects, {})\n{lines}", text::byte_size(*bytes))
}

fn point_json(point: &Point) -> Value {
    json!({ "revision": point.revision, "time": point.time.to_string() })
}

fn as_json(verified: &Verified) -> Value {
    let ranges =
        verified.ranges.iter().map(|(from, to)| json!({ "from": point_json(from), "to": point_json(to) }));
    json!({
        "history": verified.history,
        "restorable": ranges.collect::<Value>(),
        "newest_restorable": verified.is_newest_restorable,
        "locked": verified.is_locked,
        "faults": verified.faults,
        "notes": verified.notes,
        "objects": verified.objects,
        "bytes": verified.bytes,
    })
}
