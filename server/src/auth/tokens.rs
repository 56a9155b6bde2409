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
const MAX_TOKENS: usize = 1 << 20;

/// Tokens that a loop remembers.
const MAX_CACHED_PER_LOOP: usize = 1 << 16;

/// Tokens in use that a login looks at before one of them has to make room.
const MAX_EVICTION_SKIPS: usize = 16;

/// How much later a token must end before that is written down: most requests change nothing.
const RENEW_STEP_MILLIS: u64 = 500;

/// Two tokens with one hash of 64 bits are not expected: then the older one ends.
type ByHash = HashMap<u64, Arc<Token>>;

/// One token.
#[derive(Debug)]
pub(super) struct Token {
    text: Box<[u8]>,
    pub(super) login: Arc<Login>,
    /// When it ends, in milliseconds since the tokens began.
    expires_at: AtomicU64,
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
    pub(super) fn is_revoked(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}

/// All tokens of a member.
pub(super) struct Tokens {
    ttl: Duration,
    max: usize,
    clock: Clock,
    began: Instant,
    hasher: RandomState,
    all: Mutex<TokenTable>,
    /// Each only ever locked on its own loop.
    loops: Box<[Mutex<LoopCache>]>,
}

/// A token as one loop hands it to requests. Counting references to the token itself would have all cores write to one line
/// of memory; the alignment keeps the counts of different loops apart.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct TokenHandle(pub(super) Arc<Token>);

/// What one loop remembers, in lines of memory that no other writes to.
#[derive(Default)]
#[repr(align(128))]
struct LoopCache {
    /// Requests come in runs of one connection: most need no hash.
    last: Option<Arc<TokenHandle>>,
    handles: HashMap<u64, Arc<TokenHandle>>,
}

#[derive(Default)]
struct TokenTable {
    tokens: ByHash,
    logins: HashMap<Arc<str>, Arc<Login>>,
    /// In the order in which they were to end when they were last looked at.
    expiry_queue: VecDeque<(u64, u64)>,
}

impl Tokens {
    pub(super) fn new(ttl: Duration, loops: usize, clock: Clock) -> Tokens {
        Tokens {
            ttl,
            max: MAX_TOKENS,
            began: clock(),
            clock,
            hasher: RandomState::new(),
            all: Mutex::default(),
            loops: (0..loops).map(|_| Mutex::default()).collect(),
        }
    }

    fn all(&self) -> MutexGuard<'_, TokenTable> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn millis(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_millis() as u64
    }

    /// A user has logged in.
    pub(super) fn assign(&self, text: &str, user: Arc<str>) {
        let now = self.millis((self.clock)());
        let expires_at = now + self.ttl.as_millis() as u64;
        let key = self.hasher.hash_one(text.as_bytes());
        let mut all = self.all();
        all.evict(now, self.max);
        let login = all.login_of(user);
        let text = text.as_bytes().into();
        all.tokens.insert(
            key,
            Arc::new(Token { text, login, expires_at: AtomicU64::new(expires_at), revision: None }),
        );
        all.expiry_queue.push_back((expires_at, key));
    }

    /// Takes back what a user was given.
    pub(super) fn revoke_user(&self, user: &str) {
        if let Some(login) = self.all().logins.remove(user) {
            login.ended.store(true, Ordering::Release);
        }
    }

    /// Takes back everything.
    pub(super) fn revoke_all(&self) {
        let mut all = self.all();
        all.logins.values().for_each(|login| login.ended.store(true, Ordering::Release));
        *all = TokenTable::default();
    }

    /// The token of this text, if it holds now. `read` looks into one that says itself whose it is.
    pub(super) fn find(
        &self,
        text: &[u8],
        at: LoopId,
        now: Instant,
        read: impl FnOnce() -> Option<(Token, Duration)>,
    ) -> Option<Arc<TokenHandle>> {
        let now = self.millis(now);
        let Some(cache) = self.loops.get(at.index()) else { return self.issue(text, now, read) };
        let LoopCache { last, handles } = &mut *cache.lock().unwrap_or_else(PoisonError::into_inner);
        let is_valid = |handle: &&Arc<TokenHandle>| handle.0.is(text) && self.renew(&handle.0, now);
        if let Some(handle) = last.as_ref().filter(is_valid) {
            return Some(Arc::clone(handle));
        }
        let key = self.hasher.hash_one(text);
        if let Some(handle) = handles.get(&key).filter(is_valid) {
            return Some(Arc::clone(last.insert(Arc::clone(handle))));
        }
        // One that says itself when it ends may have been let in for less.
        handles.remove(&key);
        let handle = self.issue(text, now, read)?;
        if handles.len() >= MAX_CACHED_PER_LOOP {
            handles.clear();
        }
        handles.insert(key, Arc::clone(&handle));
        Some(handle)
    }

