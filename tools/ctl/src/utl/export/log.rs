//! Reads the log entries that a member's database has not applied yet.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::graven::MemberRecord;
use bytes::Bytes;
use engine::Applied;
use etcd::{Cluster, LogWriter, Member, Position};
use replication::{EntryKind, Identity, Marker};
use wal::{Entry, SegmentContent, WalkResult};

/// A validated log. Its proposals are not loaded into memory.
pub(super) struct Log {
    dir: PathBuf,
    pub(super) identity: Identity,
    /// The membership changes that the database has not applied.
    changes: Vec<(Applied, Bytes)>,
}

const PROPOSAL: u8 = EntryKind::Proposal as u8;
const MEMBERSHIP: u8 = EntryKind::Membership as u8;

impl Log {
    /// Reads the whole log and checks it against the applied index of the database.
    pub(super) fn read(dir: &Path, applied: Applied) -> Result<Log, String> {
        reject_marked(dir)?;
        let mut changes: Vec<(Applied, Bytes)> = Vec::new();
        let mut unsupported = None;
        let walk = walk(dir, &mut |entry| {
            // An entry from a later leader replaces all entries from its index on.
            changes.truncate(changes.partition_point(|(at, _)| at.index < entry.index));
            match entry.kind {
                _ if entry.index <= applied.index => {}
                PROPOSAL => {}
                MEMBERSHIP => changes.push((Applied { index: entry.index, term: entry.term }, entry.data)),
                _ => _ = unsupported.get_or_insert(entry.index),
            }
        })?;
        let summary = walk.verdict.map_err(|error| error.to_string())?;
        let hard_state = summary.hard_state.unwrap_or_default();
        let before = replication::Position { index: summary.start.index, term: summary.start.term };
        let range = replication::LogRange { before, last: summary.last_index, commit: hard_state.commit };
        let applied = replication::Position { index: applied.index, term: applied.term };
        let term_at = |index| summary.term_at(index).expect("check_state queries only indexes in the log");
        range.check_state(applied, term_at).map_err(|error| format!("{}: {error}", dir.display()))?;
        if let Some(index) = unsupported {
            return Err(format!(
                "{}: entry {index} has a format that etcd does not support. Run the member until the entry is in its database, a few \
                 minutes, and stop it again",
                dir.display()
            ));
        }
        let identity =
            replication::decode_identity(&summary.metadata.0).map_err(|error| error.to_string())?;
        Ok(Log { dir: dir.to_owned(), identity, changes })
    }

    /// The member that owns this log, given the members `stored` in the database.
    pub(super) fn sole_member(
        &self,
        stored: &[MemberRecord],
        cluster: Cluster,
    ) -> Result<MemberRecord, String> {
        let changes = self.changes.iter().map(|(_, change)| change);
        let id = self.identity.member_id;
        let member = etcd::single_member(id, stored.iter().map(member_of), changes, cluster, &self.dir);
        member.map(|member| record_of(&member)).map_err(crate::utl::import::with_advice)
    }

    /// The position of the entry with index 1.
    pub(super) fn first_entry(&self) -> Result<Applied, String> {
        let first = self.changes.first().map(|(at, _)| *at).filter(|at| at.index == 1);
        first.ok_or_else(|| {
            format!("{}: the log does not begin with the cluster's members", self.dir.display())
        })
    }

    /// Copies the entries after index `after` to etcd's log. Membership changes become empty entries, because the
    /// exported database already has the final membership.
    pub(super) fn copy(&self, after: u64, new: &mut LogWriter) -> Result<(), String> {
        let mut copied = Ok(());
        walk(&self.dir, &mut |entry| {
            if copied.is_ok() && entry.index > after {
                let at = Position { index: entry.index, term: entry.term };
                copied = etcd::portable(if entry.kind == MEMBERSHIP { Bytes::new() } else { entry.data })
                    .map_err(|reason| format!("entry {} {reason}", at.index))
                    .and_then(|data| new.add_entry(at, data).map_err(|error| error.to_string()));
            }
        })?;
        copied
    }
}

/// A marked member may lack entries that it has acknowledged, and etcd would not know that.
fn reject_marked(dir: &Path) -> Result<(), String> {
    match [Marker::Recovering, Marker::Wiped]
        .map(|mark| dir.join(mark.name()))
        .iter()
        .find(|file| file.exists())
    {
        Some(file) => Err(format!("{}: this member has lost data; export another one", file.display())),
        None => Ok(()),
    }
}

fn walk(dir: &Path, each: &mut dyn FnMut(Entry)) -> Result<WalkResult, String> {
    let walked = wal::walk(dir, Arc::new(wal::OsIo::new()), &mut |segment| {
        if let SegmentContent::Frames { frames, .. } = segment.content {
            frames.into_iter().flat_map(|frame| frame.entries).for_each(&mut *each);
        }
    });
    walked.map_err(|error| error.to_string())
}

pub(super) fn member_of(record: &MemberRecord) -> Member {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = record.clone();
    Member { id, peer_urls, is_learner, name, client_urls }
}

pub(crate) fn record_of(member: &Member) -> MemberRecord {
    let Member { id, peer_urls, is_learner, name, client_urls } = member.clone();
    MemberRecord { id, name, peer_urls, client_urls, is_learner }
}
