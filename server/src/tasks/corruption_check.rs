//! etcd's three corruption checks: members compare hashes of their histories at startup, periodically, and after
//! compactions. `state::cluster` decides which member is corrupt.
//!
//! Only the hashes of voters are requested, so no learner causes an alarm. A replica compares its own hash with them.
//!
//! Checksums let the compaction hash check compare Graven members without reading their stores. Each member sums up
//! the hashes of the changes that it compacts. Once etcd's hashes of the leader and a peer were equal, their histories
//! stay equal while both sums grow by the same amount. Otherwise the leader compares etcd's hashes again: after
//! different changes, but also after a restart, a snapshot or a skipped hash. So a checksum raises no alarm.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmRequest, AlarmType};
use engine::HashKv;
use net::front::grpc::{self, Status};
use peers::{Request, Response};
use serde::{Deserialize, Serialize};
use state::cluster::{Comparison, MemberHash, compare_compaction, first_offender};
use state::kv::{Operation, hash_after_compaction, hash_kv};

use super::next_leader_tick;
use crate::Member;
use crate::logging::events;

/// After a check a replica pauses this many times as long, because the voters read their stores for it.
const REPLICA_PAUSE_FACTOR: u32 = 20;
const MIN_REPLICA_PAUSE: Duration = Duration::from_secs(1);
const MAX_REPLICA_PAUSE: Duration = Duration::from_secs(60);
/// A snapshot, or a compaction of the difference, can make a diverged replica equal again.
const DIVERGED_INTERVAL: Duration = Duration::from_secs(60);

/// Why a member that has started must not serve clients.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartupCheckError {
    /// Its history differs from a peer's.
    #[error("{0:x} found data inconsistency with peers")]
    Inconsistent(u64),
    /// It could not hash its own history.
    #[error("{0:x} failed to fetch hash ({1})")]
    NoHash(u64, Status),
    /// Its version is lower than the cluster version.
    #[error(
        "invalid downgrade; server version is lower than determined cluster version (--reported-version is {server}, the cluster has {cluster})"
    )]
    Version {
        /// The member's version.
        server: String,
        /// The cluster version.
        cluster: String,
    },
}

/// The request body of `/members/hashkv`, and the header of its response.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RevisionBody {
    pub(crate) revision: i64,
}

/// The response body of `/members/hashkv`. etcd omits zero values.
#[derive(Serialize, Deserialize)]
pub(crate) struct HashKvBody {
    header: RevisionBody,
    #[serde(default)]
    hash: u32,
    #[serde(default)]
    compact_revision: i64,
    #[serde(default)]
    hash_revision: i64,
}

impl HashKvBody {
    fn of(&self, member: u64) -> MemberHash {
        MemberHash {
            member,
            hash: self.hash,
            compact_revision: self.compact_revision,
            revision: self.header.revision,
        }
    }
}

/// A history whose last revision deleted the last key has two valid hashes: one before a compaction at that revision,
/// and one after it. Replaces the `other` one with the member's `own` in the peers' hashes.
fn accept_other_hash(own: &MemberHash, other: Option<HashKv>, peers: &mut [Option<MemberHash>]) {
    let Some(other) = other.filter(|other| other.compact_revision == own.compact_revision) else { return };
    for peer in peers.iter_mut().flatten().filter(|peer| peer.hash == other.hash) {
        peer.hash = own.hash;
    }
}

/// Hashes the history up to `revision` (0 for the current one) on a blocking thread.
pub(crate) async fn local_hash(member: &Arc<Member>, revision: i64) -> Result<HashKvBody, Status> {
    on_blocking_thread(member, move |member| hash_history(member, revision)).await
}

async fn on_blocking_thread<T: Send + 'static>(
    member: &Arc<Member>,
    work: impl FnOnce(&Member) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let owned = Arc::clone(member);
    member.run_blocking(move || work(&owned)).await.unwrap_or(Err(grpc::STOPPED))
}

fn hash_history(member: &Member, revision: i64) -> Result<HashKvBody, Status> {
    let current = member.reader().view().revision();
    let made = hash_kv(member.reader(), &member.handles.hashes, revision)
        .map_err(|failure| member.status_of(failure))?;
    Ok(HashKvBody {
        header: RevisionBody { revision: current.max(made.revision) },
        hash: made.hash,
        compact_revision: made.compact_revision,
        hash_revision: made.revision,
    })
}

