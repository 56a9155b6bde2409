//! Decides whether a directory belongs to a sole member. A write to any other would make it differ from its peers.

use std::path::Path;

use api::graven::MemberRecord;
use entries::LoggedChange;
use state::cluster::{self, Effect, Membership};

use super::Error;
use super::failures::Paths;

/// Whether `id` is the only member, and a voter.
pub(super) fn is_sole(membership: &Membership, id: u64) -> bool {
    matches!(&membership.members[..], [member] if member.id == id && !member.is_learner)
}

/// Fails unless `id` is the only member once it has applied the changes in its log.
pub(super) fn check_sole(
    paths: &Paths,
    stored: Membership,
    changes: &[LoggedChange],
    id: u64,
) -> Result<(), Error> {
    let membership = after_changes(stored, changes, id);
    if is_sole(&membership, id) { Ok(()) } else { Err(in_cluster(&paths.dir, &membership.members)) }
}

/// Like [`check_sole`], for a store that has applied the whole log.
pub(super) fn check_replayed(paths: &Paths, store: &engine::Store, id: u64) -> Result<(), Error> {
    // A crash right after the log was created has left no entry, and no member.
    if store.applied().index == 0 {
        return Ok(());
    }
    let members = Membership::load(store.contents()).map_err(|error| paths.of_engine(error))?;
    check_sole(paths, members, &[], id)
}

/// The membership that `id` reaches from its own log, without a peer.
fn after_changes(mut membership: Membership, changes: &[LoggedChange], id: u64) -> Membership {
    for logged in changes {
        // The only voter commits its whole log.
        let is_only_voter = membership.voters().map(|voter| voter.id).eq([id]);
        if !logged.is_committed && !is_only_voter {
            break;
        }
        match cluster::validate(&membership, &logged.change, usize::MAX) {
            Ok(Effect::Upsert(member)) => {
                membership.members.retain(|other| other.id != member.id);
                membership.members.push(member);
            }
            Ok(Effect::Remove(removed)) => {
                membership.members.retain(|other| other.id != removed);
                membership.removed.push(removed);
            }
            // An invalid change has no effect.
            Err(_) => {}
        }
    }
    membership
}

pub(super) fn in_cluster(dir: &Path, members: &[MemberRecord]) -> Error {
    let describe = |member: &MemberRecord| {
        let role = if member.is_learner { "learner " } else { "" };
        match member.name.as_str() {
            "" => format!("{role}{:x}", member.id),
            name => format!("{role}{name}={:x}", member.id),
        }
    };
    Error::InCluster { path: dir.to_owned(), members: members.iter().map(describe).collect() }
}

/// The members in `member/first-peers` or `member/peers`. Empty if the file is unreadable: they only serve a message.
pub(super) fn listed_in(file: &Path) -> Vec<MemberRecord> {
    let read = || {
        let text = std::fs::read(file).ok()?;
        let members: nojson::RawJsonOwned = cluster::json::field(&text, "members")?;
        cluster::members_from_json(members.text().as_bytes())
    };
    read().unwrap_or_default()
}
