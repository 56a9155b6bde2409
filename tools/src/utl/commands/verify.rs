//! The `verify` command: checks a continuous backup without restoring it.

use base::text::byte_size;
use features::backup::{Point, Verified};
use serde_json::{Value, json};

use crate::cli::{
    Arguments, Code, Command, Exit, Invocation, Progress, backup_flags, printable, text_flag, write_out,
};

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
    ..Command::running(run)
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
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
    format!("history {history}: {verdict} (read {objects} objects, {})\n{lines}", byte_size(*bytes))
}

fn as_json(verified: &Verified) -> Value {
    let point = |point: &Point| json!({ "revision": point.revision, "time": point.time.to_string() });
    let ranges = verified.ranges.iter().map(|(from, to)| json!({ "from": point(from), "to": point(to) }));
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
