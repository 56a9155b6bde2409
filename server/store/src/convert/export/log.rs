//! Reads the log entries that a member's database has not applied yet.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::etcdserverpb::InternalRaftRequest;
use api::graven::MemberRecord;
use bytes::Bytes;
use engine::Applied;
use prost::Message as _;
use replication::{EntryKind, Identity, MarkerFile, MembershipChange};
use state::recovery::Revisions;
use wal::{Entry, Summary};

use crate::convert::{Error, Release};
use crate::etcd::{
    self, Cluster, HardState, LogEntry, LogWriter, Members, Position, covering, member_of, record_of,
};

/// A validated log. Its proposals are not loaded into memory.
pub(super) struct Log {
    pub(super) dir: PathBuf,
    summary: Summary,
    pub(super) identity: Identity,
    pub(super) hard_state: HardState,
    /// The membership changes that the database has not applied.
    pub(super) changes: Vec<LogEntry>,
    /// The highest cluster version that an entry after the database sets.
    pub(super) release: Option<Release>,
    /// The size of the entries after the database.
    pub(super) bytes: u64,
}

const PROPOSAL: u8 = EntryKind::Proposal as u8;
const MEMBERSHIP: u8 = EntryKind::Membership as u8;

impl Log {
    /// Reads the whole log and checks it against the applied index of the database.
    pub(super) fn read(dir: &Path, applied: Applied) -> Result<Log, Error> {
        reject_marked(dir)?;
        let summary = Summary::read(dir, &os_io()).map_err(Error::at(dir))?;
        let (mut notable, mut bytes, mut unsupported) = (Vec::<LogEntry>::new(), 0, None);
        for entry in summary.entries(dir, &os_io(), applied.index) {
            let entry = entry.map_err(Error::at(dir))?;
            match entry.kind {
                PROPOSAL | MEMBERSHIP => {
                    bytes += entry.data.len() as u64;
                    let entry = for_etcd(entry);
                    if entry.is_membership || entry.cluster_version().is_some() {
                        notable.push(entry);
                    }
                }
                _ => _ = unsupported.get_or_insert(entry.index),
            }
        }
        let stored = summary.hard_state.unwrap_or_default();
        let before = Position { index: summary.start.index, term: summary.start.term };
        let range = replication::LogRange { before, last: summary.last_index, commit: stored.commit };
        let term_at = |index| summary.term_at(index).expect("only indexes in the log are queried");
        let position = Position { index: applied.index, term: applied.term };
        range.check_state(position, term_at).map_err(Error::at(dir))?;
        if let Some(index) = unsupported {
            let reason = format!(
                "entry {index} has a format that etcd does not support. Run the member until the entry is in its database, a few \
                 minutes, and stop it again"
            );
            return Err(Error::unusable(dir, reason));
        }
        let hard_state = covering(stored, applied.index, term_at(summary.last_index));
        let release = notable.iter().filter_map(|entry| Release::parse(&entry.cluster_version()?)).max();
        notable.retain(|entry| entry.is_membership);
        if notable.iter().any(|entry| MembershipChange::is_forced_removal(&entry.data)) {
            let reason = "the member was just forced, and etcd would use its revisions again: run the member until it is \
                          ready, and stop it with SIGTERM";
            return Err(Error::unusable(dir, reason));
        }
        let identity = replication::decode_identity(&summary.metadata.0).map_err(Error::at(dir))?;
        Ok(Log { dir: dir.to_owned(), summary, identity, hard_state, changes: notable, release, bytes })
    }

    /// The member that owns this log, given the members `stored` in the database.
    pub(super) fn sole_member(
        &self,
        stored: &[MemberRecord],
        cluster: Cluster,
    ) -> Result<(MemberRecord, Revisions), Error> {
        let mut members = Members::new(stored.iter().map(member_of), &[]);
        let invalid = |reason| etcd::Error::foreign(&self.dir, format!("a change of the members {reason}"));
        self.changes.iter().try_for_each(|change| members.apply_entry(&change.data)).map_err(invalid)?;
        let (member, revisions) = etcd::as_single_member(self.identity.member_id, &members, cluster)?;
        Ok((record_of(&member), revisions))
    }

    /// The position of the entry with index 1.
    pub(super) fn first_entry(&self) -> Result<Applied, Error> {
        let first = self.changes.first().map(|change| change.at).filter(|at| at.index == 1);
        let first = first.map(|Position { index, term }| Applied { index, term });
        first.ok_or_else(|| Error::unusable(&self.dir, "the log does not begin with the cluster's members"))
    }

    /// Copies the entries after index `after` for another cluster. Membership changes become empty entries, because the
    /// exported database already has the final membership.
    pub(super) fn copy_requests(&self, after: u64, new: &mut LogWriter) -> Result<(), Error> {
        self.each_entry(after, |LogEntry { at, is_membership, data }| {
            let data = etcd::portable(if is_membership { Bytes::new() } else { data })
                .map_err(|reason| Error::unusable(&self.dir, format_args!("entry {} {reason}", at.index)))?;
            Ok(new.add_entry(LogEntry { at, is_membership: false, data })?)
        })
    }

    /// Copies the entries after index `after` for the same cluster.
    pub(super) fn copy_entries(&self, after: u64, new: &mut LogWriter) -> Result<(), Error> {
        self.each_entry(after, |entry| {
            let cleared = if entry.is_membership { None } else { clear_lease_checkpoints(&entry.data) };
            Ok(new.add_entry(LogEntry { data: cleared.unwrap_or(entry.data), ..entry })?)
        })
    }

    /// Passes the entries after index `after` to `each`, in order.
    pub(super) fn each_entry(
        &self,
        after: u64,
        mut each: impl FnMut(LogEntry) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut entries = self.summary.entries(&self.dir, &os_io(), after);
        entries.try_for_each(|entry| each(for_etcd(entry.map_err(Error::at(&self.dir))?)))
    }
}

/// Turns a request with lease checkpoints into one that clears them, or returns `None` for any other. By default etcd
/// honors a checkpoint and never clears it, so each renewal would grant only the remaining TTL. If etcd sends the
/// changed entry to a peer, that peer's leases only last longer; with an empty entry the peer would keep an outdated
/// checkpoint.
fn clear_lease_checkpoints(data: &Bytes) -> Option<Bytes> {
    let mut request = InternalRaftRequest::decode(data.clone()).ok()?;
    request.lease_checkpoint.as_mut()?.checkpoints.iter_mut().for_each(|lease| lease.remaining_ttl = 0);
    Some(request.encode_to_vec().into())
}

fn for_etcd(Entry { index, term, kind, data }: Entry) -> LogEntry {
    LogEntry { at: Position { index, term }, is_membership: kind == MEMBERSHIP, data }
}

/// A marked member may lack entries that it has acknowledged, or have another history than its cluster. etcd would not
/// know that.
fn reject_marked(dir: &Path) -> Result<(), Error> {
    let markers = [
        (MarkerFile::Recovering, "has lost data"),
        (MarkerFile::Wiped, "has lost data"),
        (MarkerFile::Diverged, "has another history than its cluster"),
    ];
    let markers = markers.map(|(marker, what)| (dir.join(marker.name()), what));
    match markers.iter().find(|(file, _)| file.exists()) {
        Some((file, what)) => Err(Error::unusable(file, format!("this member {what}; export another one"))),
        None => Ok(()),
    }
}

fn os_io() -> Arc<dyn wal::Io> {
    Arc::new(wal::OsIo::new())
}
