//! Leases, on a clock that the test advances.

use api::membershippb::ClusterMemberAttrSetRequest;
use state::kv::Operation;
use state::lease::{CLOCK_KEY, provisional_lease};

use super::*;

fn open_with_clock(dir: &Path) -> (Member, impl Fn(u64) + use<>) {
    let mut options = options();
    let advance = manual_clock(&mut options);
    (try_open(dir, options).unwrap(), advance)
}

fn stored_remaining_ttl(member: &Member, id: i64) -> i64 {
    let view = member.reader().view();
    let record = view.system_get(engine::SystemBucket::Lease, &id.to_be_bytes()).unwrap().unwrap();
    api::leasepb::Lease::decode(record).unwrap().remaining_ttl
}

#[test]
fn only_leases_that_are_not_renewed_expire() {
    let dir = tempfile::tempdir().unwrap();
    let (member, advance) = open_with_clock(dir.path());
    assert!(matches!(put_with_lease(&member, "key", b"", 1), Err(Error::LeaseNotFound)));
    let grant_with_key = |key| {
        let lease = member.leases.grant(1).unwrap();
        put_with_lease(&member, key, b"", lease).unwrap();
        lease
    };
    let renewed = grant_with_key("renewed");
    let expiring = grant_with_key("expiring");
    advance(1);
    assert_eq!(member.leases.keep_alive(renewed).unwrap(), 2, "the minimum TTL");
    assert_eq!(member.leases(), [expiring, renewed]);
    advance(1);
    wait_until("the lease expires", || get(&member, "expiring").is_none());
    assert!(get(&member, "renewed").is_some());
    assert!(matches!(member.leases.time(expiring), Err(Error::LeaseNotFound)));
    advance(1);
    assert!(matches!(member.leases.keep_alive(renewed), Err(Error::LeaseNotFound)));
    assert_eq!(get(&member, "renewed"), None, "the keys go first");
}

#[test]
fn a_reopened_member_continues_from_the_checkpoint_unless_it_was_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let (member, advance) = open_with_clock(dir.path());
    let renewed = member.leases.grant(100).unwrap();
    let aging = member.leases.grant(100).unwrap();
    advance(70);
    wait_until("the TTLs are stored", || {
        stored_remaining_ttl(&member, renewed) > 0 && stored_remaining_ttl(&member, aging) > 0
    });
    member.leases.keep_alive(renewed).unwrap();
    kill(member);
    let (member, _) = open_with_clock(dir.path());
    assert_eq!([renewed, aging].map(|id| member.leases.time(id).unwrap().seconds), [100, 30]);
}

#[test]
fn closing_stores_the_time_of_leases() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = open_with_clock(dir.path());
    let renewed = member.leases.grant(5).unwrap();
    let aging = member.leases.grant(5).unwrap();
    put_with_lease(&member, "key", b"", aging).unwrap();
    drop(member);
    for left in [5, 3] {
        let (member, advance) = open_with_clock(dir.path());
        assert_eq!([renewed, aging].map(|id| member.leases.time(id).unwrap().seconds), [5, left]);
        advance(2);
        member.leases.keep_alive(renewed).unwrap();
    }
    let (member, advance) = open_with_clock(dir.path());
    advance(2);
    wait_until("the lease expires", || get(&member, "key").is_none());
    assert_eq!(member.leases(), [renewed]);
}

fn seconds_left(member: &Member, id: i64) -> i64 {
    member.leases.time(id).unwrap().seconds
}

fn put_with_ttl(member: &Member, key: &str, ttl_seconds: i64) {
    put_with_lease(member, key, b"", provisional_lease(ttl_seconds)).unwrap();
}

/// Returns when the store's thread has run all its tasks at least once.
fn wait_for_tasks(member: &Member) {
    let steps = member.maintenance().steps;
    wait_until("the tasks run", || member.maintenance().steps > steps + 3);
}

#[test]
fn a_reading_of_the_clock_ages_the_stored_leases_across_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let (member, advance) = open_with_clock(dir.path());
    let lease = member.leases.grant(100).unwrap();
    advance(10);
    wait_until("the deadline is stored", || stored_remaining_ttl(&member, lease) == 90);
    let index = member.reader().view().applied().index;
    advance(50);
    wait_until("the clock is stored", || member.reader().view().applied().index > index);
    assert_eq!(stored_remaining_ttl(&member, lease), 90, "the lease is not written again");
    kill(member);
    assert_eq!(seconds_left(&open_with_clock(dir.path()).0, lease), 40);
}

