//! Reads and changes the format number in the markers. `mod.rs` lists the formats.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use base::files;
use base::files::{FORMAT, MarkerError, raise_marker};
use base::threads::lock;
use tracing::{info, warn};
use wal::EarlierWriters;

use super::{DataDir, DataDirError, HeldLock, failed};

/// The first format that may hold compressed data.
const COMPRESSED_FORMAT: u32 = 3;

impl DataDir {
    /// Raises the markers to format 6, which releases without a sorted base reject, and adds the one in `member/` to the
    /// directory of an earlier release. Before this returns, nothing may write an entry or a checkpoint.
    pub fn raise_format(&self) -> Result<(), DataDirError> {
        let _changing = lock(&self.format_lock);
        // Each start gets here when nothing can reject it any more. A member with a full disk must start too.
        if let Err(error) = self.record_log_location() {
            warn!(%error, "cannot record where the log is; give --wal-dir to gravenutl");
        }
        for (file, marker) in &self.markers {
            raise_marker(&*self.disk, marker).map_err(failed("write", file))?;
        }

        let own = files::marker(&self.path);
        if let Some(marker) = self.created_marker.get() {
            return raise_marker(&*self.disk, marker).map_err(failed("write", &own));
        }
        let has_own_marker = self.markers.iter().any(|(file, _)| *file == own);
        if has_own_marker { Ok(()) } else { self.add_own_marker(&own) }
    }

    /// Adds the marker in `member/` to the directory of an earlier release.
    fn add_own_marker(&self, own: &Path) -> Result<(), DataDirError> {
        let mut format = FORMAT;
        // The new marker takes precedence, so it must never state a lower format, even after a crash.
        for (file, marker) in &self.markers {
            let stated = stated_format(marker).map_err(failed("read", file))?;
            format = format.max(stated);
        }

        // The earlier marker suffices, and a member with a full disk must start so that clients can delete data.
        match files::create_marker(&*self.disk, &self.path, format) {
            Ok(marker) => {
                self.created_marker.get_or_init(|| HeldLock(marker));
                info!(path = %own.display(), "added the marker to the member directory");
            }
            Err(error) => {
                warn!(%error, "cannot add the marker to the member directory; the next start retries");
            }
        }
        Ok(())
    }

    /// Whether the format keeps out the releases that know no witness.
    pub fn has_witness_format(&self) -> Result<bool, DataDirError> {
        let _reading = lock(&self.format_lock);
        for marker in self.open_markers() {
            let format = stated_format(marker).map_err(failed("read the marker of", &self.path))?;
            if files::is_witness_format(format) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Raises the format for a witness, or lowers it. Lower it only after a checkpoint without the witness.
    pub fn set_witness_format(&self, has_witness: bool) -> Result<(), DataDirError> {
        let _changing = lock(&self.format_lock);
        for marker in self.open_markers() {
            let set = files::set_witness_format(&*self.disk, marker, has_witness);
            set.map_err(failed("write the marker of", &self.path))?;
        }
        Ok(())
    }
}

/// Fails if the marker is corrupt, or states a format that this version cannot read.
pub(super) fn check_format(path: &Path, file: &Path, marker: &File) -> Result<(), DataDirError> {
    files::check_marker(marker).map_err(|error| match error {
        MarkerError::Newer(found) => DataDirError::Newer { path: path.to_owned(), found },
        MarkerError::Damaged(reason) => {
            DataDirError::DamagedMarker { file: file.to_owned(), reason: reason.to_owned() }
        }
        MarkerError::Io(error) => failed("read", file)(error),
    })
}

/// The releases that write to their log without a lock reject format 3, and each later one has waited for their writes before
/// it has raised the format.
pub(super) fn earlier_writers(markers: &[(PathBuf, HeldLock)]) -> EarlierWriters {
    let is_raised = |marker| stated_format(marker).is_ok_and(|format| format >= COMPRESSED_FORMAT);
    if !markers.is_empty() && markers.iter().all(|(_, marker)| is_raised(marker)) {
        EarlierWriters::Locking
    } else {
        EarlierWriters::Any
    }
}

/// 0 if the file is not a valid marker.
fn stated_format(mut marker: &File) -> io::Result<u32> {
    marker.rewind()?;
    match files::read_format(marker) {
        Err(MarkerError::Io(error)) => Err(error),
        format => Ok(format.unwrap_or(0)),
    }
}