async fn hashes_of_peers(member: &Member, revision: i64, limit: Duration) -> Vec<Option<MemberHash>> {
    let body = serde_json::to_vec(&RevisionBody { revision }).expect("a number has a JSON form");
    let request = Request::get("/members/hashkv").header("Content-Type", "application/json").body(body);
    let responses = member.request_voters(&request, limit).await;
    let hashes = responses.into_iter().map(|(id, response)| {
        let body = response.map_or("no response".into(), |response| response.body);
        let body = serde_json::from_slice::<HashKvBody>(&body).inspect_err(|_| {
            let error = String::from_utf8_lossy(body[..body.len().min(200)].trim_ascii());
            events::storage::hash_request_failed(id, revision, &error);
        });
        Some(body.ok()?.of(id))
    });
    hashes.collect()
}

/// Returns the local hash at the current revision, and the peers' hashes at that revision. Peers get `timeout` more
/// than the local hash took.
async fn newest_hashes(
    member: &Arc<Member>,
    timeout: Duration,
) -> Result<(MemberHash, Vec<Option<MemberHash>>), Status> {
    let started = member.now();
    let hash_both = |member: &Member| {
        let other = hash_after_compaction(&member.reader().view());
        Ok((other.map_err(|error| member.status_of(error))?, hash_history(member, 0)?))
    };
    let (other, own) = on_blocking_thread(member, hash_both).await?;
    let limit = member.elapsed(started) + timeout;
    let mut peers = hashes_of_peers(member, own.hash_revision, limit).await;
    let other = other.filter(|other| other.revision == own.hash_revision);
    let own = own.of(member.member_id());
    accept_other_hash(&own, other, &mut peers);
    Ok((own, peers))
}

/// The feature gate `InitialCorruptCheck`. Blocks until all peers respond or time out, and returns whether any hash
/// was comparable.
pub(crate) fn check_initial_hashes(
    member: &Arc<Member>,
    timeout: Duration,
) -> Result<bool, StartupCheckError> {
    events::storage::initial_check_starting(timeout);
    let owned = Arc::clone(member);
    let hashes = member.tasks.wait_for(async move { newest_hashes(&owned, timeout).await });
    let (own, peers) = hashes
        .unwrap_or(Err(grpc::STOPPED))
        .map_err(|status| StartupCheckError::NoHash(member.member_id(), status))?;
    let agrees = |peer: &&MemberHash| (peer.hash, peer.compact_revision) == (own.hash, own.compact_revision);
    let agreeing = peers.iter().flatten().filter(agrees).count();
    if let Some(peer) = peers.iter().flatten().find(|peer| peer.contradicts(&own)) {
        tracing::warn!(
            local_member_id = format!("{:x}", own.member),
            local_member_revision = own.revision,
            local_member_compact_revision = own.compact_revision,
            local_member_hash = own.hash,
            remote_peer_id = format!("{:x}", peer.member),
            remote_peer_revision = peer.revision,
            remote_peer_compact_revision = peer.compact_revision,
            remote_peer_hash = peer.hash,
            "found different hash values from remote peer"
        );
        // If the majority agrees with this member, the peer is the corrupt one.
        let has_majority = 2 * (1 + agreeing) > 1 + peers.len();
        return if has_majority {
            Ok(true)
        } else {
            Err(StartupCheckError::Inconsistent(member.member_id()))
        };
    }
    events::storage::initial_check_passed(agreeing);
    Ok(agreeing > 0)
}

/// `--corrupt-check-time`
pub(super) async fn monitor_hashes(member: &Arc<Member>) {
    let interval = member.members().options().corrupt_check;
    if !interval.is_zero() {
        events::storage::periodic_check_enabled(interval);
    }
    loop {
        next_leader_tick(member, interval).await;
        if let Err(status) = check_hashes(member).await {
            tracing::warn!(error = %status.message, "failed to check hash KV");
        }
    }
}

async fn check_hashes(member: &Arc<Member>) -> Result<(), Status> {
    let (before, peers) = newest_hashes(member, member.limits.request_timeout).await?;
    member.catch_up().await?;
    let after = local_hash(member, 0).await?.of(member.member_id());
    if let Some(offender) = first_offender(&before, &peers, &after) {
        tracing::error!(?before, ?peers, ?after, "found hash mismatch");
        raise_corrupt(member, offender).await;
    }
    tracing::info!(
        "number-of-peers-checked" = peers.iter().flatten().count(),
        "finished peer corruption check"
    );
    Ok(())
}

