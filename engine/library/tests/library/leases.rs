//! The time of leases. The model test covers their keys.

use std::time::Duration;

use graven::Error;
use harness::test_support::{TIMEOUT, wait_until};

use crate::setup::{Clock, new_store, small};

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
fn a_lease_does_not_age_while_the_store_is_closed() {
    let clock = Clock::default();
    let (dir, store) = new_store(&clock.options());
    let lease = store.grant_lease(Duration::from_secs(10 * HOUR)).unwrap();
    store.put_with_lease("k", "", lease).unwrap();
    let applied = || store.member().reader().view().applied().index;
    let before = applied();
    clock.advance(6 * HOUR);
    wait_until("the remaining time is stored", || applied() > before);
    drop(store);
    clock.advance(100 * HOUR);

    let store = clock.options().open(&dir).unwrap();
    let left = store.time_to_live(lease).unwrap().as_secs();
    assert!((3 * HOUR..5 * HOUR).contains(&left), "{left}");
    clock.advance(5 * HOUR);
    wait_until("the key is deleted", || store.get("k") == Ok(None));
}

#[test]
fn the_ttl_is_rounded_up() {
    let now = std::time::Instant::now();
    let (_dir, store) =
        new_store(&small().member_options(|options| options.clock = std::sync::Arc::new(move || now)));
    for (milliseconds, seconds) in [(0, 2), (2000, 2), (2001, 3)] {
        let lease = store.grant_lease(Duration::from_millis(milliseconds)).unwrap();
        assert_eq!(store.keep_alive(lease), Ok(Duration::from_secs(seconds)));
    }
}
