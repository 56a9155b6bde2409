//! Hashes and verifies passwords on a thread pool, which leaves cores free for requests.
//!
//! bcrypt is slow by design. A password that was verified once is recognized by a fast keyed hash. That hash stays in
//! memory until the password changes, and each process generates its own key.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use api::Rejection;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use base::threads::{CoreCount, JobQueue};
use bcrypt::{BcryptError, Version};
use net::front::LogRateLimiter;
use net::front::grpc::{self, Code, Status};
use state::auth::{AuthPolicy, User};
use state::lease::Clock;

use super::login_limiter::{LoginAttempt, LoginDecision, LoginLimiter, LoginWaiter};

/// bcrypt ignores bytes beyond this length, so longer passwords are rejected, as in etcd.
const MAX_PASSWORD_BYTES: usize = 72;

/// Validates a new password. This happens before authorization.
pub(crate) fn check_password(password: &str) -> Result<(), Status> {
    if password.len() > MAX_PASSWORD_BYTES { Err(TOO_LONG) } else { Ok(()) }
}

const TOO_LONG: Status = Status::fixed(Code::Unknown, "bcrypt: password length exceeds 72 bytes");

/// The name of an unknown user is truncated to this length for logging.
const MAX_UNKNOWN_NAME_CHARS: usize = 64;

/// The part of an unknown user's name that may be logged. With both `--user NAME:PASSWORD` and `--password`, etcdctl
/// sends all of the first as the name.
pub(crate) fn without_password(name: &str) -> &str {
    name.split_once(':').map_or(name, |(name, _)| name)
}

/// A hash in bcrypt's format, whose salt and digest are zeros. A comparison with it takes as long as with any other.
fn dummy_hash(cost: u32) -> String {
    const SALT_AND_DIGEST_CHARS: usize = 53;
    format!("$2a${cost:02}${}", ".".repeat(SALT_AND_DIGEST_CHARS))
}

pub(crate) struct LoginRequest {
    user: Option<Arc<User>>,
    password: Box<[u8]>,
    attempt: LoginAttempt,
}

impl LoginRequest {
    /// The user name; truncated if the user does not exist.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.attempt.user
    }

    /// See [`User::password_id`].
    pub(crate) fn password_id(&self) -> u64 {
        self.user.as_ref().map_or(0, |user| user.password_id())
    }

    /// The error for a wrong password.
    fn failure(&self) -> Status {
        let has_none = self.user.as_ref().is_some_and(|user| user.has_no_password());
        if has_none { Rejection::NoPasswordUser.into() } else { grpc::AUTH_FAILED }
    }

    fn log_failure(&self, suppressed: Option<u32>) {
        let LoginAttempt { user, from, .. } = &self.attempt;
        let from = from.map(|from| from.to_string()).unwrap_or_default();
        tracing::warn!(
            user = if self.user.is_some() { &**user } else { without_password(user) },
            error = %self.failure().message,
            "remote-addr" = from,
            untold = suppressed,
            "invalid authentication was requested"
        );
    }
}

pub(crate) struct Passwords {
    cost: u32,
    clock: Clock,
    limiter: LoginLimiter,
    repeated_failures: LogRateLimiter,
    key: hmac::Key,
    /// The hash to compare with if the user does not exist.
    dummy_hash: String,
    pub(crate) threads: PasswordQueue,
    /// A separate queue, so that signing a token does not wait behind hashes.
    pub(crate) signers: PasswordQueue,
    compared: AtomicU64,
    rejected: AtomicU64,
}

impl Passwords {
    pub(super) fn new(cost: u32, cores: CoreCount, clock: Clock) -> Passwords {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Passwords {
            cost,
            clock,
            limiter: LoginLimiter::default(),
            repeated_failures: LogRateLimiter::default(),
            key: key.expect("the system provides random bytes"),
            dummy_hash: dummy_hash(cost),
            threads: PasswordQueue::new(cores.half()),
            signers: PasswordQueue::new(cores.half()),
            compared: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        }
    }

    /// Drops the queued jobs, and waits for the running ones.
    pub(crate) fn join_threads(&self) {
        self.threads.join();
        self.signers.join();
    }

    pub(crate) fn compared(&self) -> u64 {
        self.compared.load(Ordering::Relaxed)
    }

