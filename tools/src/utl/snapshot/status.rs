//! The `snapshot status` command.

use base::text::byte_size;
use state::bolt;

use super::summary::{Summary, summary};
use super::{ends_within_hash, hash_mismatch};
use crate::cli::exit::{Code, Exit};
use crate::cli::output::write_out;
use crate::cli::table::draw;
use crate::cli::tree::{Action, Command, Invocation, Mode};
use crate::utl::data_dir::{opened, path_of};
use crate::utl::file_type::check_whole_snapshot;
use crate::utl::lock::{LockTimeout, SHARED};
use crate::utl::member_file::lock_member_of;

pub(super) static STATUS: Command = Command {
    usage: "status <filename>",
    short: "Gets backend snapshot status of a given file",
    long: "When --write-out is set to simple, this command prints out comma-separated status lists for each endpoint.
The items in the lists are hash, revision, total keys, total size.
",
    action: Action::Run(run),
    ..Command::EMPTY
};

const HEAD: [&str; 5] = ["hash", "revision", "total keys", "total size", "version"];

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let [path] = invocation.args.as_slice() else {
        return Err(Exit::bad_args("snapshot status requires exactly one argument"));
    };

    let path = path_of(path);
    let file = opened("stat", &path).map_err(Exit::error)?;
    let print = printer(invocation.flags.text("write-out"))?;
    let timeout = LockTimeout::of(&invocation);
    let _locks = lock_member_of(&path, timeout).map_err(Exit::error)?;
    timeout.lock(&path, &file, &path, SHARED).map_err(Exit::error)?;
    check_whole_snapshot(&path, &file).map_err(Exit::error)?;
    // etcdutl verifies the hash only on restore.
    if invocation.mode() == Mode::Native && hash_mismatch(&file).map_err(Exit::error)?.is_some() {
        return Err(Exit::error("the snapshot is corrupt: its SHA-256 does not match the stored hash"));
    }
    let is_truncated = ends_within_hash(&file);
    let reader = bolt::Reader::open(file).map_err(|error| match (error, invocation.mode()) {
        (bolt::Error::Foreign(_), Mode::Etcd) => Exit::error("invalid database"),
        (error, _) => Exit::error(error),
    })?;
    if invocation.mode() == Mode::Native && is_truncated {
        let path = path.display();
        return Err(Exit::error(format!(
            "{path} is truncated within its hash: save or copy the snapshot again"
        )));
    }
    let summary = summary(&reader).map_err(Exit::error)?;
    write_out(print(&summary).as_bytes());
    Ok(())
}

fn printer(format: &str) -> Result<fn(&Summary) -> String, Exit> {
    Ok(match format {
        "simple" => |summary| cells(summary).join(", ") + "\n",
        "json" => |summary| serde_json::to_string(summary).expect("plain data always serializes") + "\n",
        "table" => |summary| draw(&HEAD, &[cells(summary)]),
        "fields" => |summary| {
            let Summary { hash, revision, total_key, total_size, version } = summary;
            format!(
                "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_key}\n\"Size\" : {total_size}\n\"Version\" : {version}\n"
            )
        },
        "protobuf" => return Err(Exit::new(Code::BadFeature, "protobuf not supported as output format")),
        _ => return Err(Exit::new(Code::BadFeature, "unsupported output format")),
    })
}

fn cells(summary: &Summary) -> Vec<String> {
    vec![
        format!("{:x}", summary.hash),
        summary.revision.to_string(),
        summary.total_key.to_string(),
        byte_size(summary.total_size),
        summary.version.clone(),
    ]
}
