//! The witness in the state machine, and the membership changes that it forbids.
//!
//! It is stored and logged as a member with a reserved id, which [`Membership`] leaves out. So etcd and older releases
//! can apply a log that adds and removes a witness, and reach the same state. They dial the record's peer URL
//! meanwhile, so that is a placeholder, and the witness's own URL is in the name.

use api::Rejection;
use api::graven::MemberRecord;
use bytes::Bytes;
use engine::{Contents, SystemBucket};
use entries::witness::{is_witness, witness_id};
use entries::{MembershipChange, MembershipKind};
use prost::Message as _;

use super::changes::{Effect, is_promotion, validate};
use super::members::Membership;
use crate::snapshot::{decode_member, encode_member};

const PLACEHOLDER_URL: &str = "unix://graven-witness:0";

/// A witness is added to exactly this many voters, and the cluster cannot grow beyond them while it has one.
const MEMBERS_WITH_WITNESS: usize = 2;

/// A cluster's witness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// Its id in raft.
    pub id: u64,
    /// A random number. It tells this witness from that of a copy of the cluster.
    pub instance: u64,
    /// Where its record is.
    pub url: String,
}

impl Witness {
    /// A witness with an id that the cluster has never used. `None` if there is none left.
    pub fn next(membership: &Membership, instance: u64, url: String) -> Option<Witness> {
        let is_unused = |id: &u64| membership.removed.binary_search(id).is_err();
        let id = (1..=u16::MAX).map(witness_id).find(is_unused)?;
        Some(Witness { id, instance, url })
    }

    /// Reads the stored witness.
    pub fn load(contents: Contents<'_>) -> Result<Option<Witness>, engine::Error> {
        for (_, record) in contents.system_range(SystemBucket::Members)? {
            if let Ok(record) = MemberRecord::decode(record)
                && let Some(witness) = Witness::of_record(record)
            {
                return Ok(Some(witness));
            }
        }
        Ok(None)
    }

    /// The inverse of [`Witness::record`]. `None` for the record of a member.
    fn of_record(record: MemberRecord) -> Option<Witness> {
        let (instance, url) = record.name.strip_prefix("witness ")?.split_once(' ')?;
        let instance = u64::from_str_radix(instance, 16).ok()?;
        is_witness(record.id).then(|| Witness { id: record.id, instance, url: url.to_owned() })
    }

    /// Its form in the store, and in snapshots for peers.
    pub fn record(&self) -> MemberRecord {
        MemberRecord {
            id: self.id,
            name: format!("witness {:016x} {}", self.instance, self.url),
            peer_urls: vec![PLACEHOLDER_URL.to_owned()],
            ..MemberRecord::default()
        }
    }

    /// Reads the context of [`Witness::addition`].
    pub fn decode(context: &[u8]) -> Option<Witness> {
        Witness::of_record(decode_member(context)?)
    }

    /// The change that adds it, without a request id.
    pub fn addition(&self) -> MembershipChange {
        let context = encode_member(&self.record());
        MembershipChange { id: 0, kind: MembershipKind::AddVoter, member_id: self.id, context }
    }

    /// The change that removes it, without a request id.
    pub fn removal(&self) -> MembershipChange {
        MembershipChange { id: 0, kind: MembershipKind::Remove, member_id: self.id, context: Bytes::new() }
    }
}

/// Fails if the cluster's witness forbids one more member.
pub fn check_room(membership: &Membership, witness: Option<&Witness>) -> Result<(), Rejection> {
    if witness.is_some() && membership.members.len() >= MEMBERS_WITH_WITNESS {
        return Err(Rejection::ThirdMemberBesideWitness);
    }
    Ok(())
}

/// Like [`validate`], for a cluster that may have or get a witness.
pub fn validate_with_witness(
    membership: &Membership,
    witness: Option<&Witness>,
    change: &MembershipChange,
    max_learners: usize,
) -> Result<Effect, Rejection> {
    let id = change.member_id;
    if !is_witness(id) {
        let effect = validate(membership, change, max_learners)?;
        if membership.member(id).is_none() {
            check_room(membership, witness)?;
        }
        return Ok(effect);
    }

    match change.kind {
        MembershipKind::Remove if witness.is_some_and(|witness| witness.id == id) => Ok(Effect::Remove(id)),
        MembershipKind::AddVoter if !membership.removed.contains(&id) && !is_promotion(&change.context) => {
            validate_addition(membership, witness, change)
        }
        _ => Err(Rejection::MemberNotFound),
    }
}