    /// The number of logins rejected by the rate limit.
    pub(crate) fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    pub(crate) fn login(
        &self,
        policy: &AuthPolicy,
        name: &str,
        password: &str,
        from: Option<IpAddr>,
    ) -> LoginRequest {
        let user = policy.user(name).map(Arc::clone);
        // bcrypt ignores the rest.
        let password = &password.as_bytes()[..password.len().min(MAX_PASSWORD_BYTES)];
        let mut fingerprint = hmac::Context::with_key(&self.key);
        fingerprint.update(&user.as_ref().map_or(0, |user| user.password_id()).to_be_bytes());
        fingerprint.update(&name.len().to_be_bytes());
        fingerprint.update(name.as_bytes());
        fingerprint.update(password);
        let fingerprint = fingerprint.sign().as_ref().try_into().expect("SHA-256 has 32 bytes");
        let known_as = match &user {
            Some(_) => policy.name(name),
            None => name.chars().take(MAX_UNKNOWN_NAME_CHARS).collect::<String>().into(),
        };
        LoginRequest {
            user,
            password: password.into(),
            attempt: LoginAttempt { user: known_as, from, fingerprint },
        }
    }

    /// Rejects a password that has failed before, without a comparison and without using the budget of failures.
    pub(crate) fn reject_repeated_failure(&self, login: &LoginRequest) -> Result<(), Status> {
        let now = (self.clock)();
        if !self.limiter.is_repeated_failure(&login.attempt, now) {
            return Ok(());
        }
        if let Some(suppressed) = self.repeated_failures.allow_line(now) {
            login.log_failure(Some(suppressed).filter(|suppressed| *suppressed > 0));
        }
        Err(login.failure())
    }

    /// Whether this password was verified before, and the cache is enabled for the source address.
    pub(crate) fn is_cached(&self, login: &LoginRequest) -> bool {
        let user = login.user.as_ref().filter(|user| !user.has_no_password());
        user.is_some_and(|user| user.cache().accepts(&login.attempt, (self.clock)()))
    }

    /// Applies the rate limit to a login that is not cached. After `First`, call `verify` or `abandon`.
    pub(crate) fn begin(&self, login: &LoginRequest, waiting: LoginWaiter) -> LoginDecision {
        let decision = self.limiter.begin(&login.attempt, waiting, (self.clock)());
        self.rejected.fetch_add((decision == LoginDecision::Rejected).into(), Ordering::Relaxed);
        decision
    }

    /// Verifies the password, which is slow. Returns the result and all its waiters.
    pub(crate) fn verify(&self, login: &LoginRequest) -> (Result<(), Status>, Vec<LoginWaiter>) {
        if self.limiter.is_exhausted(&login.attempt, (self.clock)()) {
            let all = self.abandon(login);
            self.rejected.fetch_add(all.len() as u64, Ordering::Relaxed);
            return (Err(grpc::REQUEST_TOO_MANY_REQUESTS), all);
        }
        if self.matches_hash(login) {
            return (Ok(()), self.limiter.end(&login.attempt, None));
        }
        login.log_failure(None);
        (Err(login.failure()), self.limiter.end(&login.attempt, Some((self.clock)())))
    }

    /// Ends an attempt without a result. Returns all its waiters.
    pub(crate) fn abandon(&self, login: &LoginRequest) -> Vec<LoginWaiter> {
        self.limiter.end(&login.attempt, None)
    }

    /// Ends an attempt if all its calls are canceled, and returns whether it has.
    pub(crate) fn end_if_canceled(&self, login: &LoginRequest) -> bool {
        self.limiter.end_if_canceled(&login.attempt)
    }

    /// Removes expired failures. Call it periodically.
    pub(super) fn sweep(&self) {
        self.limiter.sweep((self.clock)());
    }

    /// Compares the password with the user's hash. It takes equally long for an unknown user.
    fn matches_hash(&self, login: &LoginRequest) -> bool {
        let user = login.user.as_ref().filter(|user| !user.has_no_password());
        let hash = user.and_then(|user| std::str::from_utf8(&user.record.password).ok());
        let hash = hash.filter(|hash| !hash.is_empty());
        self.compared.fetch_add(1, Ordering::Relaxed);
        let is_match = bcrypt::verify(&login.password, hash.unwrap_or(&self.dummy_hash)).unwrap_or(false);
        let Some(user) = user.filter(|_| hash.is_some() && is_match) else { return false };
        user.cache().learn(&login.attempt);
        true
    }

