//! The leases that a server or an earlier release has left, and those that a server takes over.

use api::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest};
use api::membershippb::ClusterMemberAttrSetRequest;
use harness::fake_disk::{self, Hooked};
use state::kv::Operation;
use state::lease::{CheckpointTimes, ClockReading, Due, Grant, StoredLease, provisional_lease};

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
    member.time_left(id).unwrap().as_secs()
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
    add_earlier_leases(&member);
    kill(member);
}

fn add_earlier_leases(member: &Member) {
    for id in 1..=3 {
        propose(member, Operation::LeaseGrant, &Grant { ttl: 100, id, is_final: true }.encode_to_vec());
        put_with_lease(member, &id.to_string(), b"", id).unwrap();
    }
    let checkpoints = [(1, 90), (2, 70)].map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl });
    let mut body = LeaseCheckpointRequest { checkpoints: checkpoints.into() }.encode_to_vec();
    let reading =
        ClockReading { clock_id: 7, elapsed_micros: 5_000_000, boot_id: 1, ..ClockReading::default() };
    let old_deadlines_micros = vec![45_000_000];
    CheckpointTimes { reading: Some(reading), old_deadlines_micros, ..Default::default() }
        .encode_raw(&mut body);
    propose(member, Operation::LeaseCheckpoint, &body);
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
    let (view, expired) = reader.current_view();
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
fn a_crash_in_the_first_opening_does_not_stop_the_clock_of_an_earlier_release() {
    for durable_writes in 0.. {
        let dir = harness::test_support::memory_dir();
        let (options, advance) = with_clock();
        write_as_earlier_release(dir.path(), &options);
        advance(30);

        let count = AtomicU64::new(0);
        let log = Hooked::new(move |operation| {
            let is_write = operation == fake_disk::Operation::WriteDurable;
            let is_cut = is_write && count.fetch_add(1, Ordering::SeqCst) >= durable_writes;
            if is_cut { Err(std::io::Error::other("the power is cut")) } else { Ok(()) }
        });
        let has_opened =
            try_open(dir.path(), Settings { wal_io: Arc::new(log), ..options.clone() }).map(kill).is_ok();
        let member = try_open(dir.path(), options).unwrap();
        assert_eq!(seconds_left(&member, 1), 10, "after {durable_writes} writes");
        if has_opened {
            return assert!(durable_writes > 1);
        }
    }
}

#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn a_reader_follows_the_clock_of_an_earlier_release() {
    let dir = harness::test_support::memory_dir();
    let (options, _advance) = with_clock();
    let options = Settings { is_shared: true, ..options };
    let writer = try_open(dir.path(), options.clone()).unwrap();
    let reader = try_open(dir.path(), Settings { is_read_only: true, ..options }).unwrap();
    add_earlier_leases(&writer);
    reader.refresh().unwrap();
    assert_eq!(seconds_left(&reader, 1), 40);
}

/// A leader of 0.6.0 converts no deadline before it publishes itself.
#[test]
fn a_publication_turns_the_deadlines_that_are_left_into_remaining_ttls() {
    let dir = tempfile::tempdir().unwrap();
    let (options, advance) = with_clock();
    let member = try_open(dir.path(), options.clone()).unwrap();
    let lease = member.grant_lease(100 * SECOND).unwrap();
    advance(30);
    put_with_lease(&member, "token", b"", provisional_lease(Duration::from_millis(2500))).unwrap();
    let short = indexed(&member)[0];

    let member_id = identity(dir.path()).member_id;
    let body = ClusterMemberAttrSetRequest { member_id, member_attributes: None }.encode_to_vec();
    propose(&member, Operation::ClusterMemberAttrSet, &body);
    assert_eq!((reading(&member), indexed(&member)), (None, vec![]));
    let plain = |id, ttl, remaining_ttl| StoredLease { id, ttl, remaining_ttl, ..StoredLease::default() };
    assert_eq!([lease, short].map(|id| record(&member, id)), [plain(lease, 100, 70), plain(short, 3, 3)]);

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
    let [renewed, aging] = [(); 2].map(|()| member.grant_lease(100 * SECOND).unwrap());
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
    member.grant_lease(100 * SECOND).unwrap();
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
    assert_eq!((indexed(&member).len(), member.replayed_entries), (1, 0));
    assert!(member.deadlines.now().unindexed().is_empty());
    let queue = member.proposals.queue().unwrap();
    assert_eq!(queue.with_committer(|committer| Ok(committer.tracked_leases())), Ok(0));
}
