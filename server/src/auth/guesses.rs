//! How often passwords may be guessed.
//!
//! A password that nobody has logged in with is compared with a slow hash, which costs the member time and gives whoever
//! guesses a chance. So wrong ones are counted, for the user who was named and for the address that they came from. Each
//! is forgiven after a while; who has used up what is let pass is refused at once until then. An address has less than a
//! user, so that one alone can't keep others from logging in as that user for the first time. Whoever is known already
//! does not come here (`shortcut.rs`).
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
pub(crate) struct Waiting {
    pub(crate) call: CallId,
    pub(crate) since: Instant,
}

/// What was guessed, of whom, and from where.
#[derive(Clone, Debug)]
pub(super) struct Guess {
    pub(super) user: Arc<str>,
    pub(super) from: Option<IpAddr>,
    /// Another user or another password has another one.
    pub(super) seal: [u8; 32],
}

/// What becomes of one who wants to log in with a password that isn't known to be right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The password is to be compared now.
    First,
    /// Somebody else's is, and it is the same.
    Joined,
    /// There were too many wrong ones.
    Refused,
}

/// How many wrong guesses are let pass, and how long it takes to forgive one.
#[derive(Clone, Copy)]
struct Allowance {
    most: u32,
    each: Duration,
}

const OF_A_USER: Allowance = Allowance { most: 10, each: Duration::from_millis(100) };
const OF_AN_ADDRESS: Allowance = Allowance { most: 20, each: Duration::from_millis(200) };

/// What is known of a user or an address.
#[derive(Clone, Copy)]
struct Record {
    /// When all wrong guesses are forgiven.
    clean_at: Instant,
    under_way: u32,
}

struct Records<K> {
    allowance: Allowance,
    known: HashMap<K, Record>,
}

impl<K: Eq + Hash> Records<K> {
    fn new(allowance: Allowance) -> Records<K> {
        Records { allowance, known: HashMap::new() }
    }

    /// Wrong guesses that are not forgiven, and those that nobody has looked at yet.
    fn count(&self, key: &K, now: Instant) -> (u32, u32) {
        let Some(record) = self.known.get(key) else { return (0, 0) };
        let left = record.clean_at.saturating_duration_since(now).as_micros();
        (left.div_ceil(self.allowance.each.as_micros()) as u32, record.under_way)
    }

    /// Whoever was not wrong lately may ask as many as they like: a host whose users all log in when it starts, say.
    fn admits(&self, key: &K, now: Instant) -> bool {
        let (wrong, under_way) = self.count(key, now);
        wrong == 0 || wrong + under_way < self.allowance.most
    }

    fn is_used_up(&self, key: &K, now: Instant) -> bool {
        self.count(key, now).0 >= self.allowance.most
    }

    fn begin(&mut self, key: K, now: Instant) {
        self.known.entry(key).or_insert(Record { clean_at: now, under_way: 0 }).under_way += 1;
    }

    fn end(&mut self, key: &K, wrong_at: Option<Instant>) {
        let record = self.known.get_mut(key).expect("it stays while a guess is under way");
        record.under_way -= 1;
        if let Some(now) = wrong_at {
            record.clean_at = record.clean_at.max(now) + self.allowance.each;
        }
    }

    fn forget(&mut self, now: Instant) {
        self.known.retain(|_, record| record.under_way > 0 || record.clean_at > now);
    }
}

/// All guesses of a member.
pub(super) struct Guesses(Mutex<State>);

struct State {
    users: Records<Arc<str>>,
    addresses: Records<Option<IpAddr>>,
    under_way: HashMap<[u8; 32], Vec<Waiting>>,
}

impl Default for Guesses {
    fn default() -> Guesses {
        Guesses(Mutex::new(State {
            users: Records::new(OF_A_USER),
            addresses: Records::new(OF_AN_ADDRESS),
            under_way: HashMap::new(),
        }))
    }
}

impl Guesses {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whoever isn't refused hears the verdict: `end` returns them.
    pub(super) fn begin(&self, guess: &Guess, waiting: Waiting, now: Instant) -> Turn {
        let (Guess { user, seal, .. }, from) = (guess, guess.place());
        let State { users, addresses, under_way } = &mut *self.state();
        if let Some(others) = under_way.get_mut(seal) {
            others.push(waiting);
            return Turn::Joined;
        }
        if !users.admits(user, now) || !addresses.admits(&from, now) {
            return Turn::Refused;
        }
        users.begin(Arc::clone(user), now);
        addresses.begin(from, now);
        under_way.insert(*seal, vec![waiting]);
        Turn::First
    }

    /// Whether guesses that were looked at since `begin` have used up what is let pass.
    pub(super) fn is_late(&self, guess: &Guess, now: Instant) -> bool {
        let state = self.state();
        state.users.is_used_up(&guess.user, now) || state.addresses.is_used_up(&guess.place(), now)
    }

