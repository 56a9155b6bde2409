//! Tokens that were given out, and whose they are.
//!
//! Each loop remembers the tokens that it has seen: a request looks there and takes no lock that another thread wants. All
//! tokens together are behind one lock, which the first request of a token on a loop takes, and a login.
//!
//! A token is found by a hash whose key nobody knows, and then compared as a whole in constant time: how long it takes
//! says nothing of how much of a guess was right.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use front::loops::LoopId;
use subtle::ConstantTimeEq;

use crate::lease::Clock;

/// Tokens that are kept. With more, those that have not been used for the longest time end first.
const MOST_TOKENS: usize = 1 << 20;

/// Tokens that a loop remembers.
const MOST_SEEN: usize = 1 << 16;

/// Tokens in use that a login looks at before one of them has to make room.
const MOST_SPARED: usize = 16;

/// How much later a token must end before that is written down: most requests change nothing.
const STEP_MILLIS: u64 = 500;

/// Two tokens with one hash of 64 bits are not expected: then the older one ends.
type ByHash = HashMap<u64, Arc<Token>>;

/// One token.
#[derive(Debug)]
pub(super) struct Token {
    text: Box<[u8]>,
    pub(super) login: Arc<Login>,
    /// When it ends, in milliseconds since the tokens began.
    ends: AtomicU64,
    /// What the token itself says of the revision; else each use is under the newest.
    pub(super) revision: Option<u64>,
}

/// What all tokens of a user have in common, up to a change of the password.
#[derive(Debug)]
pub(super) struct Login {
    pub(super) user: Arc<str>,
    ended: AtomicBool,
}

impl Login {
    pub(super) fn new(user: Arc<str>) -> Login {
        Login { user, ended: AtomicBool::new(false) }
    }

    /// Whether the tokens were taken back. They do not end so by themselves.
    pub(super) fn is_over(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}

/// All tokens of a member.
pub(super) struct Tokens {
    ttl: Duration,
    most: usize,
    clock: Clock,
    began: Instant,
    hasher: RandomState,
    all: Mutex<All>,
    /// Each only ever locked on its own loop.
    loops: Box<[Mutex<Seen>]>,
}

/// A token as one loop hands it to requests. Counting references to the token itself would have all cores write to one line
/// of memory; the alignment keeps the counts of different loops apart.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Pass(pub(super) Arc<Token>);

/// What one loop remembers, in lines of memory that no other writes to.
#[derive(Default)]
#[repr(align(128))]
struct Seen {
    /// Requests come in runs of one connection: most need no hash.
    last: Option<Arc<Pass>>,
    passes: HashMap<u64, Arc<Pass>>,
}

#[derive(Default)]
struct All {
    tokens: ByHash,
    logins: HashMap<Arc<str>, Arc<Login>>,
    /// In the order in which they were to end when they were last looked at.
    ending: VecDeque<(u64, u64)>,
}

impl Tokens {
    pub(super) fn new(ttl: Duration, loops: usize, clock: Clock) -> Tokens {
        Tokens {
            ttl,
            most: MOST_TOKENS,
            began: clock(),
            clock,
            hasher: RandomState::new(),
            all: Mutex::default(),
            loops: (0..loops).map(|_| Mutex::default()).collect(),
        }
    }

    fn all(&self) -> MutexGuard<'_, All> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn millis(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_millis() as u64
    }

    /// A user has logged in.
    pub(super) fn assign(&self, text: &str, user: Arc<str>) {
        let now = self.millis((self.clock)());
        let ends = now + self.ttl.as_millis() as u64;
        let key = self.hasher.hash_one(text.as_bytes());
        let mut all = self.all();
        all.end_due(now, self.most);
        let login = all.logins.entry(Arc::clone(&user)).or_insert_with(|| Arc::new(Login::new(user)));
        let login = Arc::clone(login);
        let text = text.as_bytes().into();
        all.tokens.insert(key, Arc::new(Token { text, login, ends: AtomicU64::new(ends), revision: None }));
        all.ending.push_back((ends, key));
    }

    /// Takes back what a user was given.
    pub(super) fn end_of(&self, user: &str) {
        if let Some(login) = self.all().logins.remove(user) {
            login.ended.store(true, Ordering::Release);
        }
    }

