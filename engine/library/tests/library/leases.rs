//! The time of leases. The model test covers their keys.

use std::time::Duration;

use graven::Error;
use harness::test_support::TIMEOUT;

use crate::expiry::clocks::Clocks;
use crate::setup::{Clock, new_store};

const HOUR: u64 = 3600;

#[test]
fn a_lease_expires_unless_it_is_kept_alive() {
    let clock = Clock::default();
    let (_dir, store) = new_store(&clock.options());
    let ttl = Duration::from_secs(10 * HOUR);
    let kept = store.grant_lease(ttl).unwrap();
    let forgotten = store.grant_lease(ttl).unwrap();
    for (key, lease) in [("a", forgotten), ("b", kept), ("c", forgotten)] {
        store.put_with_lease(key, "", lease).unwrap();
    }
    let mut watcher = store.watch(..).unwrap();

    clock.advance(6 * HOUR);
    assert!((3 * HOUR..=4 * HOUR).contains(&store.time_to_live(kept).unwrap().as_secs()));
    assert_eq!(store.keep_alive(kept), Ok(ttl));
    assert!(store.time_to_live(kept).unwrap().as_secs() > 9 * HOUR);

    clock.advance(6 * HOUR);
    let events = watcher.recv_timeout(TIMEOUT).unwrap().unwrap();
    let events: Vec<_> = events.iter().map(|event| (event.key(), event.value())).collect();
    assert_eq!(events, [(&b"a"[..], None), (b"c", None)]);
    assert_eq!(store.keep_alive(forgotten), Err(Error::LeaseNotFound));
    assert_eq!(store.leases(), Ok(vec![kept]));
    assert_eq!(store.lease_keys(kept), Ok(vec![b"b".to_vec()]));
}

#[test]
fn a_granted_lease_ages_while_the_store_is_closed() {
    let clocks = Clocks::new();
    let (dir, store) = new_store(&clocks.options());
    let lease = store.grant_lease(Duration::from_secs(10 * HOUR)).unwrap();
    store.put_with_lease("k", "", lease).unwrap();
    drop(store);

    clocks.advance(Duration::from_secs(6 * HOUR));
    assert_eq!(clocks.options().open(&dir).unwrap().time_to_live(lease), Ok(Duration::from_secs(4 * HOUR)));
    clocks.advance(Duration::from_secs(4 * HOUR));
    let store = clocks.options().open(&dir).unwrap();
    assert_eq!((store.get("k"), store.keep_alive(lease)), (Ok(None), Err(Error::LeaseNotFound)));
}

#[test]
fn a_ttl_has_milliseconds() {
    let clocks = Clocks::new();
    let (_dir, store) = new_store(&clocks.options());
    store.put_with_ttl("key", "", Duration::ZERO).unwrap();
    assert_eq!(store.get("key"), Ok(None));
    for (micros, millis) in [(1, 1), (100_000, 100), (2_099_001, 2100)] {
        let lease = store.grant_lease(Duration::from_micros(micros)).unwrap();
        assert_eq!(store.keep_alive(lease), Ok(Duration::from_millis(millis)));
        store.put_with_ttl("key", "", Duration::from_micros(micros)).unwrap();
        clocks.advance(Duration::from_millis(millis - 1));
        assert_eq!(
            (store.contains("key"), store.time_to_live(lease)),
            (Ok(true), Ok(Duration::from_millis(1)))
        );
        clocks.advance(Duration::from_millis(1));
        assert_eq!((store.contains("key"), store.leases()), (Ok(false), Ok(vec![])));
    }
}
