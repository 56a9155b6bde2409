//! Leases, on a clock that the test advances.

use super::*;

fn open_with_clock(dir: &Path) -> (LocalMember, impl Fn(u64) + use<>) {
    let mut options = options();
    let advance = manual_clock(&mut options);
    (try_open(dir, options).unwrap(), advance)
}

fn stored_remaining_ttl(member: &LocalMember, id: i64) -> i64 {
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
        let (lease, _) = member.grant_lease(1).unwrap();
        put_with_lease(&member, key, b"", lease).unwrap();
        lease
    };
    let renewed = grant_with_key("renewed");
    let expiring = grant_with_key("expiring");
    advance(1);
    assert_eq!(member.keep_alive(renewed).unwrap(), 2, "the minimum TTL");
    assert_eq!(member.leases(), [expiring, renewed]);
    advance(1);
    wait_until("the lease expires", || get(&member, "expiring").is_none());
    assert!(get(&member, "renewed").is_some());
    assert!(matches!(member.lease_time(expiring), Err(Error::LeaseNotFound)));
    advance(1);
    assert!(matches!(member.keep_alive(renewed), Err(Error::LeaseNotFound)));
    assert_eq!(get(&member, "renewed"), None, "the keys go first");
}

#[test]
fn a_reopened_member_continues_from_the_checkpoint_unless_it_was_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let (member, advance) = open_with_clock(dir.path());
    let renewed = member.grant_lease(100).unwrap().0;
    let aging = member.grant_lease(100).unwrap().0;
    advance(70);
    wait_until("the TTLs are stored", || {
        stored_remaining_ttl(&member, renewed) > 0 && stored_remaining_ttl(&member, aging) > 0
    });
    member.keep_alive(renewed).unwrap();
    kill(member);
    let (member, _) = open_with_clock(dir.path());
    // A checkpoint rounds up.
    assert_eq!([renewed, aging].map(|id| member.lease_time(id).unwrap().remaining_seconds), [100, 31]);
}

#[test]
fn closing_stores_the_time_of_leases() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = open_with_clock(dir.path());
    let renewed = member.grant_lease(5).unwrap().0;
    let aging = member.grant_lease(5).unwrap().0;
    put_with_lease(&member, "key", b"", aging).unwrap();
    drop(member);
    for left in [5, 3] {
        let (member, advance) = open_with_clock(dir.path());
        assert_eq!([renewed, aging].map(|id| member.lease_time(id).unwrap().remaining_seconds), [5, left]);
        advance(2);
        member.keep_alive(renewed).unwrap();
    }
    let (member, advance) = open_with_clock(dir.path());
    advance(2);
    wait_until("the lease expires", || get(&member, "key").is_none());
    assert_eq!(member.leases(), [renewed]);
}
