//! Makes each kind of call that Graven and etcd need from a file system, besides the writes and syncs of a load.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bench::measure::{BLOCK, Error, Result};
use engine::{File as _, OsFile};
use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;

pub(crate) const REMEDY: &str =
    "use a local file system such as ext4 or XFS, or mount options that allow this call";

/// A call that has failed, by what it does.
struct Failure(&'static str, io::Error);

/// The cause for a verdict, if the file system refuses a call. `dir` is in a work directory.
pub(crate) fn refusal(dir: &Path) -> Result<Option<String>> {
    match make_calls(&dir.join("member")) {
        Ok(()) => Ok(None),
        Err(Failure(_, error)) if is_fault_of_disk(&error) => Err(Error::io("write in", dir)(error)),
        Err(Failure(call, error)) => {
            Ok(Some(format!("a member cannot start, because it cannot {call}: {error}")))
        }
    }
}

fn is_fault_of_disk(error: &io::Error) -> bool {
    let kinds = [ErrorKind::StorageFull, ErrorKind::QuotaExceeded, ErrorKind::ReadOnlyFilesystem];
    kinds.contains(&error.kind()) || Errno::from_io_error(error) == Some(Errno::IO)
}

fn make_calls(dir: &Path) -> Result<(), Failure> {
    let cannot = |call| move |error| Failure(call, error);
    let (draft, database) = (dir.join("db.tmp"), dir.join("db"));
    fs::create_dir(dir).map_err(cannot("create a directory"))?;
    File::create_new(&database).map_err(cannot("create a file"))?;
    let file = File::create_new(&draft).map_err(cannot("create a file"))?;
    file.try_lock().map_err(io::Error::from).map_err(cannot("lock a file"))?;
    file.set_len(3 * BLOCK as u64).map_err(cannot("extend a file"))?;
    for (offset, byte) in [(BLOCK as u64, 1), (0, 2), (0, 3)] {
        file.write_all_at(&[byte; BLOCK], offset).map_err(cannot("write at any offset"))?;
    }
    file.set_len(2 * BLOCK as u64).map_err(cannot("shorten a file"))?;
    fs::rename(&draft, &database).map_err(cannot("replace a file by renaming another"))?;
    file.sync_all().map_err(cannot("sync a file"))?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(cannot("sync a directory"))?;
    read_back(&file, &[[3; BLOCK], [1; BLOCK]].concat()).map_err(cannot("read a file that it writes"))?;
    drop(file);
    let mappable = OsFile::open(&database).map_err(cannot("open a file again for writing"))?;
    let mappable = mappable.without_signal_handler();
    mappable.map(BLOCK as u64).map_err(cannot("map its database"))?;
    drop(mappable);
    fs::read_dir(dir).and_then(|mut names| names.next().transpose()).map_err(cannot("list a directory"))?;
    fs::remove_file(&database).map_err(cannot("remove a file"))?;
    // FUSE and NFS can keep a hidden file for a moment. The caller removes the work directory anyway.
    let _ = fs::remove_dir(dir);
    Ok(())
}

/// `file` is synced, so its cached pages can be dropped.
fn read_back(file: &File, expected: &[u8]) -> io::Result<()> {
    // If this fails, the cache answers the read.
    let _ = fadvise(file, 0, None, Advice::DontNeed);
    let mut found = vec![0; expected.len()];
    file.read_exact_at(&mut found, 0)?;
    if found != expected {
        return Err(io::Error::other("the file system returns other data"));
    }
    Ok(())
}
