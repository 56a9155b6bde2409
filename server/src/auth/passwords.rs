//! Passwords: hashed and checked on threads of their own, as many at a time as leave room for everything else.
//!
//! A hash is made to be slow. Whoever has logged in before is known again by a fast one, which is kept in memory only and
//! as long as the password stands; its key is made anew by each process.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bcrypt::{BcryptError, Version};
use front::grpc::{self, Code, Status};
use ring::hmac;
use ring::rand::SystemRandom;

use super::guesses::{Guess, Guesses, Turn, Waiting};
use super::rules::{Rules, User};
use super::shortcut::Shortcut;
use super::threads::Threads;
use crate::lease::Clock;

/// Longest password that the hash can tell from others, as in etcd.
const MOST_PASSWORD_BYTES: usize = 72;

/// What is refused of a new password before anybody asks who wants it.
pub(crate) fn check_password(password: &str) -> Result<(), Status> {
    if password.len() > MOST_PASSWORD_BYTES { Err(TOO_LONG) } else { Ok(()) }
}

const TOO_LONG: Status = Status::fixed(Code::Unknown, "bcrypt: password length exceeds 72 bytes");

/// What somebody hears who logs in as a user without a password, and whoever sets one with a hash that is none.
pub(super) const NO_PASSWORD_USER: Status =
    Status::fixed(Code::Unknown, "auth: authentication failed, password was given for no password user");

/// So much of a name that nobody has is written into the log.
const MOST_UNKNOWN_LETTERS: usize = 64;

/// What is remembered of one password of one user.
#[derive(Debug)]
pub(super) struct Remembered {
    /// No other password of this process has it.
    number: u64,
    shortcut: Mutex<Shortcut>,
}

impl Default for Remembered {
    fn default() -> Remembered {
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        Remembered { number: NUMBERS.fetch_add(1, Ordering::Relaxed), shortcut: Mutex::default() }
    }
}

impl User {
    /// Names the password that the user has now.
    pub(crate) fn password_number(&self) -> u64 {
        self.remembered.number
    }

    fn shortcut(&self) -> MutexGuard<'_, Shortcut> {
        self.remembered.shortcut.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Who somebody says they are, and the password that is to prove it.
pub(crate) struct Claim {
    user: Option<Arc<User>>,
    password: Box<[u8]>,
    guess: Guess,
}

impl Claim {
    /// Whose name it is. Cut short if it is nobody's.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.guess.user
    }

    /// See [`User::password_number`].
    pub(crate) fn password_number(&self) -> u64 {
        self.user.as_ref().map_or(0, |user| user.password_number())
    }
}

/// Hashes, and who asks for them.
pub(crate) struct Passwords {
    cost: u32,
    clock: Clock,
    guesses: Guesses,
    key: hmac::Key,
    /// What the password of somebody who doesn't exist is compared with.
    nobody: OnceLock<String>,
    threads: Threads,
    signers: Threads,
    compared: AtomicU64,
    refused: AtomicU64,
}

impl Passwords {
    pub(super) fn new(cost: u32, clock: Clock) -> Passwords {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Passwords {
            cost,
            clock,
            guesses: Guesses::default(),
            key: key.expect("the system has random numbers"),
            nobody: OnceLock::new(),
            threads: Threads::default(),
            signers: Threads::default(),
            compared: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        }
    }

    /// Runs `job` on a thread for what takes long. False, at once, where too many wait for one.
    pub(crate) fn run(&self, job: impl FnOnce() + Send + 'static) -> bool {
        self.threads.run(job)
    }

    /// As `run`, for signing a token, which does not wait behind hashes.
    pub(crate) fn run_signing(&self, job: impl FnOnce() + Send + 'static) -> bool {
        self.signers.run(job)
    }

    /// Passwords that were compared with a hash.
    pub(crate) fn compared(&self) -> u64 {
        self.compared.load(Ordering::Relaxed)
    }

