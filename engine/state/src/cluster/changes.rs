//! Validates and stores membership changes. Every member validates a committed change itself, so the checks are etcd's,
//! in etcd's order.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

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

// `--strict-reconfig-check`: whether the cluster keeps a quorum after a change, by etcd's rules. The check runs before
// the change is proposed, using this member's connections.

/// A peer is healthy after it has been connected for this long.
const MIN_CONNECTED_TIME: Duration = Duration::from_secs(5);

/// How long each member has been connected. The local member has `Duration::MAX`.
pub type Connections = std::collections::BTreeMap<u64, Duration>;

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether a learner has 90% of the leader's log.
pub fn is_caught_up(learner_index: u64, leader_index: u64) -> bool {
    u128::from(learner_index) * 10 >= u128::from(leader_index) * 9
}

impl Membership {
    /// Checks that the quorum survives this new member.
    pub fn may_add(&self, new: &MemberRecord, connections: &Connections) -> Result<(), Rejection> {
        let voters = self.voters().count();
        // Otherwise a single-member cluster could never grow.
        let needed = if voters == 1 { 1 } else { quorum(voters + 1) };
        if !new.is_learner && self.started().count() < needed {
            return Err(Rejection::TooFewStarted);
        }
        if self.count_healthy(connections) < needed { Err(Rejection::Unhealthy) } else { Ok(()) }
    }

    /// Checks that the quorum survives the removal of this member.
    pub fn may_remove(&self, id: u64, connections: &Connections) -> Result<(), Rejection> {
        if self.member(id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        let stays = |member: &&MemberRecord| member.id != id;
        let needed = quorum(self.voters().filter(stays).count());
        if self.started().filter(stays).count() < needed {
            return Err(Rejection::TooFewStarted);
        }
        // Removing a member that is down cannot cost the quorum.
        let is_connected = connections.contains_key(&id);
        if is_connected && self.count_healthy(connections) <= needed {
            return Err(Rejection::Unhealthy);
        }
        Ok(())
    }

    /// Checks that the quorum survives one more voter.
    pub fn may_promote(&self) -> Result<(), Rejection> {
        let voters_after = self.voters().count() + 1;
        let started_after = self.started().count() + 1;
        if started_after < quorum(voters_after) {
            return Err(Rejection::TooFewStarted);
        }
        Ok(())
    }

    /// The voters that have started at least once. A member publishes its name after it starts.
    fn started(&self) -> impl Iterator<Item = &MemberRecord> {
        self.voters().filter(|member| !member.name.is_empty())
    }

    fn count_healthy(&self, connections: &Connections) -> usize {
        self.voters()
            .filter(|member| connections.get(&member.id).is_some_and(|age| *age >= MIN_CONNECTED_TIME))
            .count()
    }
}

/// The context of an entry that adds `learner`. etcd ignores the additional field.
pub fn learner_context(learner: &MemberRecord, max_learners: usize) -> Bytes {
    let member = crate::snapshot::encode_member(learner);
    let fields = member.strip_suffix(b"}").expect("a member is a JSON object");
    let last_field = format!(r#","maxLearners":{max_learners}}}"#);
    [fields, last_field.as_bytes()].concat().into()
}

fn limit_in(change: &MembershipChange) -> Option<usize> {
    super::json::field(&change.context, "maxLearners")
}

/// Identifies the entry of a membership change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChangeIds {
    request: u64,
    member: u64,
}

impl ChangeIds {
    fn of(change: &MembershipChange) -> ChangeIds {
        ChangeIds { request: change.id, member: change.member_id }
    }
}

/// The value of `--max-learners` that decides whether a committed entry adds a learner.
///
/// Graven writes the proposer's value into the entry, so all members use that one, also when they replay it. etcd's
/// entries have no value, and each etcd member uses its own flag. So does Graven, and it records the value in a file
/// before the result is visible. A replay after a change of the flag then has the same result.
///
/// This holds the limits that the member has used for entries without one.
pub struct LearnerLimits {
    /// The current value of `--max-learners`.
    flag: usize,
    used: BTreeMap<ChangeIds, usize>,
    /// One line for each entry: the two ids in hexadecimal, and the limit.
    file: Option<PathBuf>,
}

impl LearnerLimits {
    /// Without a file, nothing survives a restart.
    pub fn new(flag: usize) -> LearnerLimits {
        LearnerLimits { flag, used: BTreeMap::new(), file: None }
    }

