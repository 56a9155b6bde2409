//! Comparing a table's types with the record in a view.

use std::sync::atomic::Ordering;

use crate::member::{MemberState, oldest_revision};
use crate::type_record::TypeRecord;
use crate::{KeyRange, Result, Revision, View};

impl TypeRecord {
    /// [`TypeRecord::is_stored`] for a view of the table's own store.
    #[inline]
    pub(crate) fn check(&self, view: &View) -> Result<bool> {
        self.check_at(view.member(), view.stored(), view.revision())
    }

    /// Like [`TypeRecord::check`].
    #[inline]
    pub(crate) fn check_at(&self, member: &MemberState, view: &engine::View, at: Revision) -> Result<bool> {
        let checked = self.checked_revision.load(Ordering::Relaxed);
        if checked.abs() == at {
            return Ok(checked > 0);
        }
        let is_stored = self.look_up(member, view, at)?;
        self.checked_revision.store(if is_stored { at } else { -at }, Ordering::Relaxed);
        Ok(is_stored)
    }

    /// Like [`TypeRecord::check_at`], but remembers nothing.
    #[inline(never)]
    fn look_up(&self, member: &MemberState, view: &engine::View, at: Revision) -> Result<bool> {
        member.check_process()?;
        let failed = |error| member.read_failed(error);
        if let Some(stored) = self.read(view.contents(), at).map_err(failed)? {
            return self.is_stored(Some(&stored));
        }
        // Entries from before a table's first record have the types of that record.
        let newest = member.reader().view();
        if let Some(later) = newest.get(&self.key, 0).map_err(failed)? {
            let first = later.head.create.max(oldest_revision(&newest));
            self.is_stored(self.read(newest.contents(), first).map_err(failed)?.as_deref())?;
        }
        Ok(false)
    }

    pub(crate) fn has_entries(&self, view: &View) -> Result<bool> {
        let first = view.keys(KeyRange::prefix(format!("{}/", self.table))).next();
        Ok(first.transpose()?.is_some())
    }

    /// Call it before a put adds this record. A record of wrong types would lock out the right ones.
    pub(crate) fn check_entries(&self, view: &View) -> Result<()> {
        match &self.misfit {
            Some(misfit) if self.has_entries(view)? => Err(misfit.clone()),
            _ => Ok(()),
        }
    }
}
