//! The types that a table had at the revisions of a watcher's events.
//!
//! The history has them, as the changes of the table's record. But a watcher's queued events outlive a compaction and the
//! closing of the store. So it remembers the record that it has seen last, which applies until the next version.

use std::sync::Arc;

use crate::member::{Hold, MemberState, oldest_revision};
use crate::type_record::StoredRecord;
use crate::{Result, Revision};

/// The value of a table's record. `None` if it had no record, which lets any types read it.
pub(super) type Types = Option<Arc<[u8]>>;

/// No types match it.
const UNKNOWN: &[u8] = b"?\n?";

pub(super) struct PastTypes {
    member: Arc<MemberState>,
    record_key: Vec<u8>,
    seen: Option<StoredRecord>,
    /// `seen` is known to apply up to this revision.
    seen_until: Revision,
}

impl PastTypes {
    pub(super) fn new(member: Arc<MemberState>, record_key: Vec<u8>, first: Revision) -> Result<PastTypes> {
        let mut types = PastTypes { member, record_key, seen: None, seen_until: 0 };
        types.at(first).map(|_| types)
    }

    /// The revisions of the calls must not decrease.
    pub(super) fn at(&mut self, revision: Revision) -> Result<Types> {
        if revision > self.seen_until
            && let Some((found, until)) =
                self.find(revision).map_err(|error| self.member.read_failed(error))?
        {
            let seen = self.seen.as_ref();
            let is_next_version = |seen: &StoredRecord| {
                (seen.head.create, seen.head.version + 1) == (found.head.create, found.head.version)
            };
            // Entries from before a table's first record have the types of that record.
            let is_first = found.head.version == 1 && seen.is_none_or(|seen| seen.value == found.value);
            if found.head.modified <= revision || is_first {
                (self.seen, self.seen_until) = (Some(found), until);
            } else if !seen.is_some_and(is_next_version) {
                return Ok(Some(UNKNOWN.into()));
            }
        }
        Ok(self.seen.as_ref().map(|seen| Arc::clone(&seen.value)))
    }

    /// The record at `revision`, or else the oldest later one that can be read, and a revision up to which it applies.
    fn find(&self, revision: Revision) -> Result<Option<(StoredRecord, Revision)>, engine::Error> {
        let hold = Hold::new(Arc::clone(&self.member));
        if hold.check_locked().is_err() {
            return Ok(hold.last_record(&self.record_key).map(|last| (last.clone(), Revision::MAX)));
        }
        let view = hold.reader().view();
        let read = |at: Revision| {
            let at = at.max(oldest_revision(&view));
            let item = view.get(&self.record_key, at)?;
            item.map(|item| Ok::<_, engine::Error>((StoredRecord::of(&item)?, at))).transpose()
        };
        let newest = read(view.revision())?;
        if newest.as_ref().is_some_and(|(newest, _)| newest.head.modified <= revision) {
            return Ok(newest);
        }
        match (read(revision)?, newest) {
            (None, Some((newest, _))) => read(newest.head.create),
            (found, _) => Ok(found),
        }
    }
}
