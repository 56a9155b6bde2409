//! Replaces the files of a member by those of the other program, atomically.
//!
//! The data directory, `member/` and the log's directory may all be mount points, so none of them is renamed. Their
//! entries are, one at a time:
//!
//! | step | after a crash |
//! |---|---|
//! | 1. build the new files in `member/converting/` | the old program starts |
//! | 2. create the file `proxy`, on which etcd exits before it opens anything | etcd fails until the next recovery |
//! | 3. write the list of renames | |
//! | 4. rename: the old files into `member/replaced/N-OWNER/`, the new ones into their place | recovery undoes them |
//! | 5. **remove the list** | the new files are the state |
//! | 6. remove `proxy`, then `member/converting/` | recovery does it |
//!
//! Each step, and each rename, is durable before the next begins. Neither program serves between steps 2 and 5, so
//! undoing the renames loses nothing. A member and `gravenutl export --in-place` run [`Directories::recover`] first.
//!
//! A log on another disk has a `converting/` and a `replaced/` of its own.

mod directories;
mod journal;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::files::Disk;

pub use self::directories::Directories;
use self::directories::{FENCE, REPLACED, STAGING, exists, names};
use crate::convert::Error;
use journal::{Journal, Move, Root, RootedPath};

const FENCE_TEXT: &str =
    "A conversion between etcd's and Graven's files was interrupted, and this file keeps etcd from
starting. Do not remove it. Start Graven, or run: gravenutl export --in-place --data-dir DIR
";

/// A replacement in progress. Dropping it before [`Swap::commit`] has succeeded restores the old files.
pub struct Swap {
    disk: Arc<dyn Disk>,
    dirs: Directories,
    /// Where the old and the new log are kept while they are not in use.
    log_root: Root,
    /// The user and group of `member/`.
    owner: (u32, u32),
    /// `member/`. A conversion may take minutes, and must not go on in another directory that takes its path.
    opened: wal::Directory,
    _lock: Option<File>,
}

impl Swap {
    /// Locks the directory, and creates the empty directories for the new files.
    pub fn begin(disk: Arc<dyn Disk>, dirs: &Directories) -> Result<Swap, Error> {
        let (member, lock) = (dirs.member(), dirs.lock()?);
        dirs.recover_locked(&*disk)?;
        let fence = dirs.data_dir().join(FENCE);
        if exists(&fence) {
            return Err(Error::unusable(&fence, "the conversion needs this name: move the file away"));
        }
        // A recovery without the member's `--wal-dir` has not seen these files.
        let stale = dirs.wal().join(STAGING);
        if exists(&stale) {
            fs::remove_dir_all(&stale).map_err(Error::io("remove", &stale))?;
        }
        let found = member.metadata().map_err(Error::io("stat", &member))?;
        let log_root = if dirs.has_separate_log() { Root::Wal } else { Root::Member };
        let opened = wal::Directory::open(&member).map_err(Error::io("open", &member))?;
        let owner = (found.uid(), found.gid());
        let swap = Swap { disk, dirs: dirs.clone(), log_root, owner, opened, _lock: lock };
        swap.create_dirs(&new_files(), &dirs.member())?;
        swap.create_dirs(&swap.new_log(), &dirs.path(&RootedPath::root(log_root)))?;
        Ok(swap)
    }

    /// The directory for the new entries of `member/`. The caller syncs the files that it writes there.
    pub(crate) fn new_member_dir(&self) -> PathBuf {
        self.dirs.path(&new_files())
    }

    /// The directory for the new log, likewise.
    pub(crate) fn new_wal_dir(&self) -> PathBuf {
        self.dirs.path(&self.new_log())
    }

