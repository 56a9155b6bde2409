//! Lets the compaction hash check compare Graven members without reading their stores.
//!
//! Each member sums up the hashes of the changes that it compacts. Once etcd's hashes of the leader and a peer were equal,
//! their histories stay equal while both sums grow by the same amount. Otherwise the leader compares etcd's hashes again:
//! after different changes, but also after a restart, a snapshot or a skipped hash. So a checksum raises no alarm.

use std::collections::BTreeMap;

use peers::{Request, Response};
use serde::{Deserialize, Serialize};

use super::RevisionBody;
use crate::Member;

/// The request has a [`RevisionBody`].
pub(crate) const CHECKSUM_PATH: &str = "/graven/compaction-checksum";

#[derive(Serialize, Deserialize)]
struct ChecksumBody {
    /// `None` if the member has not hashed that compaction.
    hash: Option<u64>,
    hash_revision: i64,
}

/// What a peer says about its checksum at a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerChecksum {
    /// Its checksum minus the local one.
    Difference(u64),
    /// It does not respond, or has not hashed that compaction.
    Missing,
    /// It is etcd.
    Unsupported,
}

/// The response body of [`CHECKSUM_PATH`].
pub(crate) fn local_checksum(member: &Member, revision: i64) -> String {
    let body = ChecksumBody { hash: member.hashes().checksum_at(revision), hash_revision: revision };
    serde_json::to_string(&body).expect("numbers have a JSON form")
}

pub(super) async fn checksums_of_peers(member: &Member, revision: i64, own: u64) -> Vec<(u64, PeerChecksum)> {
    let body = serde_json::to_vec(&RevisionBody { revision }).expect("a number has a JSON form");
    let request = Request::get(CHECKSUM_PATH).body(body);
    let responses = member.request_voters(&request, member.limits.request_timeout).await;
    let parse = |response: Response| match serde_json::from_slice(&response.body) {
        Ok(ChecksumBody { hash: Some(hash), .. }) => PeerChecksum::Difference(hash.wrapping_sub(own)),
        Ok(_) => PeerChecksum::Missing,
        Err(_) => PeerChecksum::Unsupported,
    };
    responses.into_iter().map(|(id, response)| (id, response.map_or(PeerChecksum::Missing, parse))).collect()
}

/// For each peer, the last compaction at which etcd's hashes were equal, and the peer's checksum there.
#[derive(Default)]
pub(super) struct ComparedPeers(BTreeMap<u64, (i64, PeerChecksum)>);

impl ComparedPeers {
    /// etcd's hash of `peer` at `revision` equals the local one.
    pub(super) fn record(&mut self, peer: u64, revision: i64, checksums: &[(u64, PeerChecksum)]) {
        self.0.retain(|known, _| checksums.iter().any(|(id, _)| id == known));
        if let Some((_, checksum)) = checksums.iter().find(|(id, _)| *id == peer) {
            let last = self.0.entry(peer).or_insert((revision, *checksum));
            if last.0 <= revision {
                *last = (revision, *checksum);
            }
        }
    }

    /// The number of peers that agree at `revision`; `None` if only etcd's hash can tell for one of them.
    pub(super) fn count_agreeing(&self, revision: i64, checksums: &[(u64, PeerChecksum)]) -> Option<usize> {
        let count = |(id, checksum): &(u64, PeerChecksum)| match (self.0.get(id), checksum) {
            (Some((equal_at, _)), _) if revision <= *equal_at => Some(1),
            (Some((_, last)), PeerChecksum::Difference(_)) if last == checksum => Some(1),
            (_, PeerChecksum::Missing) => Some(0),
            _ => None,
        };
        checksums.iter().map(count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::PeerChecksum::{Difference, Missing, Unsupported};
    use super::*;

    #[test]
    fn whole_stores_are_compared_only_if_the_checksums_cannot_tell() {
        let mut compared = ComparedPeers::default();
        let first = [(2, Difference(7)), (3, Unsupported)];
        assert_eq!(compared.count_agreeing(10, &[]), Some(0));
        assert_eq!(compared.count_agreeing(10, &[(2, Difference(0))]), None);
        for peer in [2, 3] {
            compared.record(peer, 10, &first);
        }
        compared.record(2, 5, &[(2, Difference(1)), (3, Unsupported)]);
        for (revision, checksums, expected) in [
            (10, first, Some(2)),
            (20, first, None),
            (20, [(2, Difference(7)), (3, Missing)], Some(1)),
            (20, [(2, Difference(8)), (3, Missing)], None),
            (20, [(2, Difference(7)), (4, Difference(7))], None),
        ] {
            assert_eq!(compared.count_agreeing(revision, &checksums), expected, "{revision} {checksums:?}");
        }
    }
}