/// Validates a change that adds a witness with an unused id.
fn validate_addition(
    membership: &Membership,
    witness: Option<&Witness>,
    change: &MembershipChange,
) -> Result<Effect, Rejection> {
    if witness.is_some() {
        return Err(Rejection::WitnessExists);
    }
    if membership.members.len() > MEMBERS_WITH_WITNESS {
        return Err(Rejection::TooManyMembersForWitness);
    }
    if membership.voters().count() < MEMBERS_WITH_WITNESS {
        return Err(Rejection::WitnessNeedsTwoVoters);
    }
    match Witness::decode(&change.context) {
        Some(new) if new.id == change.member_id => Ok(Effect::Upsert(new.record())),
        _ => Err(Rejection::InvalidMemberUrls),
    }
}

#[cfg(test)]
mod tests {
    use MembershipKind::{AddLearner, AddVoter, Remove, Update};

    use super::*;
    use crate::cluster::promotion_context;

    fn first() -> Witness {
        Witness::next(&Membership::default(), 7, "s3://bucket/shop 17".into()).unwrap()
    }

    fn result(
        letters: &str,
        witness: Option<&Witness>,
        change: &MembershipChange,
    ) -> Result<Effect, Rejection> {
        validate_with_witness(&Membership::from_letters(letters), witness, change, 1)
    }

    #[test]
    fn only_two_voters_get_a_witness_and_only_one() {
        let witness = first();
        let addition = first().addition();
        assert_eq!(result("VV", None, &addition), Ok(Effect::Upsert(witness.record())));
        assert_eq!(result("VV", Some(&witness), &addition), Err(Rejection::WitnessExists));
        for (letters, refusal) in [
            ("V", Rejection::WitnessNeedsTwoVoters),
            ("VL", Rejection::WitnessNeedsTwoVoters),
            ("VVL", Rejection::TooManyMembersForWitness),
            ("VVV", Rejection::TooManyMembersForWitness),
        ] {
            assert_eq!(result(letters, None, &addition), Err(refusal), "{letters}");
        }
        for context in ["", "{", r#"{"name":"witness 7 s3://b/k"}"#] {
            let change = MembershipChange { context: context.into(), ..first().addition() };
            assert_eq!(result("VV", None, &change), Err(Rejection::InvalidMemberUrls), "{context}");
        }
    }

    #[test]
    fn a_member_can_be_replaced_beside_a_witness_but_no_third_one_added() {
        let witness = first();
        let record = MemberRecord { peer_urls: vec!["new".into()], ..Default::default() };
        let change =
            |kind, member_id| MembershipChange { id: 0, kind, member_id, context: encode_member(&record) };
        let rejection = |letters, change: MembershipChange| result(letters, Some(&witness), &change).err();
        for kind in [AddVoter, AddLearner] {
            assert_eq!(rejection("VV", change(kind, 3)), Some(Rejection::ThirdMemberBesideWitness));
            assert_eq!(rejection("V", change(kind, 3)), None);
        }
        assert_eq!(rejection("VL", change(AddVoter, 3)), Some(Rejection::ThirdMemberBesideWitness));
        assert_eq!(
            rejection("VL", MembershipChange { context: promotion_context(2), ..change(AddVoter, 2) }),
            None
        );
        assert_eq!([Remove, Update].map(|kind| rejection("VV", change(kind, 2))), [None, None]);
        assert_eq!(rejection("V", change(Remove, 1)), Some(Rejection::TooFewStarted));
        assert_eq!(rejection("V", witness.removal()), None);
        for (kind, id) in [(Update, witness.id), (AddLearner, witness.id), (Remove, witness.id + 1)] {
            assert_eq!(rejection("VV", change(kind, id)), Some(Rejection::MemberNotFound));
        }
    }

    #[test]
    fn an_id_is_never_used_again() {
        let membership = Membership { removed: vec![9, first().id], ..Membership::from_letters("VV") };
        assert_eq!(
            validate_with_witness(&membership, None, &first().addition(), 1),
            Err(Rejection::MemberNotFound)
        );
        assert_eq!(Witness::next(&membership, 7, String::new()).unwrap().id, witness_id(2));
    }

    /// `validate` has the rules of etcd and of older releases.
    #[test]
    fn members_that_know_no_witness_store_the_same_bytes() {
        let witness = first();
        let mut membership = Membership::from_letters("VV");
        assert_eq!(validate(&membership, &witness.addition(), 1), Ok(Effect::Upsert(witness.record())));
        membership.members.push(witness.record());
        assert_eq!(validate(&membership, &witness.removal(), 1), Ok(Effect::Remove(witness.id)));
        assert_eq!(Witness::decode(&witness.addition().context), Some(witness));
    }
}
