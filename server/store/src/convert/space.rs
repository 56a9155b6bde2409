//! Checks that the new files fit beside the old ones.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::convert::{Directories, Error};

/// The bytes that a conversion writes, and that the converted member needs to start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequiredSpace {
    pub(crate) database_bytes: u64,
    pub(crate) log_bytes: u64,
}

impl RequiredSpace {
    pub(crate) fn check(self, dirs: &Directories) -> Result<(), Error> {
        let (member, wal) = (dirs.member(), dirs.wal());
        if device(&member)? == device(&wal)? {
            return require(&member, self.database_bytes.saturating_add(self.log_bytes));
        }
        require(&member, self.database_bytes)?;
        require(&wal, self.log_bytes)
    }
}

fn device(dir: &Path) -> Result<u64, Error> {
    Ok(dir.metadata().map_err(Error::io("stat", dir))?.dev())
}

fn require(dir: &Path, needed: u64) -> Result<(), Error> {
    let found = rustix::fs::statvfs(dir).map_err(|error| Error::io("stat", dir)(error.into()))?;
    let free = found.f_bavail.saturating_mul(found.f_frsize);
    // Some FUSE file systems report no sizes.
    if free < needed && found.f_blocks > 0 {
        return Err(Error::NoSpace { path: dir.to_owned(), needed, free });
    }
    Ok(())
}