    pub(crate) fn hash(&self, password: &str) -> Result<String, Status> {
        check_password(password)?;
        let hashed = bcrypt::hash_with_result(password, self.cost);
        let unhashed = |error: BcryptError| Status::new(Code::Unknown, format!("bcrypt: {error}"));
        Ok(hashed.map_err(unhashed)?.format_for_version(Version::TwoA))
    }
}

/// A job is rejected if its estimated wait exceeds this, because its caller would time out first.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The maximum queue length, even if jobs are fast.
const MAX_WAITING: usize = 16 << 10;

/// A flood of logins must leave threads of the shared pool for its other users.
const MAX_RUNNING: usize = 16;

/// Bounds the password hashes and signatures that run, and those that wait.
pub(crate) struct PasswordQueue {
    jobs: JobQueue,
    max_running: usize,
    /// How long the last job took.
    took_us: Arc<AtomicU64>,
}

impl PasswordQueue {
    pub(super) fn new(cores: usize) -> PasswordQueue {
        let max_running = cores.min(MAX_RUNNING);
        PasswordQueue {
            jobs: JobQueue::new(base::threads::io(), max_running),
            max_running,
            took_us: Arc::default(),
        }
    }

    pub(crate) fn max_threads(&self) -> usize {
        self.max_running
    }

    /// Queues `job`, and skips it if `is_abandoned` in its turn. Returns false immediately if the queue is full.
    pub(crate) fn run(
        &self,
        is_abandoned: impl FnOnce() -> bool + Send + 'static,
        job: impl FnOnce() + Send + 'static,
    ) -> bool {
        let (before, took_us) = (self.jobs.waiting(), Arc::clone(&self.took_us));
        let took = Duration::from_micros(took_us.load(Ordering::Relaxed));
        if before >= MAX_WAITING || took * (before / self.max_running) as u32 > MAX_WAIT {
            return false;
        }
        self.jobs.run(move || {
            // A skipped job says nothing about the time that the others take.
            if is_abandoned() {
                return;
            }
            let started = Instant::now();
            job();
            took_us.store(started.elapsed().as_micros() as u64, Ordering::Relaxed);
        });
        true
    }

    /// Drops the waiting jobs, and waits for the running ones.
    pub(super) fn join(&self) {
        self.jobs.clear();
        self.jobs.join();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};
    use std::time::Instant;

    use api::authpb;
    use bytes::Bytes;
    use net::front::grpc::Cancellation;

    use super::*;

    fn passwords() -> Passwords {
        Passwords::new(4, CoreCount::new(4).unwrap(), Arc::new(Instant::now))
    }

    fn record(password: impl Into<Bytes>) -> authpb::User {
        authpb::User { name: "alice".into(), password: password.into(), ..authpb::User::default() }
    }

    /// A policy in which alice is the only user.
    fn alice(user: User) -> AuthPolicy {
        let mut policy = AuthPolicy::default();
        policy.users.insert("alice".into(), Arc::new(user));
        policy
    }

    fn login(passwords: &Passwords, policy: &AuthPolicy, password: &str) -> LoginRequest {
        passwords.login(policy, "alice", password, None)
    }

    fn is_cached(passwords: &Passwords, policy: &AuthPolicy, password: &str) -> bool {
        passwords.is_cached(&login(passwords, policy, password))
    }

    fn check(passwords: &Passwords, policy: &AuthPolicy, password: &str) -> Result<(), Status> {
        let (login, now) = (login(passwords, policy, password), Instant::now());
        let waiting = LoginWaiter { cancellation: Cancellation::default(), since: now };
        assert_eq!(passwords.begin(&login, waiting), LoginDecision::First);
        let (result, all) = passwords.verify(&login);
        assert_eq!(all.len(), 1);
        result
    }

