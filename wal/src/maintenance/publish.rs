//! Gives a file the name of a segment, durably.

use std::path::{Path, PathBuf};

use base::mutants::fault;

use super::failure::{Failure, SYNC, step};
use crate::io::Io;
use crate::segment::name::Name;

/// Renames a finished file to segment `id`, and returns its new path.
pub(super) fn publish(io: &dyn Io, dir: &Path, from: &Path, id: u64) -> Result<PathBuf, Failure> {
    let path = Name::Segment(id).in_dir(dir);
    step("rename", from, io.rename(from, &path))?;
    // Without this sync, a power cut could take the name from a segment with acknowledged frames.
    fault!(WalFault::SkipsDirectorySync, return Ok(path));
    step(SYNC, dir, io.sync_dir(dir))?;
    Ok(path)
}

/// Makes the name of a preallocated file durable. It renames the file away and back, so that this works also if an
/// earlier sync of the directory has failed.
pub(crate) fn republish(io: &dyn Io, dir: &Path, id: u64) -> Result<(), Failure> {
    let path = Name::Segment(id).in_dir(dir);
    let temporary = Name::New(id).in_dir(dir);
    fault!(WalFault::TrustsNames, return Ok(()));
    step("rename", &path, io.rename(&path, &temporary))?;
    publish(io, dir, &temporary, id)?;
    Ok(())
}