    /// Reads `file` if it exists, and records further limits there.
    pub fn open(&mut self, file: PathBuf) -> io::Result<()> {
        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        for (number, line) in (1..).zip(text.lines()) {
            let invalid = || io::Error::new(io::ErrorKind::InvalidData, format!("line {number} is corrupt"));
            let (ids, limit) = parse_line(line).ok_or_else(invalid)?;
            self.used.insert(ids, limit);
        }
        self.file = Some(file);
        Ok(())
    }

    /// The limit for a committed change.
    pub fn of(&self, change: &MembershipChange) -> usize {
        if let Some(limit) = limit_in(change) {
            return limit;
        }
        self.used.get(&ChangeIds::of(change)).copied().unwrap_or(self.flag)
    }

    /// Durably records the limit for a change that needs one and has none.
    pub fn record(&mut self, change: &MembershipChange) -> io::Result<()> {
        let ids = ChangeIds::of(change);
        let needs_limit = change.kind == MembershipKind::AddLearner && limit_in(change).is_none();
        if !needs_limit || self.used.contains_key(&ids) {
            return Ok(());
        }
        self.used.insert(ids, self.flag);

        let Some(file) = &self.file else { return Ok(()) };
        let mut text = String::new();
        for (ChangeIds { request, member }, limit) in &self.used {
            writeln!(text, "{request:x} {member:x} {limit}").expect("a string grows");
        }
        base::files::write_atomic(file, text.as_bytes())
    }
}

fn parse_line(line: &str) -> Option<(ChangeIds, usize)> {
    let words: Vec<&str> = line.split(' ').collect();
    let [request, member, limit] = words[..] else { return None };
    let request = u64::from_str_radix(request, 16).ok()?;
    let member = u64::from_str_radix(member, 16).ok()?;
    let limit = limit.parse().ok()?;
    Some((ChangeIds { request, member }, limit))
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

    const FEW: Result<(), Rejection> = Err(Rejection::TooFewStarted);
    const UNHEALTHY: Result<(), Rejection> = Err(Rejection::Unhealthy);

    /// The first members have been connected for these seconds; the others are down.
    fn connected(seconds: &[u64]) -> Connections {
        (1..).zip(seconds.iter().copied().map(Duration::from_secs)).collect()
    }

    #[test]
    fn checks_quorum_before_adding() {
        for (members, seconds, voter, learner) in [
            ("V", &[9][..], Ok(()), Ok(())),
            ("VL", &[9], Ok(()), Ok(())),
            ("Vv", &[9], FEW, UNHEALTHY),
            ("VV", &[9, 5], Ok(()), Ok(())),
            ("VV", &[9, 4], UNHEALTHY, UNHEALTHY),
            ("VVV", &[9, 9], UNHEALTHY, UNHEALTHY),
            ("VVv", &[9, 9, 9], FEW, Ok(())),
            ("VVVv", &[9, 9, 9], Ok(()), Ok(())),
            ("VVVVV", &[9, 9, 9, 9], Ok(()), Ok(())),
        ] {
            let results = [false, true].map(|is_learner| {
                let new = MemberRecord { is_learner, ..MemberRecord::default() };
                Membership::from_letters(members).may_add(&new, &connected(seconds))
            });
            assert_eq!(results, [voter, learner], "{members} {seconds:?}");
        }
    }

    #[test]
    fn checks_quorum_before_removing() {
        for (members, seconds, id, result) in [
            ("V", &[9][..], 1, FEW),
            ("V", &[9], 7, Ok(())),
            ("VL", &[9, 1], 2, Ok(())),
            ("VVv", &[9, 9], 2, FEW),
            ("VVv", &[9, 9], 3, Ok(())),
            ("VVV", &[9, 9], 2, UNHEALTHY),
            ("VVV", &[9, 1], 3, Ok(())),
            ("VVV", &[9, 9, 1], 3, UNHEALTHY),
            ("VVV", &[9, 9, 9], 1, Ok(())),
        ] {
            let found = Membership::from_letters(members).may_remove(id, &connected(seconds));
            assert_eq!(found, result, "{members} {seconds:?} {id}");
        }
    }

    #[test]
    fn checks_quorum_before_promoting() {
        let results = ["VL", "VvL", "VvvL"].map(|members| Membership::from_letters(members).may_promote());
        assert_eq!(results, [Ok(()), Ok(()), FEW]);
        assert!(is_caught_up(90, 100) && !is_caught_up(89, 100) && is_caught_up(u64::MAX, u64::MAX));
    }
}
