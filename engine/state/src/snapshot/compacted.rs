//! Finds the records that a compaction has made obsolete, and has not yet dropped.

use engine::{Contents, EtcdRecord, Revision, View};

/// The field `key` of `mvccpb.KeyValue`.
const KEY_FIELD: u32 = 1;

/// What a snapshot does with the obsolete records of a compaction that is still running.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obsolete {
    /// It has them, as etcd's snapshot does. A restore then finishes the compaction.
    Saved,
    /// It is as if the compaction had finished.
    Omitted,
}

/// Whether the view's compaction will drop this record. It keeps each key's newest record at or below its revision,
/// unless that is an older tombstone.
pub(crate) fn is_obsolete(view: &View, record: &EtcdRecord<'_>) -> Result<bool, engine::Error> {
    let compact_revision = view.compact_revision();
    if view.is_compacted() || record.revision.main > compact_revision {
        return Ok(false);
    }
    if record.tombstone && record.revision.main < compact_revision {
        return Ok(true);
    }
    // The record of a bumped revision has no key, and is always kept.
    let Some((KEY_FIELD, _, Some(key))) = api::fields(record.stored).next() else { return Ok(false) };

    // A wrong answer would lose a key, so it is confirmed by a read that verifies every page.
    Ok(is_replaced(view.contents(), key, record)? && is_replaced(view.contents().verifying(), key, record)?)
}

/// Whether the key has changed between this record and the compact revision.
fn is_replaced(contents: Contents<'_>, key: &[u8], record: &EtcdRecord<'_>) -> Result<bool, engine::Error> {
    match contents.get(key, contents.compact_revision())? {
        Some(item) => Ok(Revision::new(item.head.modified, item.head.sub) != record.revision),
        None => Ok(!record.tombstone),
    }
}
