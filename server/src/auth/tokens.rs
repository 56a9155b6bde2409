//! The table of issued tokens and their users.
//!
//! Each event loop caches the tokens that it has seen, so a request takes no contended lock. The shared table is locked
//! only by a login, and by a token's first request on a loop.
//!
//! A token is looked up by a keyed hash and then compared in constant time, so timing does not reveal how much of a
//! guess was right.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::threads::lock;
use net::front::loops::LoopId;
use state::lease::Clock;
use subtle::ConstantTimeEq;

/// With more tokens than this, the least recently used ones are evicted.
const MAX_TOKENS: usize = 1 << 20;

const MAX_CACHED_PER_LOOP: usize = 1 << 16;

/// How many recently used tokens a login skips before it evicts one anyway.
const MAX_EVICTION_SKIPS: usize = 16;

/// The expiry is updated only if it moves by this much, so most requests write nothing.
const RENEW_STEP_MILLIS: u64 = 500;

/// If two 64-bit hashes collide, the older token is lost.
type ByHash = HashMap<u64, Arc<Token>>;

#[derive(Debug)]
pub(super) struct Token {
    text: Box<[u8]>,
    pub(super) login: Arc<Login>,
    /// In milliseconds since the table was created.
    expires_at: AtomicU64,
    /// The auth revision of a JWT. A simple token always uses the current revision.
    pub(super) revision: Option<u64>,
}

/// The state that all tokens of a user share, until the password changes.
#[derive(Debug)]
pub(super) struct Login {
    pub(super) user: Arc<str>,
    ended: AtomicBool,
}

impl Login {
    pub(super) fn new(user: Arc<str>) -> Login {
        Login { user, ended: AtomicBool::new(false) }
    }

    /// Whether the tokens were revoked. Expiry does not set this.
    pub(super) fn is_revoked(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}

pub(super) struct Tokens {
    ttl: Duration,
    max: usize,
    clock: Clock,
    began: Instant,
    hasher: RandomState,
    all: Mutex<TokenTable>,
    /// Each cache is locked only on its own loop.
    loops: Box<[Mutex<LoopCache>]>,
}

/// A loop's own reference to a token. Sharing the token's reference count would make all cores write to one cache line;
/// the alignment keeps the counts of different loops apart.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct TokenHandle(pub(super) Arc<Token>);

/// The token cache of one loop, on its own cache lines.
#[derive(Default)]
#[repr(align(128))]
struct LoopCache {
    /// Consecutive requests usually come from one connection, so this avoids most hashing.
    last: Option<Arc<TokenHandle>>,
    handles: HashMap<u64, Arc<TokenHandle>>,
}

#[derive(Default)]
struct TokenTable {
    tokens: ByHash,
    logins: HashMap<Arc<str>, Arc<Login>>,
    /// (expiry when last checked, hash), oldest first.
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

    fn millis(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_millis() as u64
    }

    pub(super) fn assign(&self, text: &str, user: Arc<str>) {
        let now = self.millis((self.clock)());
        let expires_at = now + self.ttl.as_millis() as u64;
        let key = self.hasher.hash_one(text.as_bytes());
        let mut all = lock(&self.all);
        all.evict(now, self.max);
        let login = all.login_of(user);
        let text = text.as_bytes().into();
        all.tokens.insert(
            key,
            Arc::new(Token { text, login, expires_at: AtomicU64::new(expires_at), revision: None }),
        );
        all.expiry_queue.push_back((expires_at, key));
    }

    pub(super) fn revoke_user(&self, user: &str) {
        if let Some(login) = lock(&self.all).logins.remove(user) {
            login.ended.store(true, Ordering::Release);
        }
    }

    pub(super) fn revoke_all(&self) {
        let mut all = lock(&self.all);
        all.logins.values().for_each(|login| login.ended.store(true, Ordering::Release));
        *all = TokenTable::default();
    }

