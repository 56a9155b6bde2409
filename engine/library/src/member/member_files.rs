//! What the library needs of an open member's directory. These calls use its descriptor, so they work after `chroot`.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use wal::Unavailable;

use super::failures::{io_error, unavailable};
use super::{Error, LocalMember};

impl LocalMember {
    /// Creates a file without a name in `member/`, for reading and writing. Its space is freed when it is closed, or by
    /// a crash. An error does not poison the member.
    pub fn create_unlinked_file(&self) -> Result<File, Error> {
        self.check_writable()?;
        let member = self.data_dir.member();
        member.create_unlinked_file().map_err(|error| match Unavailable::of(&error) {
            Some(cause) => unavailable(member.path(), cause),
            None if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                Error::NoSpace { path: member.path().to_owned() }
            }
            None => io_error(member.path())(error),
        })
    }

    /// Whether `path` leads to `member/`.
    pub fn is_member_directory(&self, path: &Path) -> bool {
        self.data_dir.member().is_at(path)
    }
}
