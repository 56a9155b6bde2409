//! What a restore with `--bump-revision` leaves in etcd's history: a record without key and value.
//!
//! No request finds it, but etcd takes it for a living key, so it is in every hash and every snapshot until the next such
//! restore. Here only its revision is kept. History is always compacted at least that far.

use super::contents::{Contents, inconsistent};
use super::{Revision, Store, SystemBucket};
use crate::error::Error;

const KEY: &[u8] = b"bump";

impl Store {
    /// Raises the revision to this one, as that restore does. The caller compacts there.
    pub fn bump_revision(&mut self, revision: i64) -> Result<(), Error> {
        self.raise_revision(revision);
        self.system_put(SystemBucket::Meta, KEY, &revision.to_be_bytes())
    }
}

impl Contents<'_> {
    /// Where etcd has the empty record of the last [`Store::bump_revision`].
    pub(super) fn bump(&self) -> Result<Option<Revision>, Error> {
        let Some(stored) = self.system_get(SystemBucket::Meta, KEY)? else { return Ok(None) };
        let main =
            stored.try_into().map_err(|_| inconsistent(format_args!("the bumped revision is garbled")))?;
        Ok(Some(Revision::new(i64::from_be_bytes(main), 0)))
    }
}