/// A replica checks itself after its start, after compactions, and by `--corrupt-check-time`. Returns on a voter.
pub(super) async fn monitor_replica_hash(member: Arc<Member>) {
    let (mut hashed_at, mut checked_revision, mut compared) = (None, 0, ComparedPeers::default());
    let mut pause = MIN_REPLICA_PAUSE;
    while !member.is_voter() {
        // The voters hash this compaction during the pause.
        let compaction = member.handles.hashes.checksums_after(checked_revision).first().copied();
        member.sleep(pause).await;
        let mut backoff = MIN_REPLICA_PAUSE;
        let started = member.now();
        let interval =
            if member.is_diverged() { DIVERGED_INTERVAL } else { member.members().options().corrupt_check };
        let follows = member.is_replica() && member.status.leader() != 0 && member.status.lag().is_none();
        if follows && hashed_at.is_none_or(|at| !interval.is_zero() && member.elapsed(at) >= interval) {
            let hashes = newest_hashes(&member, member.limits.request_timeout).await;
            if hashes.is_ok_and(|(own, voters)| compare_as_replica(&member, &own, &voters)) {
                hashed_at = Some(started);
            } else {
                backoff = 2 * pause;
            }
        } else if let Some((changes, checksum)) = compaction.filter(|_| follows && !member.is_diverged()) {
            check_compaction(&member, &mut compared, changes, checksum).await;
            checked_revision = changes.revision;
        }
        pause = backoff.max(REPLICA_PAUSE_FACTOR * member.elapsed(started)).min(MAX_REPLICA_PAUSE);
    }
}

/// A replica has diverged if no voter has its hash. Returns false if none is comparable.
fn compare_as_replica(member: &Member, own: &MemberHash, voters: &[Option<MemberHash>]) -> bool {
    let comparable =
        || voters.iter().flatten().filter(|voter| voter.compact_revision == own.compact_revision);
    if comparable().next().is_none() {
        return false;
    }
    member.set_diverged(comparable().all(|voter| voter.hash != own.hash));
    if member.is_diverged() {
        tracing::error!(?own, ?voters, "{}", crate::member::Unavailable::Diverged);
    }
    true
}

/// The feature gate `CompactHashCheck`. If all members agree on a compaction, earlier ones need no check.
pub(super) async fn monitor_compaction_hashes(member: &Arc<Member>) {
    let (mut verified_revision, mut compared) = (0, ComparedPeers::default());
    loop {
        next_leader_tick(member, member.members().options().compact_hash_check).await;
        events::storage::compaction_check_starting(member.limits.request_timeout);
        let mut checked = 0;
        for (changes, checksum) in member.handles.hashes.checksums_after(verified_revision) {
            checked += 1;
            match check_compaction(member, &mut compared, changes, checksum).await {
                Comparison::Incomplete => continue,
                Comparison::Equal => verified_revision = changes.revision,
                Comparison::Corrupt(offenders) => {
                    for offender in offenders {
                        raise_corrupt(member, offender).await;
                    }
                }
            }
            break;
        }
        tracing::info!("number-of-hashes-checked" = checked, "finished compaction hash check");
    }
}

/// Compares etcd's hashes of a compaction, unless the checksums show that they are equal.
async fn check_compaction(
    member: &Arc<Member>,
    compared: &mut ComparedPeers,
    HashKv { revision, compact_revision, .. }: HashKv,
    checksum: u64,
) -> Comparison {
    let checksums = checksums_of_peers(member, revision, checksum).await;
    let log = |comparable| {
        events::storage::compaction_checked(comparable, checksums.len(), revision, compact_revision);
    };
    if let Some(agreeing) = compared.count_agreeing(revision, &checksums) {
        log(agreeing);
        return if agreeing == checksums.len() { Comparison::Equal } else { Comparison::Incomplete };
    }
    let Ok((own, mut peers)) = compaction_hashes(member, revision).await else {
        log(0);
        return Comparison::Incomplete;
    };
    accept_other_hash(&own, member.handles.hashes.before_compaction(revision), &mut peers);
    let comparable = peers.iter().flatten().filter(|peer| peer.compact_revision == own.compact_revision);
    for peer in comparable.clone().filter(|peer| peer.hash == own.hash) {
        compared.record(peer.member, revision, &checksums);
    }
    if member.is_replica() {
        compare_as_replica(member, &own, &peers);
        return Comparison::Incomplete;
    }
    let comparison = compare_compaction(&own, &peers);
    match comparison {
        Comparison::Equal | Comparison::Incomplete => log(comparable.count()),
        Comparison::Corrupt(_) => tracing::error!(
            leader_id = format!("{:x}", member.member_id()),
            leader_revision = revision,
            leader_compact_revision = own.compact_revision,
            leader_hash = own.hash,
            ?own,
            ?peers,
            "Detected compaction hash mismatch"
        ),
    }
    comparison
}