    /// As `find`, for a token that the loop does not remember.
    fn issue(
        &self,
        text: &[u8],
        now: u64,
        read: impl FnOnce() -> Option<(Token, Duration)>,
    ) -> Option<Arc<TokenHandle>> {
        let key = self.hasher.hash_one(text);
        let known = self.all().tokens.get(&key).filter(|token| token.is(text)).map(Arc::clone);
        let token = match known {
            Some(token) => self.renew(&token, now).then_some(token)?,
            None => {
                let (mut token, left) = read()?;
                // So that streams which it has opened end with the password.
                token.login = self.all().login_of(Arc::clone(&token.login.user));
                token.expires_at.store(now + left.as_millis() as u64, Ordering::Relaxed);
                Arc::new(token)
            }
        };
        Some(Arc::new(TokenHandle(token)))
    }

    /// Whether the token holds. If so, and if it doesn't say itself when it ends, it holds for longer from here on.
    fn renew(&self, token: &Token, now: u64) -> bool {
        let expires_at = token.expires_at.load(Ordering::Relaxed);
        if token.login.is_revoked() || now > expires_at {
            return false;
        }
        let later = now + self.ttl.as_millis() as u64;
        if token.revision.is_none() && later >= expires_at + RENEW_STEP_MILLIS {
            token.expires_at.fetch_max(later, Ordering::Relaxed);
        }
        true
    }

    /// Forgets tokens that have ended.
    pub(super) fn sweep(&self) {
        let now = self.millis((self.clock)());
        self.all().evict(now, self.max);
    }
}

impl Token {
    /// One that says itself whose it is, and under which revision it was given.
    pub(super) fn signed(text: &[u8], user: &str, revision: u64) -> Token {
        let login = Arc::new(Login::new(user.into()));
        Token { text: text.into(), login, expires_at: AtomicU64::new(0), revision: Some(revision) }
    }

    fn is(&self, text: &[u8]) -> bool {
        // One barrier for the optimizer at the end: `ct_eq` of slices has a call for each byte.
        let differences = self.text.iter().zip(text).fold(0, |sum, (own, other)| sum | (own ^ other));
        self.text.len() == text.len() && bool::from(differences.ct_eq(&0))
    }
}

impl TokenTable {
    fn login_of(&mut self, user: Arc<str>) -> Arc<Login> {
        Arc::clone(self.logins.entry(Arc::clone(&user)).or_insert_with(|| Arc::new(Login::new(user))))
    }