    /// Returns the token with this text, if it is valid. `read` verifies a JWT.
    pub(super) fn find(
        &self,
        text: &[u8],
        at: LoopId,
        now: Instant,
        read: impl FnOnce() -> Option<(Token, Duration)>,
    ) -> Option<Arc<TokenHandle>> {
        let now = self.millis(now);
        let Some(cache) = self.loops.get(at.index()) else { return self.issue(text, now, read) };
        let LoopCache { last, handles } = &mut *lock(cache);
        let is_valid = |handle: &&Arc<TokenHandle>| handle.0.is(text) && self.renew(&handle.0, now);
        if let Some(handle) = last.as_ref().filter(is_valid) {
            return Some(Arc::clone(handle));
        }
        let key = self.hasher.hash_one(text);
        if let Some(handle) = handles.get(&key).filter(is_valid) {
            return Some(Arc::clone(last.insert(Arc::clone(handle))));
        }
        // A JWT may have been cached for less than its lifetime.
        handles.remove(&key);
        let handle = self.issue(text, now, read)?;
        if handles.len() >= MAX_CACHED_PER_LOOP {
            handles.clear();
        }
        handles.insert(key, Arc::clone(&handle));
        Some(handle)
    }

    /// Like `find`, for a token that is not in the loop's cache.
    fn issue(
        &self,
        text: &[u8],
        now: u64,
        read: impl FnOnce() -> Option<(Token, Duration)>,
    ) -> Option<Arc<TokenHandle>> {
        let key = self.hasher.hash_one(text);
        let known = lock(&self.all).tokens.get(&key).filter(|token| token.is(text)).map(Arc::clone);
        let token = match known {
            Some(token) => self.renew(&token, now).then_some(token)?,
            None => {
                let (mut token, left) = read()?;
                // Share the user's login, so that a password change closes the streams of this token.
                token.login = lock(&self.all).login_of(Arc::clone(&token.login.user));
                token.expires_at.store(now + left.as_millis() as u64, Ordering::Relaxed);
                Arc::new(token)
            }
        };
        Some(Arc::new(TokenHandle(token)))
    }

    /// Whether the token is valid. Extends the lifetime of a simple token.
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

    pub(super) fn sweep(&self) {
        let now = self.millis((self.clock)());
        lock(&self.all).evict(now, self.max);
    }
}

impl Token {
    /// A JWT, which carries its user and auth revision.
    pub(super) fn signed(text: &[u8], user: &str, revision: u64) -> Token {
        let login = Arc::new(Login::new(user.into()));
        Token { text: text.into(), login, expires_at: AtomicU64::new(0), revision: Some(revision) }
    }

    fn is(&self, text: &[u8]) -> bool {
        // Use one optimization barrier at the end: `ct_eq` on slices makes a call for each byte.
        let differences = self.text.iter().zip(text).fold(0, |sum, (own, other)| sum | (own ^ other));
        self.text.len() == text.len() && bool::from(differences.ct_eq(&0))
    }
}

impl TokenTable {
    fn login_of(&mut self, user: Arc<str>) -> Arc<Login> {
        Arc::clone(self.logins.entry(Arc::clone(&user)).or_insert_with(|| Arc::new(Login::new(user))))
    }

    /// Removes expired tokens, and the least recently used ones if there are too many.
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
            // Requeue a token that was used since, unless too many were skipped.
            if expires_at > due.max(now)
                && !token.login.is_revoked()
                && !(is_full && used == MAX_EVICTION_SKIPS)
            {
                used += 1;
                self.expiry_queue.push_back((expires_at, key));
                continue;
            }
            // Invalidate it in the loops' caches too.
            token.expires_at.store(0, Ordering::Relaxed);
            self.tokens.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOP: LoopId = LoopId(0);

    struct Fixture {
        tokens: Tokens,
        now: Arc<Mutex<Instant>>,
    }

    fn fixture(max: usize) -> Fixture {
        let now = Arc::new(Mutex::new(Instant::now()));
        let time = Arc::clone(&now);
        let clock: Clock = Arc::new(move || *time.lock().unwrap());
        Fixture { tokens: Tokens { max, ..Tokens::new(Duration::from_secs(300), 2, clock) }, now }
    }