    /// Takes back everything.
    pub(super) fn end_all(&self) {
        let mut all = self.all();
        all.logins.values().for_each(|login| login.ended.store(true, Ordering::Release));
        *all = All::default();
    }

    /// The token of this text, if it holds now. `read` looks into one that says itself whose it is.
    pub(super) fn find(
        &self,
        text: &[u8],
        at: LoopId,
        now: Instant,
        read: impl FnOnce() -> Option<(Token, Duration)>,
    ) -> Option<Arc<Pass>> {
        let now = self.millis(now);
        let Some(seen) = self.loops.get(at.index()) else { return self.issue(text, now, read) };
        let Seen { last, passes } = &mut *seen.lock().unwrap_or_else(PoisonError::into_inner);
        let holds = |pass: &&Arc<Pass>| pass.0.is(text) && self.renew(&pass.0, now);
        if let Some(pass) = last.as_ref().filter(holds) {
            return Some(Arc::clone(pass));
        }
        let key = self.hasher.hash_one(text);
        if let Some(pass) = passes.get(&key).filter(holds) {
            return Some(Arc::clone(last.insert(Arc::clone(pass))));
        }
        // One that says itself when it ends may have been let in for less.
        passes.remove(&key);
        let pass = self.issue(text, now, read)?;
        if passes.len() >= MOST_SEEN {
            passes.clear();
        }
        passes.insert(key, Arc::clone(&pass));
        Some(pass)
    }

    /// As `find`, for a token that the loop does not remember.
    fn issue(
        &self,
        text: &[u8],
        now: u64,
        read: impl FnOnce() -> Option<(Token, Duration)>,
    ) -> Option<Arc<Pass>> {
        let key = self.hasher.hash_one(text);
        let known = self.all().tokens.get(&key).filter(|token| token.is(text)).map(Arc::clone);
        let token = match known {
            Some(token) => self.renew(&token, now).then_some(token)?,
            None => {
                let (token, left) = read()?;
                token.ends.store(now + left.as_millis() as u64, Ordering::Relaxed);
                Arc::new(token)
            }
        };
        Some(Arc::new(Pass(token)))
    }

    /// Whether the token holds. If so, and if it doesn't say itself when it ends, it holds for longer from here on.
    fn renew(&self, token: &Token, now: u64) -> bool {
        let ends = token.ends.load(Ordering::Relaxed);
        if token.login.is_over() || now > ends {
            return false;
        }
        let later = now + self.ttl.as_millis() as u64;
        if token.revision.is_none() && later >= ends + STEP_MILLIS {
            token.ends.fetch_max(later, Ordering::Relaxed);
        }
        true
    }

    /// Forgets tokens that have ended.
    pub(super) fn sweep(&self) {
        let now = self.millis((self.clock)());
        self.all().end_due(now, self.most);
    }
}

impl Token {
    /// One that says itself whose it is, and under which revision it was given.
    pub(super) fn speaking(text: &[u8], user: &str, revision: u64) -> Token {
        let login = Arc::new(Login::new(user.into()));
        Token { text: text.into(), login, ends: AtomicU64::new(0), revision: Some(revision) }
    }

    fn is(&self, text: &[u8]) -> bool {
        // One barrier for the optimizer at the end: `ct_eq` of slices has a call for each byte.
        let differences = self.text.iter().zip(text).fold(0, |sum, (own, other)| sum | (own ^ other));
        self.text.len() == text.len() && bool::from(differences.ct_eq(&0))
    }
}

