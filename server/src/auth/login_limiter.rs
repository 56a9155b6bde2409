//! Rate-limits failed logins.
//!
//! A password that is not cached (`password_cache.rs`) is compared with a slow hash, which costs CPU time and gives an
//! attacker one guess. So failures are counted for each user, and for each user at each source address, and expire over
//! time. While a budget is exhausted, logins are rejected immediately. The budget at one address refills more slowly
//! than the user's, so that one address cannot block the user's first login from elsewhere.
//!
//! Many clients may share an address, for example behind a load balancer, so the failures of one user never count
//! against another. An address at which many users fail is limited only in its concurrent comparisons, so that it
//! cannot fill their queue.
//!
//! A repeated wrong password is not a new guess, so a client with an outdated password uses the budget only once.
//! Concurrent logins with the same user and password share one comparison, and a successful login uses no budget.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::threads::lock;
use net::front::grpc::Cancellation;
pub(super) use state::auth::LoginAttempt;

/// A call that waits for a password to be verified.
pub(crate) struct LoginWaiter {
    pub(crate) cancellation: Cancellation,
    pub(crate) since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginDecision {
    /// Verify the password now.
    First,
    /// The same password is already being verified.
    Joined,
    /// There were too many failures.
    Rejected,
}

/// The burst of failures allowed, and the time in which one expires.
#[derive(Clone, Copy)]
struct RateLimit {
    max: u32,
    each: Duration,
}

const PER_USER: RateLimit = RateLimit { max: 10, each: Duration::from_millis(100) };
const PER_USER_AT_ADDRESS: RateLimit = RateLimit { max: 20, each: Duration::from_millis(200) };
/// Counts the users that fail at an address.
const PER_ADDRESS: RateLimit = RateLimit { max: 20, each: Duration::from_millis(500) };
/// The limit of concurrent comparisons for an address that has exhausted `PER_ADDRESS`.
const MAX_IN_FLIGHT_PER_ADDRESS: u32 = 32;

/// A wrong password is forgotten if no client repeats it for this long.
const WRONG_PASSWORD_TTL: Duration = Duration::from_secs(600);
/// With more wrong passwords than this, the list is cleared.
const MAX_WRONG_PASSWORDS: usize = 16_384;

#[derive(Clone, Copy)]
struct Record {
    /// When all its failures have expired.
    refilled_at: Instant,
    in_flight: u32,
}

struct Records<K> {
    limit: RateLimit,
    known: HashMap<K, Record>,
}

impl<K: Eq + Hash> Records<K> {
    fn new(limit: RateLimit) -> Records<K> {
        Records { limit, known: HashMap::new() }
    }

    /// The unexpired failures, and the attempts in flight.
    fn count(&self, key: &K, now: Instant) -> (u32, u32) {
        let Some(record) = self.known.get(key) else { return (0, 0) };
        let left = record.refilled_at.saturating_duration_since(now).as_micros();
        (left.div_ceil(self.limit.each.as_micros()) as u32, record.in_flight)
    }

    /// Without recent failures there is no limit, for example for a host whose users all log in at boot.
    fn admits(&self, key: &K, now: Instant) -> bool {
        let (wrong, in_flight) = self.count(key, now);
        wrong == 0 || wrong + in_flight < self.limit.max
    }

    fn is_exhausted(&self, key: &K, now: Instant) -> bool {
        self.count(key, now).0 >= self.limit.max
    }

    fn begin(&mut self, key: K, now: Instant) {
        self.known.entry(key).or_insert(Record { refilled_at: now, in_flight: 0 }).in_flight += 1;
    }

    fn end(&mut self, key: &K, wrong_at: Option<Instant>) {
        let record = self.known.get_mut(key).expect("the entry stays while a login is in flight");
        record.in_flight -= 1;
        if let Some(now) = wrong_at {
            let RateLimit { max, each } = self.limit;
            record.refilled_at = (record.refilled_at.max(now) + each).min(now + each * 2 * max);
        }
    }

