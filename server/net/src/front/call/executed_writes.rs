//! The revisions of writes that were executed, but whose callers get an error because the response is too large. A
//! `Status` has no place for a revision, so the call's log takes it from here.

use std::collections::VecDeque;
use std::sync::Mutex;

use base::threads::lock;

use super::service::CallId;

/// Nothing removes the entry of a call that has ended or is not logged, so the oldest entries make room.
const MAX_ENTRIES: usize = 4096;

#[derive(Default)]
pub(crate) struct ExecutedWrites(Mutex<VecDeque<(CallId, i64)>>);

impl ExecutedWrites {
    pub(crate) fn insert(&self, id: CallId, revision: i64) {
        let mut entries = lock(&self.0);
        if entries.len() == MAX_ENTRIES {
            entries.pop_front();
        }
        entries.push_back((id, revision));
    }

    pub(crate) fn take(&self, id: CallId) -> Option<i64> {
        let mut entries = lock(&self.0);
        let at = entries.iter().rposition(|(own, _)| *own == id)?;
        entries.remove(at).map(|(_, revision)| revision)
    }
}
