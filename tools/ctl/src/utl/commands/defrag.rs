//! The `defrag` command.

use std::path::Path;
use std::sync::Arc;

use engine::{Defragment, Options, OsFile, Store};

use super::required;
use crate::cli::exit::Exit;
use crate::cli::flags::{Flag, Kind};
use crate::cli::tree::{Action, Command, Invocation};
use crate::utl::data_dir::{ExclusiveDataDir, path_error};
use crate::utl::lock::LockTimeout;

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
    let shrink = || {
        let mut store = Store::open(Arc::new(file), Options::default())?;
        store.defragment_begin()?;
        loop {
            match store.defragment_slice(SLICE_PAGES)? {
                Defragment::More => store.publish(),
                Defragment::NeedsCheckpoint => store.checkpoint_now()?,
                Defragment::Done { .. } => return store.checkpoint_now(),
            }
        }
    };
    shrink().map_err(|error: engine::Error| error.to_string())
}