    fn forget(&mut self, now: Instant) {
        self.known.retain(|_, record| record.in_flight > 0 || record.refilled_at > now);
    }
}

pub(super) struct LoginLimiter(Mutex<State>);

struct State {
    users: Records<Arc<str>>,
    users_at_addresses: Records<(Arc<str>, Option<IpAddr>)>,
    addresses: Records<Option<IpAddr>>,
    in_flight: HashMap<[u8; 32], Vec<LoginWaiter>>,
    /// The fingerprints of wrong passwords, and when each was last tried.
    wrong_passwords: HashMap<[u8; 32], Instant>,
}

impl State {
    fn admits(&self, attempt: &LoginAttempt, now: Instant) -> bool {
        self.users.admits(&attempt.user, now)
            && self.users_at_addresses.admits(&attempt.user_at_address(), now)
            && !self.is_address_over(MAX_IN_FLIGHT_PER_ADDRESS - 1, attempt, now)
    }

    fn end(&mut self, attempt: &LoginAttempt, wrong_at: Option<Instant>) -> Vec<LoginWaiter> {
        let State { users, users_at_addresses, addresses, in_flight, wrong_passwords } = self;
        let user_at_address = attempt.user_at_address();
        let first_wrong_at = wrong_at.filter(|now| users_at_addresses.count(&user_at_address, *now).0 == 0);
        users.end(&attempt.user, wrong_at);
        users_at_addresses.end(&user_at_address, wrong_at);
        addresses.end(&attempt.source(), first_wrong_at);
        if let Some(now) = wrong_at {
            if wrong_passwords.len() == MAX_WRONG_PASSWORDS {
                wrong_passwords.clear();
            }
            wrong_passwords.insert(attempt.fingerprint, now);
        }
        in_flight.remove(&attempt.fingerprint).unwrap_or_default()
    }

    fn is_address_over(&self, max_in_flight: u32, attempt: &LoginAttempt, now: Instant) -> bool {
        let (failed_users, in_flight) = self.addresses.count(&attempt.source(), now);
        failed_users >= PER_ADDRESS.max && in_flight > max_in_flight
    }
}

impl Default for LoginLimiter {
    fn default() -> LoginLimiter {
        LoginLimiter(Mutex::new(State {
            users: Records::new(PER_USER),
            users_at_addresses: Records::new(PER_USER_AT_ADDRESS),
            addresses: Records::new(PER_ADDRESS),
            in_flight: HashMap::new(),
            wrong_passwords: HashMap::new(),
        }))
    }
}

impl LoginLimiter {
    /// Whether this password has failed before. False while a budget is exhausted, because an old or mistyped password
    /// could otherwise be guessed at full speed.
    pub(super) fn is_repeated_failure(&self, attempt: &LoginAttempt, now: Instant) -> bool {
        let mut state = lock(&self.0);
        let last_tried = state.wrong_passwords.get_mut(&attempt.fingerprint);
        let last_tried = last_tried.filter(|last_tried| **last_tried + WRONG_PASSWORD_TTL > now);
        last_tried.map(|last_tried| *last_tried = now).is_some() && state.admits(attempt, now)
    }

    /// Starts an attempt. Unless it is rejected, `end` returns the waiter.
    pub(super) fn begin(&self, attempt: &LoginAttempt, waiting: LoginWaiter, now: Instant) -> LoginDecision {
        let mut state = lock(&self.0);
        if let Some(others) = state.in_flight.get_mut(&attempt.fingerprint) {
            others.push(waiting);
            return LoginDecision::Joined;
        }
        if !state.admits(attempt, now) {
            return LoginDecision::Rejected;
        }
        state.users.begin(Arc::clone(&attempt.user), now);
        state.users_at_addresses.begin(attempt.user_at_address(), now);
        state.addresses.begin(attempt.source(), now);
        state.in_flight.insert(attempt.fingerprint, vec![waiting]);
        LoginDecision::First
    }

    /// Whether failures since `begin` have exhausted a budget.
    pub(super) fn is_exhausted(&self, attempt: &LoginAttempt, now: Instant) -> bool {
        let state = lock(&self.0);
        state.users.is_exhausted(&attempt.user, now)
            || state.users_at_addresses.is_exhausted(&attempt.user_at_address(), now)
            || state.is_address_over(MAX_IN_FLIGHT_PER_ADDRESS, attempt, now)
    }

    /// Ends an attempt, with the time of its failure if it failed. Returns all its waiters.
    pub(super) fn end(&self, attempt: &LoginAttempt, wrong_at: Option<Instant>) -> Vec<LoginWaiter> {
        lock(&self.0).end(attempt, wrong_at)
    }

