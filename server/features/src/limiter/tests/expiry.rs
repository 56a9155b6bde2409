//! Temporary bounds, and their roles.

use std::sync::Arc;
use std::time::{Duration, Instant};

use server_base::admin_api::gravenpb::limit_bound::Measure::{self, Keys, Writes};
use server_base::admin_api::gravenpb::{LimitBound, LimitTarget};
use state::auth::AuthPolicy;

use super::Cluster;
use crate::limiter::{Limit, Limiter, StoredLimit, limit_roles};

fn limit(bounds: &[(Measure, u64)]) -> Limit {
    let bounds =
        Vec::from_iter(bounds.iter().map(|&(measure, max)| LimitBound { measure: measure.into(), max }));
    Limit::new(Some(&LimitTarget { name: "/a/".into(), ..LimitTarget::default() }), &bounds).unwrap()
}

fn until(end: u64, bounds: &[(Measure, u64)]) -> Limit {
    limit(bounds).expiring(end, Duration::ZERO).unwrap()
}

/// Changes the roles as `Set` does.
fn set(policy: &mut AuthPolicy, limit: &Limit) {
    while let Some(next) = StoredLimit::next(&StoredLimit::versions(policy, &limit.target), limit) {
        assert!(policy.roles.insert(next.role().into(), Arc::default()).is_none());
    }
    for stored in StoredLimit::obsolete(StoredLimit::versions(policy, &limit.target), limit) {
        policy.roles.remove(stored.role().as_str());
    }
}

fn roles(policy: &AuthPolicy) -> Vec<&str> {
    limit_roles(policy).map(|role| role.trim_start_matches("graven-limit:prefix=/a/,")).collect()
}

fn bounds_at(limiter: &Limiter, policy: &AuthPolicy, seconds: u64) -> Vec<(Measure, u64)> {
    limiter.load(limit_roles(policy), Instant::now(), Duration::from_secs(seconds));
    let usage = limiter.list(Instant::now()).into_iter().flat_map(|limit| limit.usage);
    usage.map(|usage| usage.bound.unwrap()).map(|bound| (bound.measure(), bound.max)).collect()
}

#[test]
fn each_bound_expires_at_its_time_and_the_permanent_one_returns() {
    let (mut policy, limiter) = (AuthPolicy::default(), Limiter::default());
    set(&mut policy, &limit(&[(Writes, 100)]));
    set(&mut policy, &until(10, &[(Writes, 1)]));
    set(&mut policy, &until(20, &[(Keys, 5)]));
    assert_eq!(roles(&policy), ["writes=100,version=1", "writes=1@10,keys=5@20,version=2"]);

    assert_eq!(bounds_at(&limiter, &policy, 9), [(Writes, 1), (Keys, 5)]);
    let expiries = limiter.expiries(Duration::from_secs(9));
    let expiries = expiries.iter().map(|one| (one.remaining_seconds, one.permanent.map(|bound| bound.max)));
    assert_eq!(Vec::from_iter(expiries), [(1, Some(100)), (11, None)]);
    assert_eq!([9_999, 10_000].map(|ms| limiter.has_expired_bound(Duration::from_millis(ms))), [false, true]);
    assert_eq!(bounds_at(&limiter, &policy, 10), [(Writes, 100), (Keys, 5)]);
    assert!(StoredLimit::expired(&policy, Duration::from_secs(19)).is_empty());

    assert_eq!(bounds_at(&limiter, &policy, 20), [(Writes, 100)]);
    assert!(!limiter.has_expired_bound(Duration::MAX));
    let expired = StoredLimit::expired(&policy, Duration::from_secs(20)).concat();
    assert!(expired.len() == 1 && expired[0].role().contains('@'), "{expired:?}");
}

#[test]
fn an_expired_limit_rejects_nothing_and_needs_no_polls() {
    let mut policy = AuthPolicy::default();
    set(&mut policy, &until(10, &[(Writes, 0)]));
    let mut cluster = Cluster::new(1, &[]);
    for (seconds, is_in_force) in [(9, true), (10, false)] {
        cluster.members[0].load(limit_roles(&policy), cluster.now, Duration::from_secs(seconds));
        assert_eq!([cluster.put("/a/1", "").is_err(), cluster.members[0].is_active()], [is_in_force; 2]);
    }
    assert_eq!(cluster.members[0].rejections(), 1);
}

#[test]
fn a_later_set_replaces_the_expiry_of_its_own_bounds() {
    let mut policy = AuthPolicy::default();
    set(&mut policy, &until(99, &[(Writes, 1), (Keys, 5)]));
    set(&mut policy, &until(10, &[(Writes, 1)]));
    assert_eq!(roles(&policy), ["writes=1@10,keys=5@99,version=2"]);
    set(&mut policy, &limit(&[(Writes, 7)]));
    assert_eq!(roles(&policy), ["keys=5@99,version=3", "writes=7,version=1"]);
    set(&mut policy, &limit(&[(Keys, 5)]));
    assert_eq!(roles(&policy), ["writes=7,keys=5,version=2"]);
}

#[test]
fn an_interrupted_change_brings_no_older_expiry_back() {
    let mut policy = AuthPolicy::default();
    for role in ["writes=1@99,version=9", "writes=1@10,version=10"] {
        policy.roles.insert(format!("graven-limit:prefix=/a/,{role}").into(), Arc::default());
    }
    assert!(bounds_at(&Limiter::default(), &policy, 50).is_empty());
    let expired = StoredLimit::expired(&policy, Duration::from_secs(50)).concat();
    assert_eq!(Vec::from_iter(expired.iter().map(|stored| stored.version)), [9, 10]);
}

#[test]
fn a_duration_is_bounded_and_never_shortened() {
    let expiry = |seconds| limit(&[(Writes, 1)]).expiring(seconds, Duration::from_millis(1500));
    assert_eq!(expiry(1).unwrap().first_expiry(), Some(3));
    assert!([0, 365 * 24 * 3600 + 1, u64::MAX].into_iter().all(|seconds| expiry(seconds).is_err()));
}
