//! The empty record that a restore with `--bump-revision` leaves in etcd's history.
//!
//! No request returns this record, but etcd treats it as a live key. So it is part of every hash and snapshot until the
//! next such restore. Graven stores only its revision.

use crate::error::Error;
use crate::mvcc::inconsistencies::inconsistent;
use crate::mvcc::{Contents, Revision, Store, SystemBucket};

const KEY: &[u8] = b"bump";

impl Store {
    /// Raises the revision like a restore with `--bump-revision`. The caller compacts at `revision`, or records
    /// which revisions it has skipped.
    pub fn bump_revision(&mut self, revision: i64) -> Result<(), Error> {
        self.raise_revision(revision);
        self.system_put(SystemBucket::Meta, KEY, &revision.to_be_bytes())
    }
}

impl Contents<'_> {
    /// The revision of the empty record of the last [`Store::bump_revision`].
    pub(in crate::mvcc) fn bump(&self) -> Result<Option<Revision>, Error> {
        let Some(stored) = self.system_get(SystemBucket::Meta, KEY)? else { return Ok(None) };
        let main =
            stored.try_into().map_err(|_| inconsistent(format_args!("the bumped revision is malformed")))?;
        Ok(Some(Revision::new(i64::from_be_bytes(main), 0)))
    }
}
