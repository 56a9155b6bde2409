//! The inode table. Each node keeps its backing file open, so that renames and removals do not affect it.
//!
//! The kernel locks a FUSE inode for the whole of an `fsync`, so syncs of one inode never overlap, unlike on a real
//! disk. A log segment therefore gets a new inode each time it is opened for writing: the open fails with `ESTALE`,
//! and the kernel looks the name up again and retries. Other files keep one inode, because file locks, maps and the
//! cached length belong to the inode.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::mem;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};

use rustix::fs::{CWD, Mode, OFlags, Stat};
use rustix::io::Errno;

#[derive(Debug)]
pub(crate) struct Node {
    /// Identifies the file in the journal. It is the number of its first inode.
    pub(crate) id: u64,
    /// Opened with `O_PATH`, which prevents the reuse of its inode number.
    pub(crate) fd: OwnedFd,
    /// Bytes written to the page cache since the last sync.
    pub(crate) dirty: AtomicU64,
    key: (u64, u64),
}

impl Node {
    /// Opens the node's file, even if it was unlinked.
    pub(crate) fn open(&self, flags: OFlags) -> io::Result<File> {
        let path = format!("/proc/self/fd/{}", self.fd.as_raw_fd());
        Ok(File::from(rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty())?))
    }

    pub(crate) fn stat(&self) -> io::Result<Stat> {
        Ok(rustix::fs::fstat(&self.fd)?)
    }

    /// A path for system calls that accept no descriptor.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.fd.as_raw_fd()).into()
    }

    fn is_log_segment(&self) -> bool {
        std::fs::read_link(self.path()).is_ok_and(|path| path.extension().is_some_and(|end| end == "wal"))
    }
}

/// A node, and the number by which the kernel knows it.
#[derive(Debug)]
pub(crate) struct Inode {
    pub(crate) number: u64,
    pub(crate) node: Arc<Node>,
}

/// All nodes that the kernel references.
#[derive(Debug)]
pub(crate) struct Nodes {
    tables: Mutex<Tables>,
}

#[derive(Debug)]
struct Tables {
    by_id: HashMap<u64, Entry>,
    /// The inodes of each backing file. Lookups return the last.
    by_key: HashMap<(u64, u64), Vec<u64>>,
    next: u64,
}

#[derive(Debug)]
struct Entry {
    node: Arc<Node>,
    /// The kernel's lookup count.
    lookups: u64,
    writer: Writer,
}

/// Whether an inode was opened for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writer {
    None,
    /// The kernel is retrying an open. Meanwhile it forgets the inode once, which must not remove it.
    Expected,
    Opened,
}

impl Tables {
    fn add(&mut self, node: Arc<Node>, writer: Writer) -> u64 {
        let id = self.next;
        self.next += 1;
        self.by_key.entry(node.key).or_default().push(id);
        self.by_id.insert(id, Entry { node, lookups: 0, writer });
        id
    }
}

/// FUSE's inode number of the root.
pub(crate) const ROOT: u64 = 1;

impl Nodes {
    pub(crate) fn new(backing: &Path) -> io::Result<Nodes> {
        let fd =
            rustix::fs::open(backing, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let stat = rustix::fs::fstat(&fd)?;
        let key = (stat.st_dev, stat.st_ino);
        let root = Arc::new(Node { id: ROOT, fd, dirty: AtomicU64::new(0), key });
        let mut tables = Tables { by_id: HashMap::new(), by_key: HashMap::new(), next: ROOT };
        tables.add(root, Writer::None);
        Ok(Nodes { tables: Mutex::new(tables) })
    }

    pub(crate) fn get(&self, id: u64) -> io::Result<Arc<Node>> {
        let tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        tables.by_id.get(&id).map(|entry| entry.node.clone()).ok_or_else(|| Errno::STALE.into())
    }

    /// Looks up a name, and increments the inode's lookup count.
    pub(crate) fn look_up(&self, parent: &Node, name: &OsStr) -> io::Result<Inode> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(&parent.fd, name, flags, Mode::empty())?;
        let stat = rustix::fs::fstat(&fd)?;
        let key = (stat.st_dev, stat.st_ino);
        let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        let known = tables.by_key.get(&key).and_then(|ids| ids.last().copied());
        let number = known.unwrap_or_else(|| {
            let node = Node { id: tables.next, fd, dirty: AtomicU64::new(0), key };
            tables.add(Arc::new(node), Writer::None)
        });
        let entry = tables.by_id.get_mut(&number).expect("both tables contain the same inodes");
        entry.lookups += 1;
        Ok(Inode { number, node: entry.node.clone() })
    }

    /// Records an open. Fails with `ESTALE` if the kernel must retry it on a new inode; see the module's documentation.
    pub(crate) fn record_open(&self, id: u64, flags: OFlags) -> io::Result<()> {
        // Without `O_NOFOLLOW` the path may be a link in /proc, which leads to the same inode again.
        if flags & OFlags::RWMODE == OFlags::RDONLY || !flags.contains(OFlags::NOFOLLOW) {
            return Ok(());
        }
        let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = tables.by_id.get_mut(&id).ok_or(Errno::STALE)?;
        if mem::replace(&mut entry.writer, Writer::Opened) != Writer::Opened || !entry.node.is_log_segment() {
            return Ok(());
        }
        let node = entry.node.clone();
        tables.add(node, Writer::Expected);
        Err(Errno::STALE.into())
    }

    /// Decrements the inode's lookup count by `times`.
    pub(crate) fn forget(&self, id: u64, times: u64) {
        let tables = &mut *self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(entry) = tables.by_id.get_mut(&id) else { return };
        entry.lookups = entry.lookups.saturating_sub(times);
        if entry.lookups == 0 && id != ROOT && entry.writer != Writer::Expected {
            let key = entry.node.key;
            tables.by_id.remove(&id);
            let ids = tables.by_key.get_mut(&key).expect("both tables contain the same inodes");
            ids.retain(|&other| other != id);
            if ids.is_empty() {
                tables.by_key.remove(&key);
            }
        }
    }
}

pub(crate) fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(CWD, path, flags, Mode::empty())?)
}
