//! Decides whether this member's state descends from the end of a history.
//!
//! Indexes, terms and revisions do not show that: a copy of the data directory produces the same numbers for other
//! changes. The proof is that the member's own changes since its anchor give the history's digest.

use aws_lc_rs::digest::{SHA256, digest};
use base::mutants::fault;
use engine::View;
use serde::{Deserialize, Serialize};

use crate::backup::buffer::{ChangeBuffer, Entries};
use crate::backup::catalog::{Catalog, Checkpoint, Listed};
use crate::backup::digest::Digest;
use crate::backup::effects::Entry;
use crate::backup::head::{Head, if_valid};
use crate::backup::point::{Point, Time};
use crate::backup::remote::Remote;
use crate::backup::{Error, Result};

/// For a history without a digest, this many of its last log objects are compared with the database.
const MAX_COMPARED_OBJECTS: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// All changes since the anchor are equal.
    Proven,
    /// The records are equal. The other changes have left the buffer.
    SameRecords,
    Unknown,
    Contradicted,
}

/// A state that both the history and this data directory have had, and the history's digest there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Anchor {
    pub(crate) point: Point,
    pub(crate) digest: Digest,
}

/// Where a new writer continues a history.
pub(crate) struct Continuation {
    pub(crate) end: Anchor,
    /// When the last stored entry was applied, or a later time.
    pub(crate) last_change: Time,
}

/// What this member has applied, at one moment.
pub(crate) struct OwnPast {
    recent: Entries,
    /// At least as new as `recent`.
    view: View,
}

impl OwnPast {
    pub(crate) fn new(buffer: &ChangeBuffer) -> OwnPast {
        let recent = buffer.recent().clone();
        OwnPast { recent, view: buffer.reader.view() }
    }

    pub(crate) fn has_buffered(&self, point: Point) -> bool {
        self.recent.segments().any(|segment| segment.has(point))
    }

    /// A necessary condition: the head's numbers and last record fit this member's past.
    pub(crate) fn fits(&self, head: &Head) -> Result<bool> {
        let own = fingerprint(&self.view, head.end.revision)?;
        fault!(BackupFault::AssumesDescent, let own = None);
        Ok(self.has_passed(head.end) && own.zip(head.fingerprint).is_none_or(|(own, theirs)| own == theirs))
    }

    /// Compares this member's changes after `anchor` with those of a history that ends at `end`.
    pub(crate) fn compare(&self, anchor: Option<Anchor>, end: Anchor) -> Result<Evidence> {
        fault!(BackupFault::AssumesDescent, return Ok(Evidence::Proven));
        let is_comparable = |anchor: &Anchor| {
            anchor.digest.since == end.digest.since && anchor.point.index <= end.point.index
        };
        let Some(Anchor { point: start, mut digest }) = anchor.filter(is_comparable) else {
            return Ok(Evidence::Unknown);
        };
        let segment = self.recent.segments().find(|segment| segment.has(start) && segment.has(end.point));
        if segment.is_none() && !start.is_same(end.point) {
            return Ok(match digest.with_records(&self.view, start.revision, end.point.revision)? {
                None => Evidence::Unknown,
                Some(own) if own.records == end.digest.records => Evidence::SameRecords,
                Some(_) => Evidence::Contradicted,
            });
        }
        let entries = segment.into_iter().flat_map(|segment| segment.after(start.index));
        for entry in entries.take_while(|entry| entry.point.index <= end.point.index) {
            digest.add(entry.effects, start.revision);
        }
        Ok(match digest {
            own if own == end.digest => Evidence::Proven,
            // The writer may have reconstructed these entries.
            own if own.records == end.digest.records => Evidence::Unknown,
            _ => Evidence::Contradicted,
        })
    }