    impl Fixture {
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
        let Fixture { tokens, .. } = fixture(100);
        let read = || Some((Token::signed(b"signed", "alice", 1), Duration::from_secs(60)));
        let handle = tokens.find(b"signed", LOOP, Instant::now(), read).unwrap();
        tokens.revoke_user("bob");
        assert!(!handle.0.login.is_revoked());
        tokens.revoke_user("alice");
        assert!(handle.0.login.is_revoked());
    }

    #[test]
    fn s20_a_token_lives_as_long_as_it_is_used() {
        let fixture = fixture(100);
        fixture.tokens.assign("one.1", "alice".into());
        fixture.tokens.assign("two.2", "bob".into());
        for _ in 0..5 {
            fixture.handle(200);
            assert_eq!(fixture.user("one.1").as_deref(), Some("alice"));
        }
        assert_eq!(fixture.user("two.2"), None, "never used");
        assert_eq!(fixture.user_on(LoopId(1), "one.1").as_deref(), Some("alice"));
        assert_eq!([fixture.user("one.2"), fixture.user("one"), fixture.user("")], [None, None, None]);
        fixture.handle(301);
        assert_eq!([fixture.user("one.1"), fixture.user_on(LoopId(1), "one.1")], [None, None]);
        fixture.tokens.sweep();
        assert_eq!(lock(&fixture.tokens.all).tokens.len(), 0);
    }

    #[test]
    fn a_signed_token_is_verified_again_after_its_cache_time() {
        let fixture = fixture(100);
        let mut received = 0;
        for seconds in [0, 30, 31, 60] {
            fixture.handle(seconds);
            let now = *fixture.now.lock().unwrap();
            let read = || {
                received += 1;
                Some((Token::signed(b"a.b.c", "alice", 4), Duration::from_secs(60)))
            };
            assert!(fixture.tokens.find(b"a.b.c", LOOP, now, read).is_some(), "{seconds}");
        }
        assert_eq!(received, 2);
    }

    #[test]
    fn s20_a_revoked_token_is_invalid_on_every_loop() {
        let fixture = fixture(100);
        let both = |text| [fixture.user(text), fixture.user_on(LoopId(1), text)].map(|user| user.is_some());
        for (text, user) in [("a.1", "alice"), ("a.2", "alice"), ("b.1", "bob")] {
            fixture.tokens.assign(text, user.into());
            assert_eq!(both(text), [true, true]);
        }
        fixture.tokens.revoke_user("alice");
        assert_eq!([both("a.1"), both("a.2"), both("b.1")], [[false; 2], [false; 2], [true; 2]]);
        fixture.tokens.assign("a.3", "alice".into());
        assert_eq!(both("a.3"), [true; 2]);
        fixture.tokens.revoke_all();
        assert_eq!([both("a.3"), both("b.1")], [[false; 2], [false; 2]]);
    }

    /// This cannot happen in practice, because each token has its own index.
    #[test]
    fn s20_a_reassigned_token_belongs_to_the_second_user() {
        let fixture = fixture(100);
        for user in ["alice", "bob"] {
            fixture.tokens.assign("same.1", user.into());
        }
        assert_eq!(fixture.user("same.1").as_deref(), Some("bob"));
        fixture.handle(301);
        fixture.tokens.sweep();
        assert_eq!(lock(&fixture.tokens.all).tokens.len(), 0);
    }

    #[test]
    fn evicts_unused_tokens_first() {
        let fixture = fixture(10);
        fixture.tokens.assign("used", "alice".into());
        for number in 0..100 {
            fixture.handle(1);
            fixture.tokens.assign(&format!("idle.{number}"), "bob".into());
            assert_eq!(fixture.user("used").as_deref(), Some("alice"), "{number}");
            assert!(lock(&fixture.tokens.all).tokens.len() <= 10);
            assert!(lock(&fixture.tokens.all).expiry_queue.len() <= 10);
        }
        assert_eq!([fixture.user("idle.50"), fixture.user("idle.99")], [None, Some("bob".into())]);
    }
}