    /// Adds a small file to the new entries of `member/`.
    pub fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        self.write_file(&self.new_member_dir().join(name), text)
    }

    /// Creates a directory among the new entries of `member/`.
    pub(crate) fn create_dir(&self, name: &str) -> Result<PathBuf, Error> {
        let place = new_files().join(name);
        self.create_dirs(&place, &self.new_member_dir())?;
        Ok(self.dirs.path(&place))
    }

    /// Puts the new files in place. `old_owner` names the program whose files are replaced. Returns the directories
    /// that keep those files.
    pub fn commit(self, old_owner: &str) -> Result<Vec<PathBuf>, Error> {
        self.check_directory()?;
        self.finish_tree(&self.new_member_dir())?;
        self.finish_tree(&self.new_wal_dir())?;
        let name = format!("{}-{old_owner}", self.next_number()?);
        let kept = |root| RootedPath::root(root).join(REPLACED).join(&name);
        let (old_files, old_log) = (kept(Root::Member), kept(self.log_root).join("wal"));
        let journal = Journal { log_root: self.log_root, moves: self.moves(&old_files, &old_log)? };
        self.create_dirs(&old_files, &self.dirs.member())?;
        self.create_dirs(&old_log, &self.dirs.path(&RootedPath::root(self.log_root)))?;

        let fence = self.dirs.data_dir().join(FENCE);
        self.write_file(&fence, FENCE_TEXT)?;
        self.disk.sync_parent(&fence).map_err(Error::io("sync", self.dirs.data_dir()))?;
        journal.write(&*self.disk, &self.dirs)?;
        journal.run(&*self.disk, &self.dirs)?;
        Journal::remove(&*self.disk, &self.dirs)?;
        self.dirs.recover_locked(&*self.disk)?;

        let mut kept = vec![self.dirs.path(&kept(Root::Member)), self.dirs.path(&kept(self.log_root))];
        kept.dedup();
        Ok(kept)
    }

    fn check_directory(&self) -> Result<(), Error> {
        self.opened.check().map_err(Error::io("convert", self.dirs.data_dir()))
    }

    fn new_log(&self) -> RootedPath {
        RootedPath::root(self.log_root).join(STAGING).join("wal")
    }

    /// The log's directory always has a segment, so that no program takes the member for a new one.
    fn moves(&self, old_files: &RootedPath, old_log: &RootedPath) -> Result<Vec<Move>, Error> {
        let (member, wal) = (RootedPath::root(Root::Member), RootedPath::root(Root::Wal));
        let mut moves = Vec::new();
        for (names, from, to) in [
            (names(&self.new_wal_dir())?, &self.new_log(), &wal),
            (self.dirs.log_names()?, &wal, old_log),
            (self.dirs.member_names()?, &member, old_files),
            (names(&self.new_member_dir())?, &new_files(), &member),
        ] {
            moves.extend(names.iter().map(|name| Move { from: from.join(name), to: to.join(name) }));
        }
        Ok(moves)
    }

    /// Earlier conversions keep their files too.
    fn next_number(&self) -> Result<u64, Error> {
        let mut last = 0;
        for root in [Root::Member, self.log_root] {
            let dir = self.dirs.path(&RootedPath::root(root).join(REPLACED));
            let found = if dir.is_dir() { names(&dir)? } else { Vec::new() };
            let numbers = found.iter().filter_map(|name| name.split('-').next()?.parse::<u32>().ok());
            last = numbers.fold(last, u32::max);
        }
        Ok(u64::from(last) + 1)
    }

    /// Creates `place` and its parents up to the existing directory `base`.
    fn create_dirs(&self, place: &RootedPath, base: &Path) -> Result<(), Error> {
        self.check_directory()?;
        let path = self.dirs.path(place);
        base::files::create_dirs_on(&*self.disk, &path).map_err(Error::io("create", &path))?;
        path.ancestors().take_while(|dir| *dir != base).try_for_each(|dir| self.give_to_owner(dir))
    }

    fn write_file(&self, path: &Path, text: &str) -> Result<(), Error> {
        self.check_directory()?;
        let write = || {
            let file = self.disk.open(path, base::files::private().write(true).create_new(true))?;
            self.disk.write_at(&file, 0, text.as_bytes())?;
            self.disk.sync(&file)
        };
        write().map_err(Error::io("write", path))
    }

    /// Gives the new files to the directory's owner, and makes their names durable.
    fn finish_tree(&self, dir: &Path) -> Result<(), Error> {
        for path in names(dir)?.iter().map(|name| dir.join(name)) {
            self.give_to_owner(&path)?;
            if path.is_dir() {
                self.finish_tree(&path)?;
            }
        }
        self.disk.sync_dir(dir).map_err(Error::io("sync", dir))
    }

    /// If root converts the directory of a service's user, that user must be able to start on it. Other users may not
    /// change the owner, and have written the files as the user that will read them.
    fn give_to_owner(&self, path: &Path) -> Result<(), Error> {
        let found = fs::symlink_metadata(path).map_err(Error::io("stat", path))?;
        let (user, group) = self.owner;
        if (found.uid(), found.gid()) == self.owner {
            return Ok(());
        }
        match std::os::unix::fs::lchown(path, Some(user), Some(group)) {
            Err(error) if found.uid() == 0 && user != 0 => Err(Error::io("change the owner of", path)(error)),
            _ => Ok(()),
        }
    }
}

impl Drop for Swap {
    fn drop(&mut self) {
        // After an error, the next start repeats this.
        let _ = self.check_directory().and_then(|()| self.dirs.recover_locked(&*self.disk));
    }
}

fn new_files() -> RootedPath {
    RootedPath::root(Root::Member).join(STAGING).join("member")
}
