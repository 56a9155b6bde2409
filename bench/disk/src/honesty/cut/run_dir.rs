//! The directory that a run writes to. It is evidence until it has been verified. Only the process that holds the lock
//! on its [`RUN`] file may remove it, and only if it contains nothing but the files of a run.
//!
//! Identifies the file system of a run across reboots, and detects whether there was a reboot.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bench::measure::{Error, Mount, Result, public_path};
use rustix::fs::{AtFlags, CWD, FlockOperation, StatxFlags, flock, statvfs, statx};
use rustix::io::Errno;

use super::plan::{MIN_SIZE, Plan};
use super::protocol::{Line, Run, read_line};

pub(crate) const RUN_DIR: &str = "graven-disk.honesty";
/// The file that identifies the run and the boot in which it was written.
const RUN: &str = "run";

/// The contents of the [`RUN`] file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunInfo {
    pub(crate) run: Run,
    /// `None` if that line is missing.
    pub(crate) uptime: Option<Uptime>,
}

/// An exclusively locked run directory.
#[derive(Debug)]
pub(crate) struct RunDir {
    run_dir: PathBuf,
    run: File,
}

impl RunDir {
    /// Locks an existing directory. Fails if it has foreign files or is in use.
    pub(crate) fn open(run_dir: &Path) -> Result<RunDir> {
        let found = run_dir.symlink_metadata().map_err(Error::io("stat", run_dir))?;
        if !found.is_dir() {
            let path = run_dir.display();
            return Err(Error::Usage(format!("{path} is not a run of graven-disk: move it away")));
        }
        run_files(run_dir)?;
        // A power cut may have lost the file, and the lock needs it.
        let path = run_dir.join(RUN);
        let run = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let run = run.map_err(Error::io("open", &path))?;
        lock(run_dir, &run)?;
        Ok(RunDir { run_dir: run_dir.to_owned(), run })
    }

    /// Creates and locks the directory. Fails without touching it if it already exists.
    pub(crate) fn create(run_dir: &Path) -> Result<RunDir> {
        let busy = |error: io::Error| match error.kind() {
            io::ErrorKind::AlreadyExists => in_use(run_dir),
            _ => Error::io("create", run_dir)(error),
        };
        fs::create_dir(run_dir).map_err(busy)?;
        let run = File::create_new(run_dir.join(RUN)).map_err(busy)?;
        lock(run_dir, &run)?;
        Ok(RunDir { run_dir: run_dir.to_owned(), run })
    }

    pub(crate) fn write_info(&self, read_info: &RunInfo) -> Result<()> {
        let uptime = read_info.uptime.clone().map_or_else(String::new, |uptime| Line::Up(uptime).encode());
        let text = Line::Head.encode() + &Line::Run(read_info.run.clone()).encode() + &uptime;
        let mut file = &self.run;
        file.rewind()
            .and_then(|()| io::Write::write_all(&mut file, text.as_bytes()))
            .and_then(|()| file.sync_all())
            .map_err(Error::io("write", &self.run_dir.join(RUN)))
    }

    /// The disk space that the files use.
    pub(crate) fn bytes(&self) -> Result<u64> {
        let files = run_files(&self.run_dir)?;
        Ok(files.iter().filter_map(|path| Some(path.symlink_metadata().ok()?.blocks() * 512)).sum())
    }

    /// Removes the files of the run one by one, then the directory. Foreign files are never removed.
    pub(crate) fn remove(self) -> Result<()> {
        let files = run_files(&self.run_dir)?;
        let run = self.run_dir.join(RUN);
        for file in files.iter().filter(|file| **file != run).chain([&run]) {
            fs::remove_file(file).map_err(Error::io("remove", file))?;
        }
        fs::remove_dir(&self.run_dir).map_err(Error::io("remove", &self.run_dir))
    }
}

/// Reads the [`RUN`] file, if it survived. Fails while a run is writing, because the files are still changing.
pub(crate) fn read_info(run_dir: &Path) -> Result<Option<RunInfo>> {
    let Ok(file) = File::open(run_dir.join(RUN)) else { return Ok(None) };
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Err(Errno::WOULDBLOCK) => Err(in_use(run_dir)),
        // Other errors mean that the file system has no locks, in which case no writer can have started.
        _ => Ok(read(file)),
    }
}

fn read(file: impl Read) -> Option<RunInfo> {
    let mut file = BufReader::new(file);
    let mut next = || Line::decode(&read_line(&mut file).ok()?).ok();
    let (Line::Head, Line::Run(run)) = (next()?, next()?) else { return None };
    let uptime = match next() {
        Some(Line::Up(uptime)) => Some(uptime),
        _ => None,
    };
    Some(RunInfo { run, uptime })
}

