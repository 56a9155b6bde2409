//! Compares the members' hashes to find corrupt members, by the rules of etcd's corruption checks.

/// The member id that stands for all members.
const WHOLE_CLUSTER: u64 = 0;

/// One member's hash of its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberHash {
    /// The member's id.
    pub member: u64,
    /// The hash.
    pub hash: u32,
    /// The start of the hashed history. Only hashes with the same start are comparable.
    pub compact_revision: i64,
    /// The member's current revision.
    pub revision: i64,
}

impl MemberHash {
    /// Whether both hashes cover the same history, and differ.
    pub fn contradicts(&self, other: &MemberHash) -> bool {
        self.compact_revision == other.compact_revision && self.hash != other.hash
    }
}

/// The periodic check. The leader hashed `before`, had its peers hash up to the same revision, did a linearizable read
/// and hashed `after`. No peer can be ahead of `after`.
pub fn first_offender(before: &MemberHash, peers: &[Option<MemberHash>], after: &MemberHash) -> Option<u64> {
    if before.revision == after.revision && before.contradicts(after) {
        return Some(before.member);
    }
    let offends = |peer: &&MemberHash| {
        peer.revision > after.revision
            || peer.compact_revision > after.compact_revision
            || peer.contradicts(before)
    };
    peers.iter().flatten().find(offends).map(|peer| peer.member)
}

/// The result of comparing the members' hashes.
#[derive(Debug, PartialEq, Eq)]
pub enum Comparison {
    /// All members agree.
    Equal,
    /// The comparable hashes agree, but some are missing.
    Incomplete,
    /// These members differ from the majority. Without a majority, id 0 stands for the whole cluster.
    Corrupt(Vec<u64>),
}

/// The compact-hash check. `None` is a peer that returned no hash.
pub fn compare_compaction(own: &MemberHash, peers: &[Option<MemberHash>]) -> Comparison {
    let members = peers.len() + 1;
    let mut comparable: Vec<&MemberHash> =
        peers.iter().flatten().filter(|peer| peer.compact_revision == own.compact_revision).collect();
    comparable.push(own);

    let votes = |hash: u32| comparable.iter().filter(|member| member.hash == hash).count();
    if votes(own.hash) == comparable.len() {
        return if comparable.len() == members { Comparison::Equal } else { Comparison::Incomplete };
    }

    let Some(majority) = comparable.iter().find(|member| votes(member.hash) > members / 2) else {
        return Comparison::Corrupt(vec![WHOLE_CLUSTER]);
    };
    let differing = comparable.iter().filter(|member| member.hash != majority.hash);
    Comparison::Corrupt(differing.map(|member| member.member).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MemberHash = MemberHash { member: 1, hash: 7, compact_revision: 5, revision: 10 };
    const PEER: MemberHash = MemberHash { member: 2, ..OWN };

    #[test]
    fn the_periodic_check() {
        let later = MemberHash { hash: 8, compact_revision: 6, revision: 12, ..OWN };
        for (peer, after, offender) in [
            (PEER, OWN, None),
            (PEER, MemberHash { hash: 8, ..OWN }, Some(1)),
            (MemberHash { hash: 9, ..PEER }, later, Some(2)),
            (MemberHash { member: 2, ..later }, later, None),
            (MemberHash { revision: 13, ..PEER }, later, Some(2)),
            (MemberHash { compact_revision: 7, ..PEER }, later, Some(2)),
        ] {
            assert_eq!(first_offender(&OWN, &[None, Some(peer)], &after), offender, "{peer:?} {after:?}");
        }
    }

    #[test]
    fn the_compaction_check_trusts_the_majority() {
        let peer = |member, hash| Some(MemberHash { member, hash, ..OWN });
        let elsewhere = Some(MemberHash { hash: 9, compact_revision: 4, ..PEER });
        for (peers, comparison) in [
            ([peer(2, 7), peer(3, 7)], Comparison::Equal),
            ([None, peer(3, 7)], Comparison::Incomplete),
            ([elsewhere, peer(3, 7)], Comparison::Incomplete),
            ([peer(2, 7), peer(3, 8)], Comparison::Corrupt(vec![3])),
            ([peer(2, 8), peer(3, 8)], Comparison::Corrupt(vec![1])),
            ([peer(2, 8), peer(3, 9)], Comparison::Corrupt(vec![0])),
            ([None, peer(3, 9)], Comparison::Corrupt(vec![0])),
        ] {
            assert_eq!(compare_compaction(&OWN, &peers), comparison, "{peers:?}");
        }
    }
}