    /// The verdict is there, or there will be none. Returns all who wait for it.
    pub(super) fn end(&self, guess: &Guess, wrong_at: Option<Instant>) -> Vec<Waiting> {
        let State { users, addresses, under_way } = &mut *self.state();
        users.end(&guess.user, wrong_at);
        addresses.end(&guess.place(), wrong_at);
        under_way.remove(&guess.seal).unwrap_or_default()
    }

    /// Forgets what is forgiven, now and then.
    pub(super) fn sweep(&self, now: Instant) {
        let State { users, addresses, .. } = &mut *self.state();
        users.forget(now);
        addresses.forget(now);
    }
}

impl Guess {
    /// Of IPv6 whoever has one address has all of its network.
    pub(super) fn place(&self) -> Option<IpAddr> {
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

    fn guess(user: &str, from: u8, password: u64) -> Guess {
        let mut seal = [0; 32];
        seal[..8].copy_from_slice(&password.to_be_bytes());
        seal[8..8 + user.len()].copy_from_slice(user.as_bytes());
        Guess { user: user.into(), from: Some([10, 0, 0, from].into()), seal }
    }

    fn waiting(since: Instant) -> Waiting {
        Waiting { call: CallId::nobody(), since }
    }

    /// Offers a wrong password, and says whether it was compared.
    fn is_compared(guesses: &Guesses, guess: &Guess, now: Instant) -> bool {
        let turn = guesses.begin(guess, waiting(now), now);
        if turn == Turn::First {
            assert!(!guesses.is_late(guess, now));
            assert_eq!(guesses.end(guess, Some(now)).len(), 1);
        }
        turn == Turn::First
    }

    /// A million in ten seconds, from one address and from a hundred.
    #[test]
    fn s18_ten_guesses_a_second_are_looked_at() {
        for (addresses, most) in [(1, 20 + 10 * 5), (100, 10 + 10 * 10)] {
            let (guesses, begun) = (Guesses::default(), Instant::now());
            let compared = (0..1_000_000_u64).filter(|number| {
                let now = begun + 10 * SECOND / 1_000_000 * *number as u32;
                is_compared(&guesses, &guess("root", (number % addresses) as u8, *number), now)
            });
            let compared = compared.count();
            assert!((most - 2..=most).contains(&compared), "{compared} of {most} from {addresses}");
            // Others are not held up, and nothing is remembered for long.
            assert!(is_compared(&guesses, &guess("alice", 200, 0), begun + 10 * SECOND));
            guesses.sweep(begun + 20 * SECOND);
            let state = guesses.state();
            assert_eq!((state.users.known.len(), state.addresses.known.len()), (0, 0));
        }
    }

    /// One address alone leaves room for others who say they are the same user.
    #[test]
    fn s18_whoever_guesses_does_not_lock_the_user_out() {
        let (guesses, begun) = (Guesses::default(), Instant::now());
        for number in 0..10_000 {
            is_compared(&guesses, &guess("root", 1, number), begun + SECOND / 1000 * number as u32);
        }
        let now = begun + SECOND / 1000 * 9_999;
        assert!(!is_compared(&guesses, &guess("root", 1, 10_001), now));
        assert!(is_compared(&guesses, &guess("root", 2, 10_002), now));
    }

    #[test]
    fn the_same_password_is_compared_once() {
        let (guesses, now) = (Guesses::default(), Instant::now());
        // Somebody was wrong, so that not everything is let pass.
        is_compared(&guesses, &guess("root", 1, 0), now);
        let right = guess("root", 1, 1);
        let turns: Vec<Turn> = (0..100).map(|_| guesses.begin(&right, waiting(now), now)).collect();
        assert_eq!(turns[0], Turn::First);
        assert!(turns[1..].iter().all(|turn| *turn == Turn::Joined));
        assert_eq!(guesses.end(&right, None).len(), 100);
        assert_eq!(guesses.state().users.count(&"root".into(), now), (1, 0), "a right one costs nothing");
    }

    /// Whoever was not wrong lately may ask as many as they like, but not for long.
    #[test]
    fn a_crowd_waits_until_one_is_wrong() {
        let (guesses, now) = (Guesses::default(), Instant::now());
        let crowd: Vec<Guess> = (0..100).map(|number| guess("root", 1, number)).collect();
        assert!(crowd.iter().all(|guess| guesses.begin(guess, waiting(now), now) == Turn::First));
        let compared = crowd.iter().filter(|guess| {
            let late = guesses.is_late(guess, now);
            guesses.end(guess, (!late).then_some(now));
            !late
        });
        assert_eq!(compared.count(), 10);
        assert_eq!(guesses.begin(&crowd[0], waiting(now), now), Turn::Refused);
    }

    #[test]
    fn a_network_of_ipv6_is_one_place() {
        let from = |address: &str| Guess { from: Some(address.parse().unwrap()), ..guess("a", 0, 0) }.place();
        assert_eq!(from("2001:db8:1:2:3:4:5:6"), from("2001:db8:1:2::1"));
        assert_ne!(from("2001:db8:1:2::1"), from("2001:db8:1:3::1"));
        assert_ne!(from("10.0.0.1"), from("10.0.0.2"));
    }
}
