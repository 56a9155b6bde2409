//! How often passwords may be guessed.
//!
//! A password that nobody has logged in with is compared with a slow hash, which costs the member time and gives whoever
//! guesses a chance. So wrong ones are counted, for the user who was named and for the address that they came from. Each
//! is forgiven after a while; who has used up what is let pass is refused at once until then. An address has less than a
//! user, so that one alone can't keep others from logging in as that user for the first time. Whoever is known already
//! does not come here (`cache.rs`).
//!
//! The same password of the same user is compared once, however many ask at the same time, and a right one costs nothing.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use front::grpc::CallId;

/// Somebody who waits for the verdict on a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoginWaiter {
    pub(crate) call: CallId,
    pub(crate) since: Instant,
}

/// What was guessed, of whom, and from where.
#[derive(Clone, Debug)]
pub(super) struct LoginAttempt {
    pub(super) user: Arc<str>,
    pub(super) from: Option<IpAddr>,
    /// Another user or another password has another one.
    pub(super) fingerprint: [u8; 32],
}

/// What becomes of one who wants to log in with a password that isn't known to be right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginDecision {
    /// The password is to be compared now.
    First,
    /// Somebody else's is, and it is the same.
    Joined,
    /// There were too many wrong ones.
    Rejected,
}

/// How many wrong guesses are let pass, and how long it takes to forgive one.
#[derive(Clone, Copy)]
struct RateLimit {
    max: u32,
    each: Duration,
}

const PER_USER: RateLimit = RateLimit { max: 10, each: Duration::from_millis(100) };
const PER_ADDRESS: RateLimit = RateLimit { max: 20, each: Duration::from_millis(200) };

/// What is known of a user or an address.
#[derive(Clone, Copy)]
struct Record {
    /// When all wrong guesses are forgiven.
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

    /// Wrong guesses that are not forgiven, and those that nobody has looked at yet.
    fn count(&self, key: &K, now: Instant) -> (u32, u32) {
        let Some(record) = self.known.get(key) else { return (0, 0) };
        let left = record.refilled_at.saturating_duration_since(now).as_micros();
        (left.div_ceil(self.limit.each.as_micros()) as u32, record.in_flight)
    }

    /// Whoever was not wrong lately may ask as many as they like: a host whose users all log in when it starts, say.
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
        let record = self.known.get_mut(key).expect("it stays while a guess is under way");
        record.in_flight -= 1;
        if let Some(now) = wrong_at {
            record.refilled_at = record.refilled_at.max(now) + self.limit.each;
        }
    }

    fn forget(&mut self, now: Instant) {
        self.known.retain(|_, record| record.in_flight > 0 || record.refilled_at > now);
    }
}

/// All guesses of a member.
pub(super) struct LoginLimiter(Mutex<State>);

struct State {
    users: Records<Arc<str>>,
    addresses: Records<Option<IpAddr>>,
    in_flight: HashMap<[u8; 32], Vec<LoginWaiter>>,
}

impl Default for LoginLimiter {
    fn default() -> LoginLimiter {
        LoginLimiter(Mutex::new(State {
            users: Records::new(PER_USER),
            addresses: Records::new(PER_ADDRESS),
            in_flight: HashMap::new(),
        }))
    }
}

impl LoginLimiter {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whoever isn't refused hears the verdict: `end` returns them.
    pub(super) fn begin(&self, attempt: &LoginAttempt, waiting: LoginWaiter, now: Instant) -> LoginDecision {
        let (LoginAttempt { user, fingerprint, .. }, from) = (attempt, attempt.source());
        let State { users, addresses, in_flight } = &mut *self.state();
        if let Some(others) = in_flight.get_mut(fingerprint) {
            others.push(waiting);
            return LoginDecision::Joined;
        }
        if !users.admits(user, now) || !addresses.admits(&from, now) {
            return LoginDecision::Rejected;
        }
        users.begin(Arc::clone(user), now);
        addresses.begin(from, now);
        in_flight.insert(*fingerprint, vec![waiting]);
        LoginDecision::First
    }

    /// Whether guesses that were looked at since `begin` have used up what is let pass.
    pub(super) fn is_exhausted(&self, attempt: &LoginAttempt, now: Instant) -> bool {
        let state = self.state();
        state.users.is_exhausted(&attempt.user, now) || state.addresses.is_exhausted(&attempt.source(), now)
    }

    /// The verdict is there, or there will be none. Returns all who wait for it.
    pub(super) fn end(&self, attempt: &LoginAttempt, wrong_at: Option<Instant>) -> Vec<LoginWaiter> {
        let State { users, addresses, in_flight } = &mut *self.state();
        users.end(&attempt.user, wrong_at);
        addresses.end(&attempt.source(), wrong_at);
        in_flight.remove(&attempt.fingerprint).unwrap_or_default()
    }

    /// Forgets what is forgiven, now and then.
    pub(super) fn sweep(&self, now: Instant) {
        let State { users, addresses, .. } = &mut *self.state();
        users.forget(now);
        addresses.forget(now);
    }
}

impl LoginAttempt {
    /// Of IPv6 whoever has one address has all of its network.
    pub(super) fn source(&self) -> Option<IpAddr> {
        self.from.map(|from| match from {
            IpAddr::V4(_) => from,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        })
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
        LoginWaiter { call: CallId::nobody(), since }
    }

    /// Offers a wrong password, and says whether it was compared.
    fn is_compared(limiter: &LoginLimiter, attempt: &LoginAttempt, now: Instant) -> bool {
        let decision = limiter.begin(attempt, waiting(now), now);
        if decision == LoginDecision::First {
            assert!(!limiter.is_exhausted(attempt, now));
            assert_eq!(limiter.end(attempt, Some(now)).len(), 1);
        }
        decision == LoginDecision::First
    }

    /// A million in ten seconds, from one address and from a hundred.
    #[test]
    fn s18_checks_ten_wrong_passwords_a_second() {
        for (addresses, max) in [(1, 20 + 10 * 5), (100, 10 + 10 * 10)] {
            let (limiter, started) = (LoginLimiter::default(), Instant::now());
            let compared = (0..1_000_000_u64).filter(|number| {
                let now = started + 10 * SECOND / 1_000_000 * *number as u32;
                is_compared(&limiter, &attempt("root", (number % addresses) as u8, *number), now)
            });
            let compared = compared.count();
            assert!((max - 2..=max).contains(&compared), "{compared} of {max} from {addresses}");
            // Others are not held up, and nothing is remembered for long.
            assert!(is_compared(&limiter, &attempt("alice", 200, 0), started + 10 * SECOND));
            limiter.sweep(started + 20 * SECOND);
            let state = limiter.state();
            assert_eq!((state.users.known.len(), state.addresses.known.len()), (0, 0));
        }
    }

    /// One address alone leaves room for others who say they are the same user.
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
    fn the_same_password_is_compared_once() {
        let (limiter, now) = (LoginLimiter::default(), Instant::now());
        // Somebody was wrong, so that not everything is let pass.
        is_compared(&limiter, &attempt("root", 1, 0), now);
        let right = attempt("root", 1, 1);
        let decisions: Vec<LoginDecision> =
            (0..100).map(|_| limiter.begin(&right, waiting(now), now)).collect();
        assert_eq!(decisions[0], LoginDecision::First);
        assert!(decisions[1..].iter().all(|decision| *decision == LoginDecision::Joined));
        assert_eq!(limiter.end(&right, None).len(), 100);
        assert_eq!(limiter.state().users.count(&"root".into(), now), (1, 0), "a right one costs nothing");
    }

    /// Whoever was not wrong lately may ask as many as they like, but not for long.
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