#[test]
fn leases_do_not_age_while_closed_after_another_program_has_written() {
    let dir = tempfile::tempdir().unwrap();
    let open_at = |wall_seconds| {
        let mut options = Settings { ages_leases_while_closed: true, ..options() };
        options.wall_clock = Arc::new(move || Duration::from_secs(wall_seconds));
        let _advance = manual_clock(&mut options);
        try_open(dir.path(), options).unwrap()
    };
    let lease = open_at(1000).leases.grant(100).unwrap();
    let member = open_at(1030);
    assert_eq!(seconds_left(&member, lease), 70);
    let term = member.reader().view().applied().term + 1;
    let vote = identity(dir.path()).member_id;
    drop(member);

    // A server that starts writes an empty entry in a new term.
    let log_options = wal::Options { segment_bytes: wal::SMALL_SEGMENT_BYTES, ..options().wal };
    let (mut log, _, _) =
        wal::Wal::open_without_entries(&base::files::wal(dir.path()), options().wal_io, log_options).unwrap();
    let index = log.last_index() + 1;
    let entry =
        wal::Entry { index, term, kind: entries::EntryKind::Proposal as u8, data: bytes::Bytes::new() };
    let hard_state = Some(wal::HardState { term, vote, commit: index });
    log.append(&wal::Batch { entries: &[entry], hard_state }).unwrap();
    log.close().unwrap();

    let member = open_at(5000);
    assert_eq!(seconds_left(&member, lease), 70);
    kill(member);
    assert_eq!(seconds_left(&open_at(5020), lease), 50, "the lease ages again");
}

#[test]
fn the_attributes_that_a_server_publishes_replace_the_lease_clock_with_remaining_ttls() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = Settings { ages_leases_while_closed: true, ..options() };
    let advance = manual_clock(&mut options);
    let member = try_open(dir.path(), options).unwrap();
    let has_clock = || {
        let view = member.reader().view();
        view.system_get(engine::SystemBucket::Meta, CLOCK_KEY).unwrap().is_some()
    };
    let lease = member.leases.grant(100).unwrap();
    advance(30);
    member.leases.grant(100).unwrap();
    assert!(has_clock());
    assert_eq!(stored_remaining_ttl(&member, lease), 100);

    let member_id = identity(dir.path()).member_id;
    let body = ClusterMemberAttrSetRequest { member_id, member_attributes: None }.encode_to_vec();
    member.proposals.propose(Request::encoded(Operation::ClusterMemberAttrSet, &body)).unwrap();
    assert!(!has_clock());
    assert_eq!(stored_remaining_ttl(&member, lease), 70);
}

#[test]
fn no_put_tick_or_checkpoint_visits_all_leases() {
    const LEASES: u64 = 3000;
    const FEW: u64 = 60;
    let dir = harness::test_support::memory_dir();
    let mut options = Settings { syncs_writes: false, ..options() };
    let advance = manual_clock(&mut options);
    let member = try_open(dir.path(), options).unwrap();
    let lessor = &member.leases.lessor;
    let steps_of = |work: &dyn Fn()| {
        let before = lessor.steps();
        work();
        wait_for_tasks(&member);
        lessor.steps() - before
    };

    // The store's thread visits a lease whenever it wakes, so the bounds allow for slow runs.
    let add_leases = || {
        for number in 0..LEASES {
            put_with_ttl(&member, &number.to_string(), 100_000);
        }
    };
    assert!(steps_of(&add_leases) < FEW * LEASES);
    let renew_all = || {
        for lease in member.leases() {
            member.leases.keep_alive(lease).unwrap();
        }
    };
    assert!(steps_of(&renew_all) < FEW * LEASES);
    advance(1);
    renew_all();
    assert!(steps_of(&|| advance(1000)) < LEASES / 4, "leases that are kept alive");

    let store_all = || {
        advance(60_000);
        wait_until("all deadlines are stored", || lessor.without_exact_deadline().is_empty());
    };
    assert!(steps_of(&store_all) < 6 * LEASES, "each lease is stored once");

    let store_clock = || {
        let index = member.reader().view().applied().index;
        advance(1000);
        wait_until("the clock is stored", || member.reader().view().applied().index > index);
    };
    assert!(steps_of(&store_clock) < LEASES / 4, "a checkpoint");
    let expire_one = || {
        put_with_ttl(&member, "0", 2);
        advance(2);
        wait_until("the key expires", || get(&member, "0").is_none());
    };
    assert!(steps_of(&expire_one) < LEASES / 4, "a put and its expiry");
    assert!(steps_of(&|| drop(member.leases())) >= LEASES - 1, "a scan is counted");
}
