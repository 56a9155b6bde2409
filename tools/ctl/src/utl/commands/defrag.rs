//! The `defrag` command.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use engine::{Defragment, Options, OsFile, Sizes, Store};
use serde_json::Value;

use super::required;
use crate::cli::exit::Exit;
use crate::cli::flags::{Flag, Kind};
use crate::cli::tree::{Action, Command, Invocation};
use crate::utl::data_dir::{ExclusiveDataDir, path_error};
use crate::utl::lock::LockTimeout;
use crate::utl::log;

pub(super) static DEFRAG: Command = Command {
    usage: "defrag",
    short: "Defragments the storage of the etcd",
    flags: &[Flag::new(
        "data-dir",
        Kind::Text(""),
        "Required. Defragments a data directory not in use by etcd.",
    )],
    action: Action::Run(run),
    ..Command::EMPTY
};

/// Pages to process before checking whether a checkpoint is needed.
const SLICE_PAGES: usize = 4096;

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    required(&invocation, &["data-dir"])?;
    let data_dir = invocation.flags.text("data-dir");
    defragment(Path::new(data_dir), LockTimeout::of(&invocation))
        .map_err(|error| Exit::error(format!("Failed to defragment etcd data[{data_dir}] ({error})")))
}

/// Every intermediate checkpoint is consistent, so the process may be killed at any time.
fn defragment(data_dir: &Path, timeout: LockTimeout) -> Result<(), String> {
    let dir = ExclusiveDataDir::open(data_dir, timeout)?;
    let file = OsFile::open(&dir.database).map_err(|error| path_error(&dir.database, &error))?;
    let mut store = Store::open(Arc::new(file), Options::default()).map_err(|error| error.to_string())?;
    let (started, before) = (Instant::now(), store.sizes());
    log::info("defragmenting", &size_fields(&dir.database, &before));
    shrink(&mut store).map_err(|error| error.to_string())?;
    let after = store.sizes();
    let change = |after: u64, before: u64| Value::from(after.cast_signed() - before.cast_signed());
    let took = i64::try_from(started.elapsed().as_nanos()).unwrap_or(i64::MAX);
    let mut fields = size_fields(&dir.database, &after);
    fields.extend([
        ("current-db-size-bytes-diff", change(after.file_bytes, before.file_bytes)),
        ("current-db-size-in-use-bytes-diff", change(after.in_use_bytes, before.in_use_bytes)),
        ("took", text::format_duration(took).into()),
    ]);
    log::info("finished defragmenting directory", &fields);
    Ok(())
}

fn shrink(store: &mut Store) -> Result<(), engine::Error> {
    store.defragment_begin()?;
    loop {
        match store.defragment_slice(SLICE_PAGES)? {
            Defragment::More => store.publish(),
            Defragment::NeedsCheckpoint => store.checkpoint_now()?,
            Defragment::Done { .. } => return store.checkpoint_now(),
        }
    }
}

fn size_fields(database: &Path, sizes: &Sizes) -> Vec<(&'static str, Value)> {
    let rounded = |bytes: u64| Value::from(text::byte_size(bytes));
    vec![
        ("path", database.to_string_lossy().into()),
        ("current-db-size-bytes", sizes.file_bytes.into()),
        ("current-db-size", rounded(sizes.file_bytes)),
        ("current-db-size-in-use-bytes", sizes.in_use_bytes.into()),
        ("current-db-size-in-use", rounded(sizes.in_use_bytes)),
    ]
}
