//! The membership with which etcd continues as the same member.

use std::path::Path;

use api::graven::MemberRecord;
use engine::Applied;
use replication::witness::is_witness;

use super::log::Log;
use crate::convert::{Error, Release};
use crate::etcd::{DEFAULT_MAX_LEARNERS, LogEntry, Members, member_of, record_of};

/// Applies the committed entries at the start of the log that only add members, and returns the last one's position.
/// etcd's files need that for a database that has applied nothing: if its log began with entry 1, etcd would send a new
/// member that log instead of a snapshot, and restored keys are not in it.
pub(super) fn founders(log: &Log) -> Result<Option<(Applied, Vec<MemberRecord>)>, Error> {
    let (mut members, mut found) = (Members::default(), None);
    for (index, change) in (1..=log.hard_state.commit.max(1)).zip(&log.changes) {
        apply(&mut members, change, &log.dir)?;
        if change.at.index != index || members.current().count() as u64 != index {
            break;
        }
        found = Some((Applied { index, term: change.at.term }, members.current().map(record_of).collect()));
    }
    Ok(found)
}

/// What the membership changes after the exported database lead to.
pub(super) struct ExportedMembership {
    /// Whether the member is in the database, or an entry adds it.
    pub(super) is_listed: bool,
    /// Whether an entry adds a witness.
    pub(super) has_witness: bool,
    stored_learners: usize,
    /// The most learners at any entry.
    max_learners: usize,
}

impl ExportedMembership {
    /// Fails if the member was removed.
    pub(super) fn of(
        log: &Log,
        after: u64,
        stored: &[MemberRecord],
        removed: &[u64],
    ) -> Result<ExportedMembership, Error> {
        let (id, mut members) = (log.identity.member_id, Members::new(stored.iter().map(member_of), removed));
        let is_listed = |members: &Members| members.current().any(|member| member.id == id);
        let learners = |members: &Members| members.current().filter(|member| member.is_learner).count();
        let (stored_learners, mut is_removed) = (learners(&members), members.is_removed(id));
        let mut membership = ExportedMembership {
            is_listed: is_listed(&members),
            has_witness: stored.iter().any(|member| is_witness(member.id)),
            stored_learners,
            max_learners: stored_learners,
        };
        for change in log.changes.iter().filter(|change| change.at.index > after) {
            apply(&mut members, change, &log.dir)?;
            is_removed |= members.is_removed(id) && change.at.index <= log.hard_state.commit;
            membership.is_listed |= is_listed(&members);
            membership.has_witness |= members.current().any(|member| is_witness(member.id));
            membership.max_learners = membership.max_learners.max(learners(&members));
        }
        if is_removed { Err(crate::etcd::Error::Removed(id).into()) } else { Ok(membership) }
    }

    /// With more learners than its `limit`, etcd does not start, or rejects an entry that its peers have applied. The
    /// error says what to do.
    pub(super) fn check_learners(&self, limit: usize, cluster: Option<Release>) -> Result<(), String> {
        let learners = self.max_learners;
        if cluster == Some(Release::OLDEST) && learners > self.stored_learners.max(DEFAULT_MAX_LEARNERS) {
            return Err(
                "its log adds a second learner, which etcd 3.5 would reject: run the member until it is \
                        ready, and stop it with SIGTERM"
                    .into(),
            );
        }
        if learners > limit {
            return Err(format!(
                "the cluster has {learners} learners, and etcd's limit is {limit}. Give --max-learners={learners} to \
                 this command and, from version 3.6 on, to etcd, or promote or remove learners first"
            ));
        }
        Ok(())
    }
}

fn apply(members: &mut Members, change: &LogEntry, log_dir: &Path) -> Result<(), Error> {
    let invalid = |reason| Error::unusable(log_dir, format_args!("entry {} {reason}", change.at.index));
    members.apply_entry(&change.data).map_err(invalid)
}
