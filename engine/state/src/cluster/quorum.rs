//! `--strict-reconfig-check`: whether the cluster keeps a quorum after a change, by etcd's rules. The check runs before
//! the change is proposed, using this member's connections.

use std::collections::BTreeMap;
use std::time::Duration;

use api::Rejection;
use api::graven::MemberRecord;

use super::Membership;

/// A peer is healthy after it has been connected for this long.
const MIN_CONNECTED_TIME: Duration = Duration::from_secs(5);

/// How long each member has been connected. The local member has `Duration::MAX`.
pub type Connections = BTreeMap<u64, Duration>;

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

#[cfg(test)]
mod tests {
    use super::*;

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