    /// Where a new writer continues the history, or `None` without proof of descent.
    ///
    /// Objects that the last writer stored after its last head are verified too. If only the records could be compared,
    /// the digest is reset, which causes a checkpoint.
    pub(crate) fn continuation(
        &self,
        remote: &Remote,
        history: &str,
        head: &Head,
        anchor: Option<Anchor>,
        member_id: u64,
    ) -> Result<Option<Continuation>> {
        let catalog = Catalog::read(remote, history)?;
        let after_head: Vec<Listed> = catalog.chain(head.end).collect();
        let at_head = Anchor { point: head.end, digest: head.digest.unwrap_or_default() };
        let Some(end) = if_valid(read_log(remote, history, at_head, &after_head))? else { return Ok(None) };
        if !self.has_passed(end.point) || catalog.log_end().is_some_and(|last| last.index > end.point.index) {
            return Ok(None);
        }
        for checkpoint in catalog.complete().filter(|checkpoint| checkpoint.at.index > end.point.index) {
            if if_valid(self.has_records_of(remote, history, checkpoint, end.point.revision))? != Some(true) {
                return Ok(None);
            }
        }
        let evidence = match head.digest {
            Some(_) => self.compare(anchor, end)?,
            None => {
                if_valid(self.compare_last_objects(remote, &catalog, end.point))?.unwrap_or(Evidence::Unknown)
            }
        };
        // A member's anchor follows its own heads. So a change of leases or users after it came from another copy.
        let is_of_another_copy = head.writer.member_id == member_id
            && anchor.zip(head.digest).is_some_and(|(anchor, head)| anchor.digest.others != head.others);
        let digest = match evidence {
            Evidence::Proven => end.digest,
            Evidence::SameRecords if !is_of_another_copy => Digest::reset_at(self.recent.end().index),
            _ => return Ok(None),
        };
        let last_change = catalog.log_end().filter(|last| last.is_same(end.point)).unwrap_or(end.point).time;
        Ok(Some(Continuation { end: Anchor { digest, ..end }, last_change }))
    }

    fn has_passed(&self, point: Point) -> bool {
        let base = self.recent.base;
        point.index < base.index && point.term <= base.term && point.revision <= base.revision
            || self.recent.has(point)
    }

    /// Whether the checkpoint's records after revision `after` are this member's.
    fn has_records_of(
        &self,
        remote: &Remote,
        history: &str,
        checkpoint: &Checkpoint,
        after: i64,
    ) -> Result<bool> {
        let own = Digest::default().with_records(&self.view, after, checkpoint.at.revision)?;
        let Some(own) = own.filter(|_| self.has_passed(checkpoint.at)) else { return Ok(false) };
        let mut stored = Digest::default();
        for (name, _) in checkpoint.parts.iter().filter(|_| checkpoint.at.revision > after) {
            stored.add(&remote.get_existing(&name.path(history))?, after);
        }
        Ok(own.records == stored.records)
    }

    /// For a head without a digest: compares the last records of the log with the database.
    fn compare_last_objects(&self, remote: &Remote, catalog: &Catalog, end: Point) -> Result<Evidence> {
        let compacted = self.view.compact_revision();
        if compacted >= end.revision {
            let is_unchanged = self.recent.has(end) || self.recent.base.revision == end.revision;
            return Ok(if is_unchanged { Evidence::SameRecords } else { Evidence::Unknown });
        }
        let first = catalog.restorable_ranges().last().map_or(end, |(first, _)| *first);
        let chain: Vec<Listed> = catalog.chain(first).collect();
        let (earlier, last) = chain.split_at(chain.len().saturating_sub(MAX_COMPARED_OBJECTS));
        let start = earlier.last().map_or(first, |(name, _)| name.end());
        let point = Point { revision: start.revision.max(compacted), ..start };
        let stored = read_log(remote, &catalog.history, Anchor { point, digest: Digest::default() }, last)?;
        let own = Digest::default().with_records(&self.view, point.revision, stored.point.revision)?;
        Ok(match own {
            Some(own) if own.records == stored.digest.records => Evidence::SameRecords,
            _ => Evidence::Contradicted,
        })
    }
}

/// Advances `at` over consecutive log objects.
fn read_log(remote: &Remote, history: &str, mut at: Anchor, objects: &[Listed]) -> Result<Anchor> {
    let first_revision = at.point.revision;
    for (name, _) in objects {
        let path = name.path(history);
        let contents = remote.get_existing(&path)?;
        let mut rest = contents.as_slice();
        while at.point.index < name.end().index {
            let entry = Entry::decode(&mut rest).ok_or_else(|| Error::object(&path, "is garbled"))?;
            if entry.point.index > at.point.index {
                at.digest.add(entry.effects, at.point.revision.max(first_revision));
                at.point = entry.point;
            }
        }
    }
    Ok(at)
}

pub(crate) fn fingerprint(view: &View, revision: i64) -> Result<Option<u64>> {
    if revision <= view.compact_revision() {
        return Ok(None);
    }
    let contents = view.contents().verifying();
    let first = contents.changes(revision).try_next()?.filter(|change| change.revision.main == revision);
    let Some(change) = first else { return Ok(None) };
    let hash = digest(&SHA256, contents.read_change(&change, &mut Vec::new())?);
    Ok(hash.as_ref().first_chunk().copied().map(u64::from_be_bytes))
}
