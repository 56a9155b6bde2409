//! The store's methods for readers in other processes.

use super::Store;
use crate::{Result, Revision};

/// A process that reads a store beside its writer. See [`Store::readers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReaderProcess {
    /// The id of the process, as that process sees it. In a container it may differ from the host's.
    pub process_id: u32,
    /// The bytes of the database file that the writer cannot reuse, until the process has refreshed and dropped its older
    /// views, or has ended. Space that several readers hold counts for those with the oldest state.
    pub held_bytes: u64,
}

/// # Readers in other processes
impl Store {
    /// In a store that is [shared](crate::Options::shared) and [read-only](crate::Options::read_only), makes all writes
    /// visible that were durable before the call. Returns the current revision, which never decreases. Existing views
    /// do not change. Any other store is always current.
    ///
    /// It applies the new writes in memory, so its time grows with their size. It never waits for the writer, which
    /// need not be running.
    ///
    /// Fails with [`Error::Io`](crate::Error::Io), [`Error::Corrupt`](crate::Error::Corrupt) or
    /// [`Error::Unusable`](crate::Error::Unusable) if the files cannot be read. That does not
    /// poison the store: it stays at its revision, and the call may be repeated.
    pub fn refresh(&self) -> Result<Revision> {
        self.member.refresh()
    }

    /// In the writer of a [shared](crate::Options::shared) store, the processes that read it, and the space that each
    /// one holds. In any other store the list is empty.
    ///
    /// The writer cannot take that space back. If a reader hangs, end its process.
    ///
    /// Fails with [`Error::Io`](crate::Error::Io) if the system cannot list the locks of the readers,
    /// which does not poison the store.
    pub fn readers(&self) -> Result<Vec<ReaderProcess>> {
        let held = self.member.held_bytes_by_process()?;
        Ok(held
            .into_iter()
            .map(|(process_id, held_bytes)| ReaderProcess { process_id, held_bytes })
            .collect())
    }
}