impl All {
    /// Ends what is due, and what was not used for the longest time where there are too many.
    fn end_due(&mut self, now: u64, most: usize) {
        let mut used = 0;
        while let Some((due, key)) = self.ending.front().copied() {
            let is_full = self.tokens.len() >= most;
            if due > now && !is_full {
                return;
            }
            self.ending.pop_front();
            let Some(token) = self.tokens.get(&key) else { continue };
            let ends = token.ends.load(Ordering::Relaxed);
            // One that was used since is put back, but for where all of them are.
            if ends > due.max(now) && !token.login.is_over() && !(is_full && used == MOST_SPARED) {
                used += 1;
                self.ending.push_back((ends, key));
                continue;
            }
            // Whoever has seen it must see that it is gone.
            token.ends.store(0, Ordering::Relaxed);
            self.tokens.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOP: LoopId = LoopId(0);

    struct Rig {
        tokens: Tokens,
        now: Arc<Mutex<Instant>>,
    }

    fn rig(most: usize) -> Rig {
        let now = Arc::new(Mutex::new(Instant::now()));
        let time = Arc::clone(&now);
        let clock: Clock = Arc::new(move || *time.lock().unwrap());
        Rig { tokens: Tokens { most, ..Tokens::new(Duration::from_secs(300), 2, clock) }, now }
    }

    impl Rig {
        fn pass(&self, seconds: u64) {
            *self.now.lock().unwrap() += Duration::from_secs(seconds);
        }

        fn user_on(&self, at: LoopId, text: &str) -> Option<String> {
            let now = *self.now.lock().unwrap();
            self.tokens.find(text.as_bytes(), at, now, || None).map(|pass| pass.0.login.user.to_string())
        }

        fn user(&self, text: &str) -> Option<String> {
            self.user_on(LOOP, text)
        }
    }

    #[test]
    fn s20_a_token_lives_as_long_as_it_is_used() {
        let rig = rig(100);
        rig.tokens.assign("one.1", "alice".into());
        rig.tokens.assign("two.2", "bob".into());
        for _ in 0..5 {
            rig.pass(200);
            assert_eq!(rig.user("one.1").as_deref(), Some("alice"));
        }
        assert_eq!(rig.user("two.2"), None, "never used");
        assert_eq!(rig.user_on(LoopId(1), "one.1").as_deref(), Some("alice"));
        assert_eq!([rig.user("one.2"), rig.user("one"), rig.user("")], [None, None, None]);
        rig.pass(301);
        assert_eq!([rig.user("one.1"), rig.user_on(LoopId(1), "one.1")], [None, None]);
        rig.tokens.sweep();
        assert_eq!(rig.tokens.all().tokens.len(), 0);
    }

    /// It is looked at again when the time is over for which it was let in.
    #[test]
    fn a_token_that_speaks_for_itself_is_heard_again() {
        let rig = rig(100);
        let mut heard = 0;
        for seconds in [0, 30, 31, 60] {
            rig.pass(seconds);
            let now = *rig.now.lock().unwrap();
            let read = || {
                heard += 1;
                Some((Token::speaking(b"a.b.c", "alice", 4), Duration::from_secs(60)))
            };
            assert!(rig.tokens.find(b"a.b.c", LOOP, now, read).is_some(), "{seconds}");
        }
        assert_eq!(heard, 2);
    }

    #[test]
    fn s20_what_is_taken_back_is_gone_on_every_loop() {
        let rig = rig(100);
        let both = |text| [rig.user(text), rig.user_on(LoopId(1), text)].map(|user| user.is_some());
        for (text, user) in [("a.1", "alice"), ("a.2", "alice"), ("b.1", "bob")] {
            rig.tokens.assign(text, user.into());
            assert_eq!(both(text), [true, true]);
        }
        rig.tokens.end_of("alice");
        assert_eq!([both("a.1"), both("a.2"), both("b.1")], [[false; 2], [false; 2], [true; 2]]);
        rig.tokens.assign("a.3", "alice".into());
        assert_eq!(both("a.3"), [true; 2]);
        rig.tokens.end_all();
        assert_eq!([both("a.3"), both("b.1")], [[false; 2], [false; 2]]);
    }

    /// It can't happen by itself: the index is another one each time.
    #[test]
    fn s20_a_token_given_twice_is_the_second_ones() {
        let rig = rig(100);
        for user in ["alice", "bob"] {
            rig.tokens.assign("same.1", user.into());
        }
        assert_eq!(rig.user("same.1").as_deref(), Some("bob"));
        rig.pass(301);
        rig.tokens.sweep();
        assert_eq!(rig.tokens.all().tokens.len(), 0);
    }

    #[test]
    fn with_too_many_those_end_that_nobody_uses() {
        let rig = rig(10);
        rig.tokens.assign("used", "alice".into());
        for number in 0..100 {
            rig.pass(1);
            rig.tokens.assign(&format!("idle.{number}"), "bob".into());
            assert_eq!(rig.user("used").as_deref(), Some("alice"), "{number}");
            assert!(rig.tokens.all().tokens.len() <= 10);
            assert!(rig.tokens.all().ending.len() <= 10);
        }
        assert_eq!([rig.user("idle.50"), rig.user("idle.99")], [None, Some("bob".into())]);
    }
}