/// Lists the files. Fails if one does not belong to a run.
fn run_files(run_dir: &Path) -> Result<Vec<PathBuf>> {
    // File names do not depend on the seed or the size.
    let lanes = Plan::new(0, MIN_SIZE)?.lanes;
    let is_name = |name: &str| {
        name == RUN || lanes.iter().any(|lane| lane.file_of(name).is_some() || lane.next_name() == name)
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(run_dir).map_err(Error::io("list", run_dir))? {
        let entry = entry.map_err(Error::io("list", run_dir))?;
        let (name, kind) = (entry.file_name(), entry.file_type().map_err(Error::io("list", run_dir))?);
        if !kind.is_file() || !name.to_str().is_some_and(is_name) {
            return Err(Error::Usage(format!(
                "{} holds {}, which graven-disk did not write: move it away",
                run_dir.display(),
                name.display()
            )));
        }
        files.push(entry.path());
    }
    Ok(files)
}

fn lock(run_dir: &Path, run: &File) -> Result<()> {
    flock(run, FlockOperation::NonBlockingLockExclusive).map_err(|error| match error {
        Errno::WOULDBLOCK => in_use(run_dir),
        other => Error::io("lock", &run_dir.join(RUN))(other.into()),
    })?;
    // The previous lock holder may have removed or replaced the file.
    let (locked, named) = (run.metadata(), run_dir.join(RUN).symlink_metadata());
    match (locked, named) {
        (Ok(locked), Ok(named)) if (locked.dev(), locked.ino()) == (named.dev(), named.ino()) => Ok(()),
        _ => Err(in_use(run_dir)),
    }
}

fn in_use(run_dir: &Path) -> Error {
    Error::Usage(format!("{} is in use by another graven-disk: stop it first", run_dir.display()))
}

/// The path of a directory and the identity of its file system.
pub(crate) fn location(dir: &Path) -> String {
    let path = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let mount = Mount::of(Path::new("/"), &path);
    let what = mount.map_or_else(String::new, |mount| {
        // Device names may change after a reboot.
        let identity = uuid(&path, &mount).or_else(|| fsid(&path, &mount)).unwrap_or(mount.source);
        format!("{} {identity}", mount.kind)
    });
    format!("{} ({what})", path.display())
}

/// A [`location`] without the identity of the file system, which can name a file server.
pub(crate) fn public_location(location: &str) -> String {
    let path = location.rsplit_once(" (").map_or(location, |(path, _)| path);
    public_path(Path::new(path))
}

/// The UUID that udev has read from the device.
fn uuid(path: &Path, mount: &Mount) -> Option<String> {
    // btrfs uses virtual device numbers, so try the mount source too.
    let numbers = [fs::metadata(path).ok().map(|found| found.dev()), number(Path::new(&mount.source))];
    let links = fs::read_dir("/dev/disk/by-uuid").ok()?;
    links.filter_map(Result::ok).find_map(|link| {
        let device = number(&link.path())?;
        numbers.contains(&Some(device)).then(|| link.file_name().to_string_lossy().into_owned())
    })
}

fn number(device: &Path) -> Option<u64> {
    fs::metadata(device).ok().map(|found| found.rdev()).filter(|number| *number != 0)
}

/// The fallback without udev. Only these file systems derive their fsid from the UUID; others use the device number.
fn fsid(path: &Path, mount: &Mount) -> Option<String> {
    let is_from_uuid = ["ext2", "ext3", "ext4", "btrfs"].contains(&mount.kind.as_str());
    let number = statvfs(path).ok().filter(|_| is_from_uuid)?.f_fsid;
    (number != 0).then(|| format!("{number:016x}"))
}

/// Identifies a boot and a mount. While both are unchanged, written data may still be in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Uptime {
    pub(crate) boot: String,
    /// The mount id. It is unique since Linux 6.8; older kernels may reuse it.
    pub(crate) mount: u64,
}