    #[test]
    fn a_password_is_cached_until_it_changes() {
        let passwords = passwords();
        let hashed = |password| User::new(record(passwords.hash(password).unwrap()));
        let policy = alice(hashed("right"));
        assert!(!is_cached(&passwords, &policy, "right"));
        assert_eq!(check(&passwords, &policy, "wrong"), Err(grpc::AUTH_FAILED));
        assert!(!is_cached(&passwords, &policy, "wrong"));
        assert_eq!(check(&passwords, &policy, "right"), Ok(()));
        assert!(is_cached(&passwords, &policy, "right"));
        let user = policy.user("alice").unwrap();
        assert!(is_cached(&passwords, &alice(user.with_roles(vec!["r".into()])), "right"));
        assert!(!is_cached(&passwords, &policy, "wrong"));
        let changed = alice(hashed("new"));
        assert!(!is_cached(&passwords, &changed, "right"));
        assert_eq!(check(&passwords, &changed, "right"), Err(grpc::AUTH_FAILED));
        assert_ne!(changed.user("alice").unwrap().password_id(), user.password_id());
    }

    /// A hash with the member's cost would take days.
    #[test]
    fn the_first_login_hashes_only_with_the_users_cost() {
        let policy = alice(User::new(record(passwords().hash("right").unwrap())));
        let (done, result) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let passwords = Passwords::new(31, CoreCount::new(4).unwrap(), Arc::new(Instant::now));
            done.send(check(&passwords, &policy, "right"))
        });
        assert_eq!(result.recv_timeout(harness::test_support::TIMEOUT), Ok(Ok(())));
    }

    /// A malformed hash would be rejected at once, and the time would show that the user does not exist.
    #[test]
    fn an_unknown_user_costs_a_hash_with_the_members_cost() {
        for cost in [4, 10, 31] {
            assert_eq!(dummy_hash(cost).parse::<bcrypt::HashParts>().unwrap().get_cost(), cost);
        }
    }

    #[test]
    fn tokens_are_signed_while_all_threads_hash() {
        let (passwords, hashing) = (passwords(), Arc::new(Mutex::new(())));
        let _held = hashing.lock().unwrap();
        for _ in 0..passwords.threads.max_threads() {
            let hashing = Arc::clone(&hashing);
            assert!(passwords.threads.run(|| false, move || drop(hashing.lock())));
        }
        let (signed, received) = std::sync::mpsc::channel();
        assert!(passwords.signers.run(|| false, move || signed.send(()).unwrap()));
        received.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
    }

    /// The format of Go's bcrypt library.
    #[test]
    fn hashes_are_etcds() {
        let passwords = passwords();
        assert!(passwords.hash("p").unwrap().starts_with("$2a$04$"));
        assert_eq!(passwords.hash(&"p".repeat(73)), Err(TOO_LONG));
        let longest = "p".repeat(72);
        let policy = alice(User::new(record(passwords.hash(&longest).unwrap())));
        assert_eq!(check(&passwords, &policy, &longest), Ok(()));
        assert_eq!(check(&passwords, &policy, &longest[1..]), Err(grpc::AUTH_FAILED));
        // Made by golang.org/x/crypto/bcrypt.
        let stored = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert_eq!(check(&passwords, &alice(User::new(record(stored))), "allmine"), Ok(()));
    }

    #[test]
    fn rejects_unknown_and_passwordless_users() {
        let passwords = passwords();
        assert_eq!(check(&passwords, &AuthPolicy::default(), ""), Err(grpc::AUTH_FAILED));
        assert_eq!(check(&passwords, &alice(User::new(record(""))), ""), Err(grpc::AUTH_FAILED));
        let options = Some(authpb::UserAddOptions { no_password: true });
        let left_over = authpb::User { options, ..record(passwords.hash("left over").unwrap()) };
        assert_eq!(
            check(&passwords, &alice(User::new(left_over)), "left over"),
            Err(Rejection::NoPasswordUser.into())
        );
    }

    #[test]
    fn a_full_queue_rejects_immediately() {
        let threads = PasswordQueue::new(1);
        let (open, gate) = mpsc::channel::<()>();
        let (sender, done) = mpsc::channel();
        assert!(threads.run(|| false, move || gate.recv().unwrap()));
        let jobs = (0..=MAX_WAITING + 1).map(|number| {
            let sender = sender.clone();
            threads.run(|| false, move || sender.send(number).unwrap())
        });
        let taken = jobs.take_while(|taken| *taken).count();
        assert!((MAX_WAITING - 1..=MAX_WAITING + 1).contains(&taken), "{taken}");
        open.send(()).unwrap();
        assert!(done.iter().take(taken).eq(0..taken), "in order, every one");
    }
}
