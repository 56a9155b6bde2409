//! Validates and stores membership changes. Every member validates a committed change itself, so the checks are etcd's,
//! in etcd's order.

use api::Rejection;
use api::graven::MemberRecord;
use base::mutants::fault;
use bytes::Bytes;
use engine::{Store, SystemBucket};
use entries::{MembershipChange, MembershipKind};

use super::members::{Membership, store_member};
use crate::snapshot::decode_member;

/// The result of a valid membership change.
#[derive(Debug, PartialEq)]
pub enum Effect {
    /// Adds the member, or replaces its record.
    Upsert(MemberRecord),
    /// Removes the member. Its id is never used again.
    Remove(u64),
}

/// The context of the change that promotes this learner.
pub fn promotion_context(id: u64) -> Bytes {
    format!(r#"{{"id":{id},"peerURLs":null,"isPromote":true}}"#).into()
}

pub(super) fn is_promotion(context: &[u8]) -> bool {
    super::json::field(context, "isPromote") == Some(true)
}

/// Returns the effect of a change, or the reason why it is invalid.
pub fn validate(
    membership: &Membership,
    change: &MembershipChange,
    max_learners: usize,
) -> Result<Effect, Rejection> {
    let id = change.member_id;
    if id == 0 || membership.removed.contains(&id) {
        return Err(Rejection::MemberNotFound);
    }

    let existing = membership.member(id).cloned();
    match change.kind {
        MembershipKind::AddVoter if is_promotion(&change.context) => {
            let member = existing.ok_or(Rejection::MemberNotFound)?;
            if !member.is_learner {
                return Err(Rejection::MemberNotLearner);
            }
            fault!(Mutant::PromotionNotStored, return Ok(Effect::Upsert(member)));
            Ok(Effect::Upsert(MemberRecord { is_learner: false, ..member }))
        }
        MembershipKind::AddVoter | MembershipKind::AddLearner => {
            if existing.is_some() {
                return Err(Rejection::MemberExists);
            }
            let proposed = proposed_record(membership, change)?;
            let is_learner = change.kind == MembershipKind::AddLearner;
            let learners = membership.members.len() - membership.voters().count();
            if is_learner && learners >= max_learners {
                return Err(Rejection::TooManyLearners);
            }
            Ok(Effect::Upsert(MemberRecord { id, is_learner, ..proposed }))
        }
        MembershipKind::Remove => {
            let member = existing.ok_or(Rejection::MemberNotFound)?;
            // etcd's members panic when the last voter is removed.
            let is_last_voter = !member.is_learner && membership.voters().count() <= 1;
            if is_last_voter {
                return Err(Rejection::TooFewStarted);
            }
            Ok(Effect::Remove(id))
        }
        MembershipKind::Update => {
            let member = existing.ok_or(Rejection::MemberNotFound)?;
            fault!(Mutant::UpdatePromotes, let member = MemberRecord { is_learner: false, ..member });
            let proposed = proposed_record(membership, change)?;
            Ok(Effect::Upsert(MemberRecord { peer_urls: proposed.peer_urls, ..member }))
        }
    }
}

/// The record in a change's context. No other member may have one of its peer URLs.
fn proposed_record(membership: &Membership, change: &MembershipChange) -> Result<MemberRecord, Rejection> {
    let proposed = decode_member(&change.context).ok_or(Rejection::InvalidMemberUrls)?;
    let mut taken_urls = membership.others(change.member_id).flat_map(|other| &other.peer_urls);
    if taken_urls.any(|url| proposed.peer_urls.contains(url)) {
        return Err(Rejection::PeerUrlExists);
    }
    Ok(proposed)
}

/// Stores the result of a membership change.
pub fn store_change(store: &mut Store, effect: &Effect) -> Result<(), engine::Error> {
    match effect {
        Effect::Upsert(member) => store_member(store, member),
        Effect::Remove(id) => {
            store.system_delete(SystemBucket::Members, &id.to_be_bytes())?;
            store.system_put(SystemBucket::MembersRemoved, &id.to_be_bytes(), b"removed")
        }
    }
}

#[cfg(test)]
mod tests {
    use MembershipKind::{AddLearner, AddVoter, Remove, Update};

    use super::*;

    fn at(url: &str) -> Bytes {
        crate::snapshot::encode_member(&MemberRecord {
            peer_urls: vec![url.into()],
            ..MemberRecord::default()
        })
    }

    fn result(kind: MembershipKind, member_id: u64, context: Bytes) -> Result<Effect, Rejection> {
        let membership = Membership { removed: vec![9], ..Membership::from_letters("VL") };
        validate(&membership, &MembershipChange { id: 0, kind, member_id, context }, 1)
    }

    #[test]
    fn errors_match_etcd() {
        for (kind, id, context, rejection) in [
            (AddVoter, 9, at("new"), Rejection::MemberNotFound),
            (AddVoter, 1, at("new"), Rejection::MemberExists),
            (AddVoter, 2, at("new"), Rejection::MemberExists),
            (AddVoter, 3, "{".into(), Rejection::InvalidMemberUrls),
            (AddLearner, 3, at("peer-2"), Rejection::PeerUrlExists),
            (AddLearner, 3, at("new"), Rejection::TooManyLearners),
            (AddVoter, 1, promotion_context(1), Rejection::MemberNotLearner),
            (AddVoter, 3, promotion_context(3), Rejection::MemberNotFound),
            (Remove, 3, Bytes::new(), Rejection::MemberNotFound),
            (Remove, 0, Bytes::new(), Rejection::MemberNotFound),
            (Update, 0, at("new"), Rejection::MemberNotFound),
            (AddVoter, 0, at("new"), Rejection::MemberNotFound),
            (Remove, 1, Bytes::new(), Rejection::TooFewStarted),
            (Update, 3, at("peer-1"), Rejection::MemberNotFound),
            (Update, 2, at("peer-1"), Rejection::PeerUrlExists),
        ] {
            assert_eq!(result(kind, id, context), Err(rejection), "{kind:?} {id}");
        }
    }

    #[test]
    fn a_change_keeps_the_other_fields_of_a_member() {
        let learner = Membership::from_letters("VL").members.remove(1);
        let voter = MemberRecord { is_learner: false, ..learner.clone() };
        assert_eq!(result(AddVoter, 2, promotion_context(2)), Ok(Effect::Upsert(voter)));
        assert_eq!(result(Update, 2, at("peer-2")), Ok(Effect::Upsert(learner.clone())));
        let moved = MemberRecord { peer_urls: vec!["new".into()], ..learner };
        assert_eq!(result(Update, 2, at("new")), Ok(Effect::Upsert(moved)));
        assert_eq!(result(Remove, 2, Bytes::new()), Ok(Effect::Remove(2)));
    }
}