/// Returns the local hash of the compaction at `revision`, and those of the peers.
async fn compaction_hashes(
    member: &Arc<Member>,
    revision: i64,
) -> Result<(MemberHash, Vec<Option<MemberHash>>), Status> {
    let (started, timeout) = (member.now(), member.limits.request_timeout);
    if member.handles.hashes.at(revision).is_none() && member.reader().view().compact_revision() <= revision {
        // Peers must begin to read their stores before the next compaction. They go on after the timeout.
        tokio::join!(local_hash(member, revision), hashes_of_peers(member, revision, timeout)).0?;
    }
    let HashKv { hash, compact_revision, .. } = member.handles.hashes.at(revision).ok_or(grpc::COMPACTED)?;
    let peers = hashes_of_peers(member, revision, member.elapsed(started) + timeout).await;
    Ok((MemberHash { member: member.member_id(), hash, compact_revision, revision }, peers))
}

/// If this fails, the next check finds the mismatch again.
async fn raise_corrupt(member: &Member, member_id: u64) {
    let request =
        AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm: AlarmType::Corrupt as i32 };
    if let Err(status) = member.commit(Operation::Alarm, &request).await {
        tracing::warn!(error = %status.message, "failed to raise the alarm CORRUPT");
    }
}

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
enum PeerChecksum {
    /// Its checksum minus the local one.
    Difference(u64),
    /// It does not respond, or has not hashed that compaction.
    Missing,
    /// It is etcd.
    Unsupported,
}

/// The response body of [`CHECKSUM_PATH`].
pub(crate) fn local_checksum(member: &Member, revision: i64) -> String {
    let body = ChecksumBody { hash: member.handles.hashes.checksum_at(revision), hash_revision: revision };
    serde_json::to_string(&body).expect("numbers have a JSON form")
}

async fn checksums_of_peers(member: &Member, revision: i64, own: u64) -> Vec<(u64, PeerChecksum)> {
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
struct ComparedPeers(BTreeMap<u64, (i64, PeerChecksum)>);

impl ComparedPeers {
    /// etcd's hash of `peer` at `revision` equals the local one.
    fn record(&mut self, peer: u64, revision: i64, checksums: &[(u64, PeerChecksum)]) {
        self.0.retain(|known, _| checksums.iter().any(|(id, _)| id == known));
        if let Some((_, checksum)) = checksums.iter().find(|(id, _)| *id == peer) {
            let last = self.0.entry(peer).or_insert((revision, *checksum));
            if last.0 <= revision {
                *last = (revision, *checksum);
            }
        }
    }

    /// The number of peers that agree at `revision`; `None` if only etcd's hash can tell for one of them.
    fn count_agreeing(&self, revision: i64, checksums: &[(u64, PeerChecksum)]) -> Option<usize> {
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
    use engine::Store;
    use state::kv::CompactionHashes;

    use super::PeerChecksum::{Difference, Missing, Unsupported};
    use super::*;
    use crate::transport::FAKE_DISK_OPTIONS;

    #[test]
    fn a_peer_on_the_other_side_of_the_compaction_of_an_empty_store_is_not_corrupt() {
        let file = harness::fake_disk::Disk::new(Default::default()).file("db");
        let mut store = Store::open(Arc::new(file), FAKE_DISK_OPTIONS).unwrap();
        let mut write = store.begin();
        write.put(b"key", b"value", 0).unwrap();
        write.finish().unwrap();
        store.compact(2).unwrap();
        let mut write = store.begin();
        write.delete(b"key").unwrap();
        write.finish().unwrap();
        store.publish();
        let (reader, hashes) = (store.reader(), CompactionHashes::default());
        hashes.compute(reader.view(), &reader, 3).unwrap();
        let of = |HashKv { hash, revision, compact_revision }| MemberHash {
            member: 1,
            hash,
            compact_revision,
            revision,
        };
        let (before, after) = (of(reader.view().hash_kv(3).unwrap()), of(hashes.at(3).unwrap()));
        assert!(before.contradicts(&after));
        let corrupt = MemberHash { hash: 7, ..before };
        for (own, other, peer) in [
            (after, hashes.before_compaction(3), before),
            (before, hash_after_compaction(&reader.view()).unwrap(), after),
        ] {
            let mut peers = [Some(peer), Some(corrupt)];
            accept_other_hash(&own, other, &mut peers);
            assert_eq!(peers, [Some(own), Some(corrupt)]);
        }
    }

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
