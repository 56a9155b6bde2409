//! The leases that a server or an earlier release has left, and those that a server takes over.

use api::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest};
use state::kv::Operation;
use state::lease::{CheckpointTimes, ClockReading, Due, Grant, Publication, StoredLease, provisional_lease};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Its boot clock stands still, and is the same for all openings.
fn with_clock() -> (Settings, impl Fn(u64)) {
    let mut options = options();
    let advance = manual_clock(&mut options);
    (Settings { boot_id: 1, ..options }, advance)
}

fn propose(member: &Member, operation: Operation, body: &[u8]) {
    member.proposals.propose(Request::encoded(operation, body)).unwrap();
}

fn seconds_left(member: &Member, id: i64) -> u64 {
    member.leases.time_left(id).unwrap().as_secs()
}

fn record(member: &Member, id: i64) -> StoredLease {
    StoredLease::read(member.reader().view().contents(), id).unwrap().unwrap()
}

fn reading(member: &Member) -> Option<ClockReading> {
    ClockReading::stored(member.reader().view().contents()).unwrap()
}

fn indexed(member: &Member) -> Vec<i64> {
    let mut ids = Vec::new();
    let visit = |due: Due| {
        ids.push(due.id());
        Ok(true)
    };
    Due::default().visit_later(member.reader().view().contents(), visit).unwrap();
    ids
}

/// Leaves the leases 1, 2 and 3 of 100 s with a key each, as 0.6.0 does. The first has a deadline in 40 s,
/// and the second a remaining TTL of 70 s.
fn write_as_earlier_release(dir: &Path, options: &Settings) {
    let member = try_open(dir, options.clone()).unwrap();
    for id in 1..=3 {
        propose(&member, Operation::LeaseGrant, &Grant { ttl: 100, id, is_final: true }.encode_to_vec());
        put_with_lease(&member, &id.to_string(), b"", id).unwrap();
    }
    let checkpoints = [(1, 90), (2, 70)].map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl });
    let mut body = LeaseCheckpointRequest { checkpoints: checkpoints.into() }.encode_to_vec();
    let reading =
        ClockReading { clock_id: 7, elapsed_micros: 5_000_000, boot_id: 1, ..ClockReading::default() };
    let old_deadlines_micros = vec![45_000_000];
    CheckpointTimes { reading: Some(reading), old_deadlines_micros, ..Default::default() }
        .encode_raw(&mut body);
    propose(&member, Operation::LeaseCheckpoint, &body);
    kill(member);
}

#[test]
fn the_leases_of_an_earlier_release_keep_their_deadlines() {
    let dir = tempfile::tempdir().unwrap();
    let (options, advance) = with_clock();
    write_as_earlier_release(dir.path(), &options);
    advance(10);

    let reader = try_open(dir.path(), Settings { is_read_only: true, ..options.clone() }).unwrap();
    assert_eq!([1, 2, 3].map(|id| seconds_left(&reader, id)), [30, 70, 100]);
    advance(70);
    let (view, expired) = reader.current_view().unwrap();
    assert_eq!(expired.count_keys(view.contents(), &engine::KeyRange::all()).unwrap(), 2);
    assert_eq!([2, 3].map(|id| expired.contains(view.contents(), id).unwrap()), [true, false]);
    drop((view, reader));

    let member = try_open(dir.path(), options.clone()).unwrap();
    assert!(indexed(&member).ends_with(&[2, 3]));
    assert!(reading(&member).unwrap().has_all_deadlines);
    kill(member);
    advance(50);
    let member = try_open(dir.path(), options).unwrap();
    assert_eq!([2, 3].map(|id| seconds_left(&member, id)), [20, 50]);
    wait_until("the first lease ends", || get(&member, "1").is_none());
    assert_eq!(indexed(&member), [2, 3]);
}

#[test]
fn a_server_turns_the_deadlines_into_remaining_ttls_at_its_own_time() {
    let dir = tempfile::tempdir().unwrap();
    let (options, advance) = with_clock();
    let member = try_open(dir.path(), options.clone()).unwrap();
    let lease = member.leases.grant(100 * SECOND).unwrap();
    put_with_lease(&member, "token", b"", provisional_lease(Duration::from_millis(2500))).unwrap();
    let short = indexed(&member)[0];

    let member_id = identity(dir.path()).member_id;
    let clock_micros = member.leases.deadlines.clock.now_micros() + 30_000_000;
    let body = Publication { member_id, member_attributes: None, clock_micros }.encode_to_vec();
    propose(&member, Operation::ClusterMemberAttrSet, &body);
    assert_eq!((reading(&member), indexed(&member)), (None, vec![]));
    let plain = |id, ttl, remaining_ttl| StoredLease { id, ttl, remaining_ttl, ..StoredLease::default() };
    assert_eq!([lease, short].map(|id| record(&member, id)), [plain(lease, 100, 70), plain(short, 3, 1)]);

    kill(member);
    advance(1000);
    assert_eq!(seconds_left(&try_open(dir.path(), options).unwrap(), lease), 70);
}

/// A server with a full disk serves its clients before it has published itself.
#[test]
fn a_renewal_by_a_server_replaces_the_deadline() {
    let dir = tempfile::tempdir().unwrap();
    let (options, advance) = with_clock();
    let member = try_open(dir.path(), options.clone()).unwrap();
    let [renewed, aging] = [(); 2].map(|()| member.leases.grant(100 * SECOND).unwrap());
    let checkpoints = vec![LeaseCheckpoint { id: renewed, remaining_ttl: 0 }];
    propose(&member, Operation::LeaseCheckpoint, &LeaseCheckpointRequest { checkpoints }.encode_to_vec());
    kill(member);

    advance(60);
    let member = try_open(dir.path(), options).unwrap();
    assert_eq!([renewed, aging].map(|id| seconds_left(&member, id)), [100, 40]);
}

#[test]
fn opening_visits_no_lease() {
    let dir = tempfile::tempdir().unwrap();
    let (options, _advance) = with_clock();
    let member = try_open(dir.path(), options.clone()).unwrap();
    member.leases.grant(100 * SECOND).unwrap();
    let reading = reading(&member);
    // Only a visit could find this lease, because the reading after it says that the index has all.
    propose(&member, Operation::LeaseGrant, &Grant { ttl: 100, id: 1, is_final: true }.encode_to_vec());
    propose(
        &member,
        Operation::LeaseCheckpoint,
        &CheckpointTimes { reading, ..Default::default() }.encode_to_vec(),
    );
    drop(member);

    let member = try_open(dir.path(), options).unwrap();
    assert_eq!((indexed(&member).len(), member.recovery().entries), (1, 0));
    assert!(member.leases.deadlines.now().unindexed().is_empty());
    let queue = member.proposals.queue().unwrap();
    assert_eq!(queue.with_committer(|committer| Ok(committer.tracked_leases())), Ok(0));
}
