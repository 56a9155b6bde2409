//! The contents of a disk, and the operations that change them.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The unit that a disk writes atomically, in bytes.
pub const SECTOR: usize = 512;
/// The number of a file that every disk has, and that needs no name.
pub const DATABASE: usize = 0;

/// An operation on a disk, as hooks and the journal see it. `file` is an index into [`Image::files`].
#[derive(Clone, Debug)]
pub enum Op {
    /// `List`, `Open` and `Read` can fail, but are not in the journal.
    List,
    Open,
    Read,
    Create {
        name: String,
        file: usize,
    },
    Rename {
        from: String,
        to: String,
        file: usize,
    },
    Remove {
        name: String,
        file: usize,
    },
    SyncDir,
    Write {
        file: usize,
        offset: u64,
        bytes: Arc<[u8]>,
    },
    /// Makes its own sectors and the file's length durable, but no other writes.
    WriteDurable {
        file: usize,
        offset: u64,
        bytes: Arc<[u8]>,
    },
    SetLen {
        file: usize,
        len: u64,
    },
    Sync {
        file: usize,
    },
    /// An asynchronous write starts: any of its sectors may reach the device. This and the following are only in the journal.
    Submit {
        file: usize,
        offset: u64,
        bytes: Arc<[u8]>,
    },
    /// The asynchronous write at this offset failed.
    Abort {
        file: usize,
        offset: u64,
    },
    /// A sync failed: the file's unsynced writes stay in the page cache, marked clean, and never reach the device.
    Lose {
        file: usize,
    },
    /// The same for unsynced directory changes.
    LoseDir,
    Note(Note),
}

impl Op {
    /// Whether the engine survives `ENOSPC` from this operation by abandoning one checkpoint.
    pub fn takes_space(&self) -> bool {
        matches!(self, Op::SetLen { .. } | Op::Write { file: DATABASE, .. })
    }

    /// Whether this is a `Write` or a `WriteDurable`.
    pub fn is_write(&self) -> bool {
        matches!(self, Op::Write { .. } | Op::WriteDurable { .. })
    }

    /// Whether this makes something durable.
    pub fn is_sync(&self) -> bool {
        matches!(self, Op::WriteDurable { .. } | Op::Sync { .. } | Op::SyncDir)
    }

    pub(crate) fn verb(&self) -> &'static str {
        match self {
            Op::List => "list",
            Op::Open | Op::Create { .. } => "open",
            Op::Read => "read",
            Op::Rename { .. } => "rename",
            Op::Remove { .. } => "remove",
            Op::Write { .. } => "write",
            Op::WriteDurable { .. } => "write durably",
            Op::SetLen { .. } => "allocate",
            Op::Sync { .. } | Op::SyncDir => "sync",
            _ => unreachable!("journal records are not called"),
        }
    }
}

/// A test's progress, recorded in the journal. The test chooses the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// A checkpoint of this state began: a power cut may now leave it.
    Begun(u64),
    /// The checkpoint is complete: a power cut must not leave an older state.
    Durable(u64),
    /// An index into the test's own list of expectations.
    Expectation(usize),
}

/// The files and the directory of a disk. Clones share file contents until they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// Contents by file number.
    pub files: Vec<Arc<Vec<u8>>>,
    /// File numbers by name.
    pub names: BTreeMap<String, usize>,
}

impl Default for Image {
    fn default() -> Image {
        Image::of_database(Vec::new())
    }
}

impl Image {
    /// An image with only the file [`DATABASE`].
    pub fn of_database(bytes: Vec<u8>) -> Image {
        Image { files: vec![Arc::new(bytes)], names: BTreeMap::new() }
    }

    /// A file's contents for editing. Creates the file if the number is new.
    pub fn file_mut(&mut self, file: usize) -> &mut Vec<u8> {
        self.files.resize_with(self.files.len().max(file + 1), Arc::default);
        Arc::make_mut(&mut self.files[file])
    }

    /// Writes to a file, and extends it if necessary.
    pub fn write(&mut self, file: usize, offset: usize, bytes: &[u8]) {
        let (content, end) = (self.file_mut(file), offset + bytes.len());
        if content.len() < end {
            content.resize(end, 0);
        }
        content[offset..end].copy_from_slice(bytes);
    }

    /// Reads up to the end of the file, and returns the byte count.
    pub(crate) fn read(&self, file: usize, offset: usize, into: &mut [u8]) -> usize {
        let rest = self.files[file].get(offset..).unwrap_or_default();
        let bytes = rest.len().min(into.len());
        into[..bytes].copy_from_slice(&rest[..bytes]);
        bytes
    }

    /// Applies an operation completely.
    pub fn apply(&mut self, op: &Op) {
        match op {
            Op::Write { file, offset, bytes } | Op::WriteDurable { file, offset, bytes } => {
                self.write(*file, *offset as usize, bytes);
            }
            Op::SetLen { file, len } => self.file_mut(*file).resize(*len as usize, 0),
            Op::Create { name, file } | Op::Rename { to: name, file, .. } => {
                self.files.resize_with(self.files.len().max(file + 1), Arc::default);
                // By number, because the old name may have been lost with a failed sync.
                self.names.retain(|_, named| named != file);
                self.names.insert(name.clone(), *file);
            }
            Op::Remove { file, .. } => self.names.retain(|_, named| named != file),
            _ => {}
        }
    }
}
