//! The file `member/stopped`: the member has stopped in order, and its database has all that it has applied. A tool then
//! loses no acknowledged write if it cannot read the log.

use std::path::{Path, PathBuf};
use std::{fs, io};

use base::files;
use engine::Store;

use super::error::failed;
use super::{DataDir, DataDirError};

impl DataDir {
    /// Call it after the last checkpoint. Without the record a tool only asks for the log, so errors are ignored.
    pub fn record_stop(&self, store: &Store) {
        if store.durable_applied() == store.applied()
            && let Ok(file) = self.locked(&stop_record_path(&self.path))
        {
            let _ = files::write_synced(&file, stop_record_text(store.applied().index).as_bytes());
        }
    }

    /// Durably removes the record. Call it before the log gets another entry.
    pub fn forget_stop(&self) -> Result<(), DataDirError> {
        let file = stop_record_path(&self.path);
        match fs::remove_file(self.locked(&file)?) {
            Ok(()) => self.sync_entries(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(failed("remove", &file)(error)),
        }
    }
}

/// Whether the member has stopped in order, with the database that has applied the entry `index`.
pub fn has_stopped_at(data_dir: &Path, index: u64) -> bool {
    let file = stop_record_path(data_dir);
    file.is_file() && fs::read(file).is_ok_and(|found| found == stop_record_text(index).as_bytes())
}

fn stop_record_path(data_dir: &Path) -> PathBuf {
    files::member(data_dir).join("stopped")
}

fn stop_record_text(index: u64) -> String {
    format!("{index}\n")
}
