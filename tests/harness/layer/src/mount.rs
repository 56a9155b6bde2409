//! Mounts a layer, and unmounts it on drop.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use fuser::{Config, MountOption, Session};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use crate::control;
use crate::disk::{Counts, CutReport, Disk};
use crate::error::{Error, Result};
use crate::faults::{Faults, size};
use crate::filesystem::Mounted;
use crate::journal::Cut;

/// The options of a mount.
#[derive(Clone, Debug)]
pub struct Options {
    /// How many operations are served at a time.
    pub threads: usize,
    /// The size of the disk's write cache: a power cut can lose up to this many unsynced bytes.
    pub volatile: Option<u64>,
    /// The initial faults.
    pub faults: Faults,
}

impl Default for Options {
    fn default() -> Self {
        Options { threads: 32, volatile: None, faults: Faults::default() }
    }
}

impl Options {
    /// Sets `threads`, `volatile` (a size like `64MiB`) or a setting of [`Faults`].
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let wrong = |what: &str| Error::Setting(format!("{name} {value}: is not {what}"));
        match name {
            "threads" => {
                let threads = value.parse().ok().filter(|threads| (1..=1024).contains(threads));
                self.threads = threads.ok_or_else(|| wrong("a number from 1 to 1024"))?;
            }
            "volatile" => self.volatile = Some(size(value).ok_or_else(|| wrong("bytes like 64MiB"))?),
            _ => self.faults.set(name, value)?,
        }
        Ok(())
    }
}

/// A mounted layer. Dropping it unmounts, even with open files, whose operations then fail.
#[derive(Debug)]
pub struct Layer {
    disk: Arc<Disk>,
    mountpoint: PathBuf,
    session: Option<JoinHandle<io::Result<()>>>,
}

impl Layer {
    /// Mounts the directory `backing` on the directory `mountpoint`. First removes a stale mount that a killed layer
    /// left there.
    pub fn mount(backing: &Path, mountpoint: &Path, options: &Options) -> Result<Layer> {
        OpenOptions::new().read(true).write(true).open("/dev/fuse").map_err(Error::NoFuse)?;
        let bad = |path: &Path| {
            let path = path.to_owned();
            move |source| Error::Directory { path, source }
        };
        // Not `stat`, which the kernel serves from its cache even if the daemon is gone.
        if let Err(Errno::NOTCONN) = rustix::fs::statfs(mountpoint) {
            let unmounted = rustix::mount::unmount(mountpoint, UnmountFlags::DETACH);
            unmounted.map_err(|error| bad(mountpoint)(error.into()))?;
        }
        for path in [backing, mountpoint] {
            let found = std::fs::metadata(path).map_err(bad(path))?;
            if !found.is_dir() {
                return Err(bad(path)(io::Error::from(io::ErrorKind::NotADirectory)));
            }
        }
        let backing = backing.canonicalize().map_err(bad(backing))?;
        let mountpoint = mountpoint.canonicalize().map_err(bad(mountpoint))?;
        if backing.starts_with(&mountpoint) {
            return Err(Error::Setting("the backing directory lies below the mount point".to_owned()));
        }
        let disk = Disk::new(&backing, options.faults.clone(), options.volatile).map_err(bad(&backing))?;
        let disk = Arc::new(disk);
        let mut config = Config::default();
        config.mount_options =
            vec![MountOption::FSName("graven-layer".to_owned()), MountOption::DefaultPermissions];
        config.n_threads = Some(options.threads);
        config.clone_fd = true;
        let mounted = Session::new(Mounted(disk.clone()), &mountpoint, &config);
        let session = mounted.and_then(|session| {
            std::thread::Builder::new().name("layer".to_owned()).spawn(move || session.run())
        });
        match session {
            Ok(session) => Ok(Layer { disk, mountpoint, session: Some(session) }),
            Err(source) => Err(Error::Mount { path: mountpoint, source }),
        }
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.mountpoint
    }

    /// Changes a setting. This refills the credit, and restarts the stalls and the neighbor.
    pub fn set(&self, name: &str, value: &str) -> Result<()> {
        self.disk.set(name, value)
    }

    /// Executes lines as the control file does.
    pub fn control(&self, lines: &str) -> Result<()> {
        control::execute(&self.disk, lines)
    }

    /// The operation counts so far.
    pub fn counted(&self) -> Counts {
        self.disk.counted()
    }

    /// Cuts the power. Every later operation fails, and the backing directory has the device's state.
    pub fn cut(&self, cut: Cut, seed: u64) -> Result<CutReport> {
        self.disk.cut(cut, seed)
    }

    /// Cuts the power instead of performing the `count`-th sync or durable write from now.
    pub fn cut_after(&self, count: u64, cut: Cut, seed: u64) -> Result<()> {
        self.disk.cut_after(count, cut, seed)
    }

    /// The effects of the power cut, if there was one.
    pub fn cut_report(&self) -> Option<CutReport> {
        self.disk.cut_report()
    }

    /// Unmounts.
    pub fn unmount(mut self) -> Result<()> {
        self.unmount_now()
    }

    fn unmount_now(&mut self) -> Result<()> {
        let Some(session) = self.session.take() else { return Ok(()) };
        // The session does not end while one of its threads is blocked.
        self.disk.thaw();
        let fail = |source| Error::Mount { path: self.mountpoint.clone(), source };
        // `FORCE` aborts requests in flight, but a mount with an open file also needs `DETACH`.
        let unmount = |flags| rustix::mount::unmount(&self.mountpoint, flags);
        match unmount(UnmountFlags::FORCE) {
            Ok(()) | Err(Errno::INVAL) => {}
            Err(_) => unmount(UnmountFlags::DETACH).map_err(|error| fail(error.into()))?,
        }
        // The threads' errors at the end of the connection do not matter.
        let _ = session.join();
        Ok(())
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        let _ = self.unmount_now();
    }
}

/// Whether the path is on a FUSE file system, so that a test can confirm that it uses the layer.
pub fn is_fuse(path: &Path) -> io::Result<bool> {
    const FUSE: i64 = 0x6573_5546;
    Ok(rustix::fs::fstatfs(File::open(path)?)?.f_type == FUSE)
}