impl Uptime {
    /// The current boot and the mount that contains `dir`.
    pub(crate) fn now(dir: &Path) -> Option<Uptime> {
        /// `STATX_MNT_ID_UNIQUE`
        const UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let found = statx(CWD, dir, AtFlags::empty(), StatxFlags::MNT_ID | UNIQUE).ok()?;
        Some(Uptime { boot: boot.trim().to_owned(), mount: found.stx_mnt_id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run() -> Run {
        let (host, dir) = ("host".to_owned(), "/dir (ext4 x)".to_owned());
        Run { id: 7, seed: 1, size: MIN_SIZE, begun: 0, lanes: 12, host, dir }
    }

    fn names(run_dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(run_dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_run_directory_is_locked_and_identifies_its_run() {
        let dir = tempfile::tempdir().unwrap();
        let run_dir = dir.path().join(RUN_DIR);
        let locked_dir = RunDir::create(&run_dir).unwrap();
        let uptime = Some(Uptime { boot: "a-boot".to_owned(), mount: 31 });
        let info = RunInfo { run: run(), uptime };
        locked_dir.write_info(&info).unwrap();
        // Another process can neither lock the directory nor read its run file.
        for rejected in [
            RunDir::create(&run_dir).map(drop),
            RunDir::open(&run_dir).map(drop),
            read_info(&run_dir).map(drop),
        ] {
            assert!(rejected.unwrap_err().to_string().contains("in use"));
        }
        assert_eq!(names(&run_dir), [RUN]);
        drop(locked_dir);
        assert_eq!(read_info(&run_dir).unwrap(), Some(info));
        RunDir::open(&run_dir).unwrap().remove().unwrap();
        assert_eq!(names(dir.path()), Vec::<String>::new());
        assert_eq!(read_info(&run_dir).unwrap(), None);
    }

    #[test]
    fn never_removes_foreign_files() {
        let dir = tempfile::tempdir().unwrap();
        let run_dir = dir.path().join(RUN_DIR);
        let plan = Plan::new(1, MIN_SIZE).unwrap();
        let rejected = |what: &str| {
            let error = RunDir::open(&run_dir).unwrap_err().to_string();
            assert!(error.contains(what) && error.contains("did not write"), "{error}");
        };
        fs::create_dir(&run_dir).unwrap();
        fs::write(run_dir.join(plan.lanes[0].file_name(3)), "sectors").unwrap();
        fs::write(run_dir.join(plan.lanes[11].next_name()), "sectors").unwrap();
        // Names that start like those of a lane.
        for name in ["append-fdatasync.notes", "create-fsync", "rename-fsync.1", "run.old"] {
            fs::write(run_dir.join(name), "precious").unwrap();
            rejected(name);
            assert_eq!(fs::read_to_string(run_dir.join(name)).unwrap(), "precious");
            fs::remove_file(run_dir.join(name)).unwrap();
        }
        // A directory or symlink with a lane's name is foreign too.
        let (inner, name) = (run_dir.join(plan.lanes[11].file_name(9)), plan.lanes[11].file_name(9));
        fs::create_dir(&inner).unwrap();
        fs::write(inner.join("precious"), "content").unwrap();
        rejected(&name);
        assert!(inner.join("precious").exists());
        fs::remove_dir_all(&inner).unwrap();
        std::os::unix::fs::symlink("/dev/null", &inner).unwrap();
        rejected(&name);
        fs::remove_file(&inner).unwrap();
        // Without foreign files, removal succeeds.
        let locked_dir = RunDir::open(&run_dir).unwrap();
        assert_eq!(names(&run_dir).len(), 3, "including the locked run file");
        locked_dir.remove().unwrap();
        assert_eq!(names(dir.path()), Vec::<String>::new());
    }

    #[test]
    fn identifies_directories_and_mounts() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        assert_eq!(location(one.path()), location(one.path()));
        assert_ne!(location(one.path()), location(other.path()));
        assert_eq!(public_location("/a (b) (nfs4 filer:/a)"), "/a (b)");
        let uptime = Uptime::now(one.path()).unwrap();
        assert_eq!(Uptime::now(other.path()), Some(uptime.clone()), "one boot, one mount");
        let other_mount = Uptime::now(Path::new("/proc")).unwrap();
        assert_eq!(other_mount.boot, uptime.boot);
        assert_ne!(other_mount.mount, uptime.mount);
    }

    #[test]
    fn file_system_identity_survives_a_device_rename() {
        let dir = tempfile::tempdir().unwrap();
        let mount = Mount::of(Path::new("/"), &dir.path().canonicalize().unwrap()).unwrap();
        if mount.kind == "ext4" {
            assert!(!location(dir.path()).contains("/dev/"), "{}", location(dir.path()));
        }
        let renamed = Mount { source: "/dev/renamed".to_owned(), ..mount.clone() };
        assert_eq!(fsid(dir.path(), &mount), fsid(dir.path(), &renamed));
    }
}
