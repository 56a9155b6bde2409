//! Stores whose directory is removed with them.

use std::path::Path;

use base::files::TemporaryDir;

use super::Store;
use crate::{Error, Options, Result};

impl Options {
    /// Like [`Store::temporary`], with these options. They must not have a [`wal_dir`](Options::wal_dir).
    pub fn open_temporary(&self) -> Result<Store> {
        self.0.check_creates()?;
        if self.0.wal_dir.is_some() {
            return Err(Error::InvalidArgument {
                reason: "a temporary store cannot have a log directory".into(),
            });
        }
        let parent = std::env::temp_dir();
        let mut dir = TemporaryDir::new_in(&parent).map_err(|error| Error::io(parent, &error))?;
        let store = self.open(dir.path())?;
        dir.rely_on_store_lock();
        store.member.temporary.get_or_init(|| dir);
        Ok(store)
    }
}

/// # Temporary stores
impl Store {
    /// Opens an empty store in a private directory below [`std::env::temp_dir`], which is removed when the last clone is
    /// dropped. If the program ends without that, the next temporary store or server of the same user removes it.
    pub fn temporary() -> Result<Store> {
        Options::new().open_temporary()
    }

    /// The store's directory, as an absolute path.
    pub fn path(&self) -> &Path {
        &self.member.shared.paths.dir
    }
}