    /// Ends an attempt if all its waiters are canceled, and returns whether it has. No other login can join meanwhile.
    pub(super) fn end_if_canceled(&self, attempt: &LoginAttempt) -> bool {
        let mut state = lock(&self.0);
        let mut waiters = state.in_flight.get(&attempt.fingerprint).into_iter().flatten();
        let is_canceled = waiters.all(|waiter| waiter.cancellation.is_canceled());
        if is_canceled {
            state.end(attempt, None);
        }
        is_canceled
    }

    /// Removes expired records. Call it periodically.
    pub(super) fn sweep(&self, now: Instant) {
        let State { users, users_at_addresses, addresses, wrong_passwords, .. } = &mut *lock(&self.0);
        users.forget(now);
        users_at_addresses.forget(now);
        addresses.forget(now);
        wrong_passwords.retain(|_, last_tried| *last_tried + WRONG_PASSWORD_TTL > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn attempt(user: &str, from: u8, password: u64) -> LoginAttempt {
        let mut fingerprint = [0; 32];
        fingerprint[..8].copy_from_slice(&password.to_be_bytes());
        fingerprint[8..8 + user.len()].copy_from_slice(user.as_bytes());
        LoginAttempt { user: user.into(), from: Some([10, 0, 0, from].into()), fingerprint }
    }

    fn waiting(since: Instant) -> LoginWaiter {
        LoginWaiter { cancellation: Cancellation::default(), since }
    }

    /// Tries a wrong password, and returns whether it was compared.
    fn is_compared(limiter: &LoginLimiter, attempt: &LoginAttempt, now: Instant) -> bool {
        let decision = limiter.begin(attempt, waiting(now), now);
        if decision == LoginDecision::First {
            assert!(!limiter.is_exhausted(attempt, now));
            assert_eq!(limiter.end(attempt, Some(now)).len(), 1);
        }
        decision == LoginDecision::First
    }

    /// A million attempts in ten seconds, from one address and from a hundred.
    #[test]
    fn a_wrong_password_is_forgotten_without_a_sweep() {
        let (limiter, now, wrong) = (LoginLimiter::default(), Instant::now(), attempt("root", 1, 1));
        assert!(is_compared(&limiter, &wrong, now) && limiter.is_repeated_failure(&wrong, now));
        assert!(!limiter.is_repeated_failure(&wrong, now + WRONG_PASSWORD_TTL));
    }

    #[test]
    fn s18_checks_ten_wrong_passwords_a_second() {
        for (addresses, max) in [(1, 20 + 10 * 5), (100, 10 + 10 * 10)] {
            let (limiter, started) = (LoginLimiter::default(), Instant::now());
            let attempts: u32 = harness::test_size::sized(50_000, 1_000_000);
            let compared = (0..u64::from(attempts)).filter(|number| {
                let now = started + 10 * SECOND / attempts * *number as u32;
                is_compared(&limiter, &attempt("root", (number % addresses) as u8, *number), now)
            });
            let compared = compared.count();
            assert!((max - 2..=max).contains(&compared), "{compared} of {max} from {addresses}");
            // Other users are not limited, and the records expire.
            assert!(is_compared(&limiter, &attempt("alice", 200, 0), started + 10 * SECOND));
            limiter.sweep(started + 20 * SECOND + WRONG_PASSWORD_TTL);
            let State { users, users_at_addresses, addresses, wrong_passwords, .. } = &*lock(&limiter.0);
            let known = [users.known.len(), users_at_addresses.known.len(), addresses.known.len()];
            assert_eq!((known, wrong_passwords.len()), ([0; 3], 0));
        }
    }

    #[test]
    fn s18_one_address_cannot_lock_a_user_out() {
        let (limiter, started) = (LoginLimiter::default(), Instant::now());
        for number in 0..10_000 {
            is_compared(&limiter, &attempt("root", 1, number), started + SECOND / 1000 * number as u32);
        }
        let now = started + SECOND / 1000 * 9_999;
        assert!(!is_compared(&limiter, &attempt("root", 1, 10_001), now));
        assert!(is_compared(&limiter, &attempt("root", 2, 10_002), now));
    }

    #[test]
    fn failures_of_other_users_at_the_same_address_do_not_count() {
        let (limiter, now) = (LoginLimiter::default(), Instant::now());
        for number in 0..1000 {
            is_compared(&limiter, &attempt("root", 1, number), now);
            assert!(is_compared(&limiter, &attempt(&format!("user{number}"), 1, 0), now));
        }
        assert!(!is_compared(&limiter, &attempt("root", 1, 1000), now));
        assert_eq!(limiter.begin(&attempt("alice", 1, 0), waiting(now), now), LoginDecision::First);
    }

    #[test]
    fn an_address_at_which_many_users_fail_cannot_fill_the_queue() {
        let (limiter, now) = (LoginLimiter::default(), Instant::now());
        let burst = |name: &str, from| -> Vec<LoginAttempt> {
            let all = (0..1000).map(|number| attempt(&format!("{name}{number}"), from, 0));
            all.filter(|attempt| limiter.begin(attempt, waiting(now), now) == LoginDecision::First).collect()
        };
        let compared = burst("a", 1).into_iter().filter(|attempt| {
            let late = limiter.is_exhausted(attempt, now);
            limiter.end(attempt, (!late).then_some(now));
            !late
        });
        assert_eq!(compared.count() as u32, PER_ADDRESS.max + MAX_IN_FLIGHT_PER_ADDRESS);
        assert_eq!(burst("b", 1).len() as u32, MAX_IN_FLIGHT_PER_ADDRESS);
        assert_eq!(burst("c", 2).len(), 1000);
    }

    #[test]
    fn a_repeated_wrong_password_is_recognized_only_within_the_budget() {
        let (limiter, now) = (LoginLimiter::default(), Instant::now());
        let outdated = attempt("root", 1, 0);
        assert!(!limiter.is_repeated_failure(&outdated, now));
        is_compared(&limiter, &outdated, now);
        assert!(limiter.is_repeated_failure(&outdated, now));
        (1..10).for_each(|number| assert!(is_compared(&limiter, &attempt("root", 1, number), now)));
        assert!(!limiter.is_repeated_failure(&outdated, now));
        assert!(limiter.is_repeated_failure(&outdated, now + SECOND));
    }

    #[test]
    fn the_same_password_is_compared_once() {
        let (limiter, now) = (LoginLimiter::default(), Instant::now());
        // One failure turns the limit on.
        is_compared(&limiter, &attempt("root", 1, 0), now);
        let right = attempt("root", 1, 1);
        let decisions: Vec<LoginDecision> =
            (0..100).map(|_| limiter.begin(&right, waiting(now), now)).collect();
        assert_eq!(decisions[0], LoginDecision::First);
        assert!(decisions[1..].iter().all(|decision| *decision == LoginDecision::Joined));
        assert_eq!(limiter.end(&right, None).len(), 100);
        assert_eq!(lock(&limiter.0).users.count(&"root".into(), now), (1, 0), "a right one costs nothing");
    }

    /// Without recent failures a whole burst is admitted, but only ten failures are compared.
    #[test]
    fn a_burst_is_limited_once_attempts_fail() {
        let (limiter, now) = (LoginLimiter::default(), Instant::now());
        let burst: Vec<LoginAttempt> = (0..100).map(|number| attempt("root", 1, number)).collect();
        assert!(
            burst.iter().all(|attempt| limiter.begin(attempt, waiting(now), now) == LoginDecision::First)
        );
        let compared = burst.iter().filter(|attempt| {
            let late = limiter.is_exhausted(attempt, now);
            limiter.end(attempt, (!late).then_some(now));
            !late
        });
        assert_eq!(compared.count(), 10);
        assert_eq!(limiter.begin(&burst[0], waiting(now), now), LoginDecision::Rejected);
    }

    #[test]
    fn an_ipv6_network_counts_as_one_source() {
        let from = |address: &str| {
            LoginAttempt { from: Some(address.parse().unwrap()), ..attempt("a", 0, 0) }.source()
        };
        assert_eq!(from("2001:db8:1:2:3:4:5:6"), from("2001:db8:1:2::1"));
        assert_ne!(from("2001:db8:1:2::1"), from("2001:db8:1:3::1"));
        assert_ne!(from("10.0.0.1"), from("10.0.0.2"));
    }
}