    /// Logins that were refused because of wrong ones before.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// What somebody claims who asks from an address.
    pub(crate) fn claim(&self, rules: &Rules, name: &str, password: &str, from: Option<IpAddr>) -> Claim {
        let user = rules.user(name).map(Arc::clone);
        // All that the hash looks at.
        let password = &password.as_bytes()[..password.len().min(MOST_PASSWORD_BYTES)];
        let mut seal = hmac::Context::with_key(&self.key);
        seal.update(&user.as_ref().map_or(0, |user| user.password_number()).to_be_bytes());
        seal.update(&name.len().to_be_bytes());
        seal.update(name.as_bytes());
        seal.update(password);
        let seal = seal.sign().as_ref().try_into().expect("SHA-256 has 32 bytes");
        let known_as = match &user {
            Some(_) => rules.name(name),
            None => name.chars().take(MOST_UNKNOWN_LETTERS).collect::<String>().into(),
        };
        Claim { user, password: password.into(), guess: Guess { user: known_as, from, seal } }
    }

    /// Whether this user has logged in with this password before, and nobody is guessing from there.
    pub(crate) fn knows(&self, claim: &Claim) -> bool {
        let user = claim.user.as_ref().filter(|user| !user.has_no_password());
        user.is_some_and(|user| user.shortcut().lets_in(&claim.guess, (self.clock)()))
    }

    /// Whether a claim that isn't known to be right may be looked at. If so, `settle` or `give_up` has to follow the first.
    pub(crate) fn begin(&self, claim: &Claim, waiting: Waiting) -> Turn {
        let turn = self.guesses.begin(&claim.guess, waiting, (self.clock)());
        self.refused.fetch_add((turn == Turn::Refused).into(), Ordering::Relaxed);
        turn
    }

    /// Looks at a claim, which takes its time. Returns the verdict, and all who wait for it.
    pub(crate) fn settle(&self, claim: &Claim) -> (Result<(), Status>, Vec<Waiting>) {
        if self.guesses.is_late(&claim.guess, (self.clock)()) {
            let all = self.give_up(claim);
            self.refused.fetch_add(all.len() as u64, Ordering::Relaxed);
            return (Err(grpc::REQUEST_TOO_MANY_REQUESTS), all);
        }
        if self.is_right(claim) {
            return (Ok(()), self.guesses.end(&claim.guess, None));
        }
        let Guess { user, from, .. } = &claim.guess;
        let from = from.map(|from| from.to_string()).unwrap_or_default();
        tracing::warn!(user = &**user, "remote-addr" = from, "invalid authentication was requested");
        let has_none = claim.user.as_ref().is_some_and(|user| user.has_no_password());
        let verdict = if has_none { NO_PASSWORD_USER } else { grpc::AUTH_FAILED };
        (Err(verdict), self.guesses.end(&claim.guess, Some((self.clock)())))
    }

    /// There will be no verdict. Returns all who wait for it.
    pub(crate) fn give_up(&self, claim: &Claim) -> Vec<Waiting> {
        self.guesses.end(&claim.guess, None)
    }

    /// Forgets wrong guesses that are forgiven, now and then.
    pub(super) fn sweep(&self) {
        self.guesses.sweep((self.clock)());
    }

    /// Compares with the user's hash; where there is no user it takes as long.
    fn is_right(&self, claim: &Claim) -> bool {
        let nobody = self.nobody.get_or_init(|| self.hash("").unwrap_or_default());
        let user = claim.user.as_ref().filter(|user| !user.has_no_password());
        let hash = user.and_then(|user| std::str::from_utf8(&user.record.password).ok());
        let hash = hash.filter(|hash| !hash.is_empty());
        self.compared.fetch_add(1, Ordering::Relaxed);
        let is_alike = bcrypt::verify(&claim.password, hash.unwrap_or(nobody)).unwrap_or(false);
        let Some(user) = user.filter(|_| hash.is_some() && is_alike) else { return false };
        user.shortcut().learn(&claim.guess);
        true
    }

