//! Gives the files that root creates while it opens or restores a store to the owner of the store's directory.
//!
//! Otherwise one run with `sudo` would lock that user out, and a program could not give up root after opening. The files
//! that an open store creates get their owner from [`wal::Directory`].
//!
//! That user can rename the files meanwhile. So no symbolic link is followed to a file that changes its owner, and the
//! owner is changed through the descriptor that was examined. Errors are ignored: on a file system without owners, the
//! store still works.
//!
//! Root may lack the capabilities to give a file away, or to use it afterward. It then keeps a store that it creates, and
//! must not write to another user's.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use base::files;
use rustix::fs::{AtFlags, Mode, OFlags};

use super::log_location::WAL_DIR_FILE;
use super::log_path;

const ROOT_USER: u32 = 0;

/// The library's id of a store with a separate log, in `member/` and in the log's directory. With its dot, it does not
/// count as a part of a member's state.
pub const ID_FILE: &str = ".store-id";

/// What to give away after a store is opened or restored. It is empty unless the process is root, and can do that.
pub struct Ownership(Option<Plan>);

struct Plan {
    dir: PathBuf,
    log_dir: PathBuf,
    new_directories: Vec<NewDirectories>,
}

/// A path of which only the first part existed.
struct NewDirectories {
    existing: PathBuf,
    missing: PathBuf,
}

impl Ownership {
    /// Call it before any directory is created.
    pub fn plan(dir: &Path, wal_dir: Option<&Path>) -> Ownership {
        let member = files::member(dir);
        if !rustix::process::geteuid().is_root()
            || !can_serve_owner(if member.is_dir() { &member } else { dir })
        {
            return Ownership(None);
        }
        let log_dir = log_path(dir, wal_dir);
        let mut new_directories = Vec::new();
        for path in [&member, &log_dir] {
            new_directories.extend(NewDirectories::of(path));
        }
        Ownership(Some(Plan { dir: dir.to_owned(), log_dir, new_directories }))
    }

    /// Whether the files that this process would create in the store in `dir`, with `file_mode`, would lock its owner out.
    pub fn locks_owner_out(&self, dir: &Path, file_mode: Option<u32>) -> bool {
        let lets_others_write = file_mode.is_some_and(|mode| mode & 0o022 != 0);
        self.0.is_none()
            && rustix::process::geteuid().is_root()
            && !lets_others_write
            && files::member(dir).is_dir()
    }

    /// Gives the new directories the owner of the store's directory, and root's files the owner of their directory.
    pub fn apply(&self) {
        let Some(Plan { dir, log_dir, new_directories }) = &self.0 else { return };
        if let Ok(owner) = fs::metadata(dir)
            && owner.uid() != ROOT_USER
        {
            for directories in new_directories {
                let _ = directories.give_to(&owner);
            }
        }

        let member_files =
            || vec![files::marker(dir), files::database(dir), ID_FILE.into(), WAL_DIR_FILE.into()];
        let _ = give_files_to_owner(&files::member(dir), member_files);
        let log_files = || [files::log_files(log_dir), vec![files::WAL_LOCK.into(), ID_FILE.into()]].concat();
        let _ = give_files_to_owner(log_dir, log_files);
    }
}

impl NewDirectories {
    /// `None` if `path` exists.
    fn of(path: &Path) -> Option<NewDirectories> {
        let existing = path.ancestors().find(|dir| dir.symlink_metadata().is_ok())?;
        if existing == path {
            return None;
        }
        let missing = path.strip_prefix(existing).ok()?;
        Some(NewDirectories { existing: existing.to_owned(), missing: missing.to_owned() })
    }

    fn give_to(&self, owner: &Metadata) -> io::Result<()> {
        let mut dir = files::open_to_read(&self.existing)?;
        // After `..`, a path may lead to a directory that existed.
        for name in self.missing.iter().take_while(|name| *name != "..") {
            dir = open_entry(&dir, name, OFlags::DIRECTORY)?;
            if dir.metadata()?.uid() == ROOT_USER {
                fchown(&dir, Some(owner.uid()), Some(owner.gid()))?;
            }
        }
        Ok(())
    }
}

/// Whether root can give a file in `dir` to the directory's owner, and still open it. It tries that, because its
/// capabilities would not show a file system without owners. Also true if there is no need, or if it cannot tell.
fn can_serve_owner(dir: &Path) -> bool {
    let Some(owner) = dir.metadata().ok().filter(|found| found.is_dir() && found.uid() != ROOT_USER) else {
        return true;
    };
    let Ok(dir) = files::open_to_read(dir) else { return true };
    // With its dot, it is no part of a member's state.
    let name = format!(".owner-{:016x}", RandomState::new().hash_one(SystemTime::now()));
    let open = |flags: OFlags| {
        let flags = flags | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        files::open_above_stdio(|| rustix::fs::openat(&dir, &name, flags, Mode::RUSR | Mode::WUSR))
    };
    let Ok(file) = open(OFlags::CREATE | OFlags::EXCL) else { return true };
    let mut is_denied = false;
    if file.metadata().is_ok_and(|found| found.uid() == ROOT_USER) {
        let given =
            fchown(&file, Some(owner.uid()), Some(owner.gid())).and_then(|()| Ok(open(OFlags::empty())?));
        is_denied = given.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
    }
    let _ = rustix::fs::unlinkat(&dir, &name, AtFlags::empty());
    !is_denied
}

/// Only the last part of each path counts.
fn give_files_to_owner(dir: &Path, paths: impl FnOnce() -> Vec<PathBuf>) -> io::Result<()> {
    let dir = files::open_to_read(dir)?;
    let owner = dir.metadata()?;
    if owner.uid() == ROOT_USER {
        return Ok(());
    }
    for path in paths() {
        let name = path.file_name().unwrap_or_default();
        // Opening a pipe would block.
        let Ok(file) = open_entry(&dir, name, OFlags::NONBLOCK) else { continue };
        let found = file.metadata()?;
        // A file with a second name may be any file of root's.
        if found.is_file() && found.uid() == ROOT_USER && found.nlink() == 1 {
            fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

fn open_entry(dir: &File, name: &OsStr, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(files::open_above_stdio(|| rustix::fs::openat(dir, name, flags, Mode::empty()))?)
}
