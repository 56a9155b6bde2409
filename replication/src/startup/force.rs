//! `--force-new-cluster`: turns a member whose peers are permanently lost into a single-member cluster.
//!
//! etcd drops the entries after the stored commit index. Graven writes the commit index lazily, so those entries may
//! have been acknowledged, and it keeps them. If they contain this member's own removal, an empty entry takes its
//! place, and the entries after it are written again in the new term. That takes one write, because it truncates
//! what may be their only copy.
//!
//! A later leader may have replaced those entries, and given their revisions to other writes. So a removal of the unused
//! witness tells the state how many requests they are, in a big-endian context. Like any invalid change, it removes nobody.

use std::collections::BTreeSet;

use base::mutants::fault;
use bytes::Bytes;
use entries::{Entry, EntryKind, Error, HardState, MembershipChange, MembershipKind, decode_change_in};

use crate::node::InitialState;
use crate::node::ready::Persist;
use crate::witness::{FORCED_REMOVAL, is_witness, witness_id};

/// The numbers of witnesses begin at 1.
const UNUSED_WITNESS: u64 = witness_id(0);

/// Appends committed changes that make `id` the only member. Returns what to persist, or `None` if it already is.
/// With a `revision`, one of them is a [`FORCED_REMOVAL`], even without a witness.
pub(super) fn remove_other_members(
    id: u64,
    promotion: &Bytes,
    revision: Option<u64>,
    log: &mut InitialState,
) -> Result<Option<Persist>, Error> {
    let PossibleMembers { mut others, own_removals } = find_possible_members(id, log)?;
    fault!(Mutant::ForcedKeepsLearners, others.retain(|id| !log.membership.learners.contains(id)));
    if revision.is_some() && !others.iter().copied().any(is_witness) {
        others.insert(UNUSED_WITNESS);
    }
    if others.is_empty() {
        return Ok(None);
    }

    let committed = log.hard_state.commit.max(log.applied.index);
    let uncommitted =
        log.entries.iter().filter(|entry| entry.index > committed && entry.is_request()).count();

    // The entries from this member's first removal on are written again, with its removals made empty.
    let kept = own_removals.first().copied().unwrap_or(log.entries.len());
    let first = log.before.index + kept as u64 + 1;
    let term = log.hard_state.term + 1;
    let mut entries = Vec::new();
    let mut append =
        |kind, data| entries.push(Entry { index: first + entries.len() as u64, term, kind, data });
    for (offset, entry) in log.entries.iter().enumerate().skip(kept) {
        if own_removals.contains(&offset) {
            append(EntryKind::Proposal, Bytes::new());
        } else {
            append(entry.kind, entry.data.clone());
        }
    }

    // A learner is promoted first, because a change that leaves no voter has no effect.
    let change = |id, kind, member_id, context| MembershipChange { id, kind, member_id, context }.encode();
    if !log.membership.voters.contains(&id) {
        append(EntryKind::Membership, change(0, MembershipKind::AddVoter, id, promotion.clone()));
    }
    if uncommitted > 0 && others.iter().copied().any(is_witness) {
        let context = Bytes::copy_from_slice(&(uncommitted as u64).to_be_bytes());
        append(EntryKind::Membership, change(0, MembershipKind::Remove, UNUSED_WITNESS, context));
    }
    for other in others {
        let (change_id, context) = match is_witness(other) {
            true => (revision.unwrap_or(0), Bytes::from_static(FORCED_REMOVAL)),
            false => (0, Bytes::new()),
        };
        append(EntryKind::Membership, change(change_id, MembershipKind::Remove, other, context));
    }

    log.entries.truncate(kept);
    log.entries.extend_from_slice(&entries);
    log.hard_state = HardState { term, vote: id, commit: first + entries.len() as u64 - 1 };
    Ok(Some(Persist { entries, hard_state: Some(log.hard_state), can_wait: false }))
}

struct PossibleMembers {
    others: BTreeSet<u64>,
    /// The offsets in the log of this member's uncommitted removals.
    own_removals: Vec<usize>,
}

/// The state machine may reject any unapplied change, so every member that could be present counts. Fails unless `id` is
/// one of them.
fn find_possible_members(id: u64, log: &InitialState) -> Result<PossibleMembers, Error> {
    let mut others = BTreeSet::from_iter(log.membership.members());
    let mut is_member = others.contains(&id);
    let mut own_removals = Vec::new();
    for (offset, entry) in log.entries.iter().enumerate() {
        if entry.index <= log.applied.index {
            continue;
        }
        let Some(change) = decode_change_in(entry)? else { continue };
        if change.member_id == id && change.kind == MembershipKind::Remove {
            if entry.index <= log.hard_state.commit {
                return Err(Error::NotMember { member: id });
            }
            own_removals.push(offset);
            continue;
        }
        is_member |= change.member_id == id;
        others.insert(change.member_id);
        // An earlier start has forced this member. A second removal would raise the revision again.
        let is_forced = is_witness(change.member_id) && change.context == FORCED_REMOVAL;
        if is_forced || change.member_id == UNUSED_WITNESS {
            others.remove(&change.member_id);
        }
    }
    if !is_member {
        return Err(Error::NotMember { member: id });
    }
    others.remove(&id);
    Ok(PossibleMembers { others, own_removals })
}

#[cfg(test)]
mod tests {
    use entries::Membership;

    use super::*;

    #[test]
    fn forcing_again_before_a_checkpoint_removes_the_witness_once() {
        let membership = Membership { voters: vec![1, 2, 0xffff_ffff_ffff_0001], learners: Vec::new() };
        let put = Entry { index: 1, term: 0, kind: EntryKind::Proposal, data: Bytes::from("put") };
        let mut log = InitialState { membership, entries: vec![put], ..InitialState::default() };
        for revision in [Some(100), None] {
            remove_other_members(1, &Bytes::new(), revision, &mut log).unwrap();
        }
        let changes = log.entries.iter().filter_map(|entry| decode_change_in(entry).unwrap());
        let of_witnesses = changes.filter(|change| is_witness(change.member_id));
        let uncommitted = 1_u64.to_be_bytes();
        assert_eq!(Vec::from_iter(of_witnesses.map(|change| change.context)), [&uncommitted, FORCED_REMOVAL]);
    }

    #[test]
    fn keeps_the_entries_after_its_own_uncommitted_removal() {
        let removal = |member_id| {
            MembershipChange { id: 0, kind: MembershipKind::Remove, member_id, context: Bytes::new() }
                .encode()
        };
        let entry = |index, term, kind, data| Entry { index, term, kind, data };
        let put = |index, term| entry(index, term, EntryKind::Proposal, Bytes::from("put"));
        let mut log = InitialState {
            entries: vec![put(1, 2), entry(2, 2, EntryKind::Membership, removal(1)), put(3, 2)],
            hard_state: HardState { term: 2, vote: 0, commit: 1 },
            membership: Membership { voters: vec![1, 2], learners: Vec::new() },
            ..InitialState::default()
        };
        let written = remove_other_members(1, &Bytes::new(), None, &mut log).unwrap().unwrap();
        let empty = entry(2, 3, EntryKind::Proposal, Bytes::new());
        assert_eq!(
            log.entries,
            [put(1, 2), empty, put(3, 3), entry(4, 3, EntryKind::Membership, removal(2))]
        );
        assert_eq!((&written.entries[..], log.hard_state.commit), (&log.entries[1..], 4));
    }
}