    /// The hash that is stored for a password.
    pub(crate) fn hash(&self, password: &str) -> Result<String, Status> {
        check_password(password)?;
        let hashed = bcrypt::hash_with_result(password, self.cost);
        let unhashed = |error: BcryptError| Status::new(Code::Unknown, format!("bcrypt: {error}"));
        Ok(hashed.map_err(unhashed)?.format_for_version(Version::TwoA))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use api::authpb;
    use bytes::Bytes;
    use front::grpc::CallId;

    use super::*;

    fn passwords() -> Passwords {
        Passwords::new(4, Arc::new(Instant::now))
    }

    fn record(password: impl Into<Bytes>) -> authpb::User {
        authpb::User { name: "alice".into(), password: password.into(), ..authpb::User::default() }
    }

    /// The rules where alice is the only user.
    fn alice(user: User) -> Rules {
        let mut rules = Rules::default();
        rules.users.insert("alice".into(), Arc::new(user));
        rules
    }

    fn claim(passwords: &Passwords, rules: &Rules, password: &str) -> Claim {
        passwords.claim(rules, "alice", password, None)
    }

    fn knows(passwords: &Passwords, rules: &Rules, password: &str) -> bool {
        passwords.knows(&claim(passwords, rules, password))
    }

    fn check(passwords: &Passwords, rules: &Rules, password: &str) -> Result<(), Status> {
        let (claim, now) = (claim(passwords, rules, password), Instant::now());
        let waiting = Waiting { call: CallId::nobody(), since: now };
        assert_eq!(passwords.begin(&claim, waiting), Turn::First);
        let (verdict, all) = passwords.settle(&claim);
        assert_eq!(all, [waiting]);
        verdict
    }

    #[test]
    fn a_password_is_known_again_until_it_changes() {
        let passwords = passwords();
        let hashed = |password| User::new(record(passwords.hash(password).unwrap()));
        let rules = alice(hashed("right"));
        assert!(!knows(&passwords, &rules, "right"));
        assert_eq!(check(&passwords, &rules, "wrong"), Err(grpc::AUTH_FAILED));
        assert!(!knows(&passwords, &rules, "wrong"));
        assert_eq!(check(&passwords, &rules, "right"), Ok(()));
        assert!(knows(&passwords, &rules, "right"));
        let user = rules.user("alice").unwrap();
        assert!(knows(&passwords, &alice(user.with_roles(vec!["r".into()])), "right"));
        assert!(!knows(&passwords, &rules, "wrong"));
        let changed = alice(hashed("new"));
        assert!(!knows(&passwords, &changed, "right"));
        assert_eq!(check(&passwords, &changed, "right"), Err(grpc::AUTH_FAILED));
        assert_ne!(changed.user("alice").unwrap().password_number(), user.password_number());
    }

    #[test]
    fn tokens_are_signed_while_all_threads_hash() {
        let (passwords, hashing) = (passwords(), Arc::new(Mutex::new(())));
        let _held = hashing.lock().unwrap();
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            let hashing = Arc::clone(&hashing);
            assert!(passwords.run(move || drop(hashing.lock())));
        }
        let (signed, heard) = std::sync::mpsc::channel();
        assert!(passwords.run_signing(move || signed.send(()).unwrap()));
        heard.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
    }

    /// As Go's library writes and reads them.
    #[test]
    fn hashes_are_etcds() {
        let passwords = passwords();
        assert!(passwords.hash("p").unwrap().starts_with("$2a$04$"));
        assert_eq!(passwords.hash(&"p".repeat(73)), Err(TOO_LONG));
        let longest = "p".repeat(72);
        let rules = alice(User::new(record(passwords.hash(&longest).unwrap())));
        assert_eq!(check(&passwords, &rules, &longest), Ok(()));
        assert_eq!(check(&passwords, &rules, &longest[1..]), Err(grpc::AUTH_FAILED));
        // Made by golang.org/x/crypto/bcrypt.
        let stored = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert_eq!(check(&passwords, &alice(User::new(record(stored))), "allmine"), Ok(()));
    }

    #[test]
    fn who_is_not_there_or_has_none_never_gets_in() {
        let passwords = passwords();
        assert_eq!(check(&passwords, &Rules::default(), ""), Err(grpc::AUTH_FAILED));
        assert_eq!(check(&passwords, &alice(User::new(record(""))), ""), Err(grpc::AUTH_FAILED));
        let options = Some(authpb::UserAddOptions { no_password: true });
        let left_over = authpb::User { options, ..record(passwords.hash("left over").unwrap()) };
        assert_eq!(check(&passwords, &alice(User::new(left_over)), "left over"), Err(NO_PASSWORD_USER));
    }
}
