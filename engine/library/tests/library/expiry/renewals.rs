//! Grants and renewals that wait for other writes.

use std::thread;
use std::time::Duration;

use graven::{Error, Store};
use harness::test_support::wait_until;

use super::clocks::Clocks;
use super::lease_of;
use crate::setup::new_store;

const SECOND: Duration = Duration::from_secs(1);

/// Runs `call` behind an exclusive transaction that takes this long, and `meanwhile` before that ends.
fn behind_an_import<T: Send>(
    (store, clocks): (&Store, &Clocks),
    time: Duration,
    call: impl FnOnce() -> T + Send,
    meanwhile: impl FnOnce(),
) -> T {
    let mut import = store.begin_exclusive().unwrap();
    import.put("row", "").unwrap();
    thread::scope(|scope| {
        let caller = scope.spawn(call);
        wait_until("the call waits", || store.member().queued_requests() == 1);
        clocks.advance(time);
        meanwhile();
        import.commit().unwrap();
        caller.join().unwrap()
    })
}

#[test]
fn a_renewal_counts_from_its_call_and_holds_the_lease_while_it_waits() {
    for (wait, left) in [(1, 3), (3, 4), (50, 4)] {
        let clocks = Clocks::new();
        let (dir, store) = new_store(&clocks.options());
        store.put_with_ttl("claim", "", 4 * SECOND).unwrap();
        store.put_with_ttl("other", "", 4 * SECOND).unwrap();
        let lease = lease_of(&store, "claim").unwrap();
        clocks.advance(3 * SECOND);

        let only_claim_is_found = || {
            assert_eq!([store.contains("claim"), store.contains("other")], [Ok(true), Ok(false)]);
            assert_eq!(store.view().unwrap().count(..), Ok(1));
        };
        let renew = || store.keep_alive(lease);
        assert_eq!(
            behind_an_import((&store, &clocks), wait * SECOND, renew, only_claim_is_found),
            Ok(4 * SECOND)
        );
        assert_eq!(store.time_to_live(lease), Ok(left * SECOND));
        drop(store);

        let store = clocks.options().open(&dir).unwrap();
        assert_eq!(store.time_to_live(lease), Ok(left * SECOND));
        clocks.advance(left * SECOND);
        assert_eq!((store.get("claim"), store.keep_alive(lease)), (Ok(None), Err(Error::LeaseNotFound)));
    }
}

#[test]
fn a_lease_does_not_expire_while_its_grant_waits() {
    let clocks = Clocks::new();
    let (_dir, store) = new_store(&clocks.options());
    let lease = behind_an_import((&store, &clocks), 50 * SECOND, || store.grant_lease(4 * SECOND), || ());
    assert_eq!(store.time_to_live(lease.unwrap()), Ok(4 * SECOND));
}

#[test]
fn the_leases_of_two_commits_with_one_deadline_are_independent() {
    let clocks = Clocks::new();
    let (_dir, store) = new_store(&clocks.options());
    for key in ["renewed", "revoked", "expiring"] {
        store.put_with_ttl(key, "", 4 * SECOND).unwrap();
    }
    store.revoke_lease(lease_of(&store, "revoked").unwrap()).unwrap();
    clocks.advance(3 * SECOND);
    store.keep_alive(lease_of(&store, "renewed").unwrap()).unwrap();
    assert_eq!(store.view().unwrap().count(..), Ok(2));
    clocks.advance(SECOND);
    assert_eq!([store.contains("renewed"), store.contains("expiring")], [Ok(true), Ok(false)]);
}