    /// Ends what is due, and what was not used for the longest time where there are too many.
    fn evict(&mut self, now: u64, max: usize) {
        let mut used = 0;
        while let Some((due, key)) = self.expiry_queue.front().copied() {
            let is_full = self.tokens.len() >= max;
            if due > now && !is_full {
                return;
            }
            self.expiry_queue.pop_front();
            let Some(token) = self.tokens.get(&key) else { continue };
            let expires_at = token.expires_at.load(Ordering::Relaxed);
            // One that was used since is put back, but for where all of them are.
            if expires_at > due.max(now)
                && !token.login.is_revoked()
                && !(is_full && used == MAX_EVICTION_SKIPS)
            {
                used += 1;
                self.expiry_queue.push_back((expires_at, key));
                continue;
            }
            // Whoever has seen it must see that it is gone.
            token.expires_at.store(0, Ordering::Relaxed);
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

    fn rig(max: usize) -> Rig {
        let now = Arc::new(Mutex::new(Instant::now()));
        let time = Arc::clone(&now);
        let clock: Clock = Arc::new(move || *time.lock().unwrap());
        Rig { tokens: Tokens { max, ..Tokens::new(Duration::from_secs(300), 2, clock) }, now }
    }

    impl Rig {
        fn handle(&self, seconds: u64) {
            *self.now.lock().unwrap() += Duration::from_secs(seconds);
        }

        fn user_on(&self, at: LoopId, text: &str) -> Option<String> {
            let now = *self.now.lock().unwrap();
            self.tokens.find(text.as_bytes(), at, now, || None).map(|handle| handle.0.login.user.to_string())
        }

        fn user(&self, text: &str) -> Option<String> {
            self.user_on(LOOP, text)
        }
    }

    #[test]
    fn s21_a_password_change_revokes_a_signed_token() {
        let Rig { tokens, .. } = rig(100);
        let read = || Some((Token::signed(b"signed", "alice", 1), Duration::from_secs(60)));
        let handle = tokens.find(b"signed", LOOP, Instant::now(), read).unwrap();
        tokens.revoke_user("bob");
        assert!(!handle.0.login.is_revoked());
        tokens.revoke_user("alice");
        assert!(handle.0.login.is_revoked());
    }

    #[test]
    fn s20_a_token_lives_as_long_as_it_is_used() {
        let rig = rig(100);
        rig.tokens.assign("one.1", "alice".into());
        rig.tokens.assign("two.2", "bob".into());
        for _ in 0..5 {
            rig.handle(200);
            assert_eq!(rig.user("one.1").as_deref(), Some("alice"));
        }
        assert_eq!(rig.user("two.2"), None, "never used");
        assert_eq!(rig.user_on(LoopId(1), "one.1").as_deref(), Some("alice"));
        assert_eq!([rig.user("one.2"), rig.user("one"), rig.user("")], [None, None, None]);
        rig.handle(301);
        assert_eq!([rig.user("one.1"), rig.user_on(LoopId(1), "one.1")], [None, None]);
        rig.tokens.sweep();
        assert_eq!(rig.tokens.all().tokens.len(), 0);
    }

    /// It is looked at again when the time is over for which it was let in.
    #[test]
    fn a_signed_token_is_verified_again_after_its_cache_time() {
        let rig = rig(100);
        let mut received = 0;
        for seconds in [0, 30, 31, 60] {
            rig.handle(seconds);
            let now = *rig.now.lock().unwrap();
            let read = || {
                received += 1;
                Some((Token::signed(b"a.b.c", "alice", 4), Duration::from_secs(60)))
            };
            assert!(rig.tokens.find(b"a.b.c", LOOP, now, read).is_some(), "{seconds}");
        }
        assert_eq!(received, 2);
    }

    #[test]
    fn s20_a_revoked_token_is_invalid_on_every_loop() {
        let rig = rig(100);
        let both = |text| [rig.user(text), rig.user_on(LoopId(1), text)].map(|user| user.is_some());
        for (text, user) in [("a.1", "alice"), ("a.2", "alice"), ("b.1", "bob")] {
            rig.tokens.assign(text, user.into());
            assert_eq!(both(text), [true, true]);
        }
        rig.tokens.revoke_user("alice");
        assert_eq!([both("a.1"), both("a.2"), both("b.1")], [[false; 2], [false; 2], [true; 2]]);
        rig.tokens.assign("a.3", "alice".into());
        assert_eq!(both("a.3"), [true; 2]);
        rig.tokens.revoke_all();
        assert_eq!([both("a.3"), both("b.1")], [[false; 2], [false; 2]]);
    }

    /// It can't happen by itself: the index is another one each time.
    #[test]
    fn s20_a_reassigned_token_belongs_to_the_second_user() {
        let rig = rig(100);
        for user in ["alice", "bob"] {
            rig.tokens.assign("same.1", user.into());
        }
        assert_eq!(rig.user("same.1").as_deref(), Some("bob"));
        rig.handle(301);
        rig.tokens.sweep();
        assert_eq!(rig.tokens.all().tokens.len(), 0);
    }

    #[test]
    fn evicts_unused_tokens_first() {
        let rig = rig(10);
        rig.tokens.assign("used", "alice".into());
        for number in 0..100 {
            rig.handle(1);
            rig.tokens.assign(&format!("idle.{number}"), "bob".into());
            assert_eq!(rig.user("used").as_deref(), Some("alice"), "{number}");
            assert!(rig.tokens.all().tokens.len() <= 10);
            assert!(rig.tokens.all().expiry_queue.len() <= 10);
        }
        assert_eq!([rig.user("idle.50"), rig.user("idle.99")], [None, Some("bob".into())]);
    }
}
