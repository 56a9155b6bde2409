//! Identifies the caller of a request by token or certificate, and authorizes the request.

use std::cell::LazyCell;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use aws_lc_rs::rand::SystemRandom;
use base::threads::CoreCount;
use engine::{KeyRange, Reader, View};
use features::limiter::limit_roles;
use net::front::LogRateLimiter;
use net::front::grpc::{self, Call, Metadata, Status};
use net::front::loops::LoopId;
use state::auth::{Access, AuthPolicy, Principal, ROOT};
use state::kv::Header;
use state::lease::Clock;
use tokio::sync::Notify;

use super::jwt::{Jwt, KeyError};
use super::passwords::Passwords;
use super::tokens::{TokenHandle, Tokens};
use crate::config::{Auth, AuthTokens};
use crate::kv::Failure;

/// The random letters before a token's index: 136 bits.
const PREFIX_LETTERS: usize = 24;

/// The length of etcd's prefix. A shorter one could be guessed.
const MIN_LETTERS: usize = 16;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Authenticates and authorizes requests on any thread. Apply publishes the policy, and a request reads it through an
/// atomic pointer.
pub(crate) struct Authorizer {
    is_on: AtomicBool,
    revocations: AtomicU64,
    /// The policy's auth revision. It is stored first, so it never lags behind the policy.
    revision: AtomicU64,
    policy: ArcSwap<AuthPolicy>,
    kind: Kind,
    tokens: Tokens,
    rejections: LogRateLimiter,
    pub(crate) passwords: Passwords,
    /// Notified after the roles that store limits have changed.
    pub(crate) limits_changed: Notify,
}

enum Kind {
    Simple,
    Jwt(Box<Jwt>),
    /// Logins fail, and no token is valid.
    None,
}

/// The token and certificate name that came with a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Credentials<'a> {
    metadata: &'a Metadata,
    common_name: Option<&'a str>,
    at: LoopId,
    now: Instant,
}

impl<'a> Credentials<'a> {
    /// The credentials of a call.
    pub(crate) fn of(call: &Call<'a>) -> Credentials<'a> {
        let Call { metadata, common_name, id, now, .. } = *call;
        Credentials { metadata, common_name, at: id.loop_id(), now }
    }

    /// Credentials for requests made on behalf of `metadata`.
    pub(crate) fn new(
        metadata: &'a Metadata,
        common_name: Option<&'a str>,
        at: LoopId,
        now: Instant,
    ) -> Credentials<'a> {
        Credentials { metadata, common_name, at, now }
    }
}

/// An admitted caller. Anonymous if the request needed no authorization.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller(Option<Identified>);

#[derive(Clone, Debug)]
struct Identified {
    by: Evidence,
    revision: u64,
}

#[derive(Clone, Debug)]
enum Evidence {
    Token(Arc<TokenHandle>),
    /// The common name of a certificate, or root for the member itself.
    Name(Arc<str>),
    /// The caller presented no credentials, which is enough for an empty transaction.
    Nothing,
}

impl Caller {
    fn principal(&self) -> Principal<'_> {
        let Some(Identified { by, revision }) = &self.0 else { return Principal::default() };
        let name = match by {
            Evidence::Token(handle) => &handle.0.login.user,
            Evidence::Name(name) => name,
            Evidence::Nothing => return Principal::default(),
        };
        Principal { name, revision: *revision }
    }

    /// Empty for an anonymous caller.
    pub(crate) fn name(&self) -> &str {
        self.principal().name
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.0.as_ref().is_some_and(|known| !matches!(known.by, Evidence::Nothing))
    }

    pub(crate) fn header(&self, id: u64) -> Header<'_> {
        let Principal { name, revision } = self.principal();
        Header { id, username: name, auth_revision: revision }
    }
}

impl Authorizer {
    /// Loads the JWT keys, if any. Authentication is disabled until a policy is published.
    pub(crate) fn new(
        config: &Auth,
        loops: usize,
        cores: CoreCount,
        clock: Clock,
    ) -> Result<Authorizer, KeyError> {
        let kind = match &config.tokens {
            AuthTokens::Simple => Kind::Simple,
            AuthTokens::Jwt(options) => Kind::Jwt(Box::new(Jwt::open(options)?)),
            AuthTokens::None => Kind::None,
        };
        Ok(Authorizer {
            is_on: AtomicBool::new(false),
            revocations: AtomicU64::new(0),
            revision: AtomicU64::new(AuthPolicy::default().revision),
            policy: ArcSwap::default(),
            kind,
            rejections: LogRateLimiter::default(),
            tokens: Tokens::new(config.token_ttl, loops, Arc::clone(&clock)),
            passwords: Passwords::new(config.bcrypt_cost, cores, clock),
            limits_changed: Notify::new(),
        })
    }

    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    pub(crate) fn policy(&self) -> Arc<AuthPolicy> {
        self.policy.load_full()
    }

    /// Publishes a policy. Returns true if a permission may have been revoked, so that open streams must be authorized
    /// again.
    pub(crate) fn publish(&self, policy: Arc<AuthPolicy>) -> bool {
        let (is_on, revocations) = (policy.enabled, policy.revocations);
        self.revision.store(policy.revision, Ordering::Release);
        let previous = self.policy.swap(Arc::clone(&policy));
        self.is_on.store(is_on, Ordering::Release);
        if limit_roles(&previous).ne(limit_roles(&policy)) {
            self.limits_changed.notify_one();
        }
        self.revocations.swap(revocations, Ordering::Release) != revocations
    }

    /// A counter that changes whenever a permission may have been revoked.
    pub(crate) fn revocations(&self) -> u64 {
        self.revocations.load(Ordering::Acquire)
    }

    pub(crate) fn admit(
        &self,
        credentials: Credentials<'_>,
        access: Access<'_>,
        reader: &Reader,
    ) -> Result<Caller, Failure> {
        self.admit_in_view(credentials, access, &LazyCell::new(|| reader.view()))
    }

    /// Only a request that involves a lease dereferences `view`.
    pub(crate) fn admit_in_view(
        &self,
        credentials: Credentials<'_>,
        access: Access<'_>,
        view: &dyn Deref<Target = View>,
    ) -> Result<Caller, Failure> {
        if !self.is_on.load(Ordering::Acquire) || matches!(access, Access::Open) {
            return Ok(Caller::default());
        }
        let policy = self.policy.load();
        let caller = self.identify(&policy, credentials)?;
        policy.authorize(caller.principal(), access, &|| view.contents())?;
        Ok(caller)
    }

    /// `None` if authentication is disabled, or the token is invalid.
    pub(crate) fn caller(&self, credentials: Credentials<'_>) -> Option<Caller> {
        self.is_enabled().then(|| self.identify(&self.policy.load(), credentials).ok())?
    }

    /// Logs a final rejection by `admit`, with a rate limit.
    pub(crate) fn log_denial(
        &self,
        credentials: Credentials<'_>,
        method: &str,
        from: Option<IpAddr>,
        why: &Status,
    ) {
        let Some(suppressed) = self.rejections.allow_line(credentials.now) else { return };
        let caller = self.identify(&self.policy.load(), credentials).unwrap_or_default();
        let remote_addr = from.map(|from| from.to_string()).unwrap_or_default();
        let cause = why.message.trim_start_matches("etcdserver: ");
        tracing::warn!(user = caller.principal().name, method, remote_addr, untold = suppressed, "{cause}");
    }

    /// Whether an admitted caller still has a permission. A token that has expired since is still accepted, but a
    /// revoked one is not.
    pub(crate) fn recheck(
        &self,
        caller: &Caller,
        access: Access<'_>,
        reader: &Reader,
    ) -> Result<(), Failure> {
        let policy = self.policy.load();
        if !policy.enabled {
            return Ok(());
        }
        if matches!(&caller.0, Some(Identified { by: Evidence::Token(handle), .. }) if handle.0.login.is_revoked())
        {
            return Err(grpc::INVALID_AUTH_TOKEN.into());
        }
        let principal = caller.principal();
        let principal = if principal == Principal::default() {
            principal
        } else {
            Principal { revision: policy.revision, ..principal }
        };
        let view = reader.view();
        Ok(policy.authorize(principal, access, &|| view.contents())?)
    }

    /// The keys that an admitted caller may read, as disjoint ranges in order. `None` if it has the role root.
    pub(crate) fn readable(&self, caller: &Caller) -> Result<Option<Vec<KeyRange>>, Status> {
        Ok(self.policy.load().readable(caller.principal())?)
    }

    /// Call this when a read's response is ready: the data may be newer than the policy that allowed the read.
    #[inline]
    pub(crate) fn confirm(&self, caller: &Caller) -> Result<(), Status> {
        match &caller.0 {
            Some(Identified { by: Evidence::Nothing, .. }) => Ok(()),
            Some(known) if known.revision != self.revision.load(Ordering::Acquire) => {
                Err(grpc::AUTH_OLD_REVISION)
            }
            // The request was admitted before this member had applied the enabling of authentication.
            None if self.is_on.load(Ordering::Acquire) => Err(grpc::USER_EMPTY),
            _ => Ok(()),
        }
    }

    /// The caller of the member's own proposals: root if authentication is enabled, otherwise anonymous.
    pub(crate) fn internal_caller(&self) -> Caller {
        if !self.is_on.load(Ordering::Acquire) {
            return Caller::default();
        }
        let policy = self.policy.load();
        Caller(Some(Identified { by: Evidence::Name(policy.name(ROOT)), revision: policy.revision }))
    }

    /// Identifies the caller by token, or by certificate if there is no token.
    fn identify(&self, policy: &AuthPolicy, credentials: Credentials<'_>) -> Result<Caller, Status> {
        let Credentials { metadata, common_name, at, now } = credentials;
        if let Some(text) = metadata.token() {
            let read = || match &self.kind {
                Kind::Jwt(jwt) => jwt.read(text),
                Kind::Simple | Kind::None => None,
            };
            let handle = self.tokens.find(text, at, now, read).ok_or(grpc::INVALID_AUTH_TOKEN)?;
            let revision = handle.0.revision.unwrap_or(policy.revision);
            return Ok(Caller(Some(Identified { by: Evidence::Token(handle), revision })));
        }
        let name = common_name.filter(|_| metadata.may_use_certificate());
        let by = name.map_or(Evidence::Nothing, |name| Evidence::Name(policy.name(name)));
        Ok(Caller(Some(Identified { by, revision: policy.revision })))
    }

    /// A random prefix for a simple token; `None` if tokens do not go through the log.
    pub(crate) fn token_prefix(&self) -> Option<String> {
        match self.kind {
            Kind::Simple => Some(random_letters()),
            Kind::Jwt(_) | Kind::None => None,
        }
    }

    /// Signs a JWT, which needs no log entry.
    pub(crate) fn sign(&self, user: &str, revision: u64) -> Result<String, Status> {
        match &self.kind {
            Kind::Jwt(jwt) => jwt.sign(user, revision),
            Kind::Simple | Kind::None => Err(grpc::AUTH_FAILED),
        }
    }

    /// Registers the simple token of a login at this index. All members compute the same token.
    pub(crate) fn assign(&self, prefix: &str, index: u64, user: &str) -> String {
        let token = format!("{prefix}.{index}");
        if matches!(self.kind, Kind::Simple) && prefix.len() >= MIN_LETTERS {
            self.tokens.assign(&token, self.policy.load().name(user));
        }
        token
    }

    /// Those of one user, or else all.
    pub(crate) fn invalidate_tokens(&self, user: Option<&str>) {
        match user {
            Some(user) => self.tokens.revoke_user(user),
            None => self.tokens.revoke_all(),
        }
    }

    /// Removes expired tokens and login failures. Call it periodically.
    pub(crate) fn remove_expired(&self) {
        self.tokens.sweep();
        self.passwords.sweep();
    }
}

fn random_letters() -> String {
    let mut letters = String::with_capacity(PREFIX_LETTERS);
    while letters.len() < PREFIX_LETTERS {
        let random = aws_lc_rs::rand::generate::<[u8; 32]>(&SystemRandom::new());
        let bytes = random.expect("the system provides random bytes").expose();
        let fair = bytes.iter().map(|byte| usize::from(*byte)).filter(|byte| *byte < 4 * LETTERS.len());
        let missing = PREFIX_LETTERS - letters.len();
        letters.extend(fair.take(missing).map(|byte| char::from(LETTERS[byte % LETTERS.len()])));
    }
    letters
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use super::*;

    #[test]
    fn s20_a_token_can_not_be_guessed() {
        const WORDS: usize = 20_000;
        let words: HashSet<String> = (0..WORDS).map(|_| random_letters()).collect();
        assert_eq!(words.len(), WORDS);
        let mut times: HashMap<char, usize> = HashMap::new();
        words.iter().flat_map(|word| word.chars()).for_each(|letter| *times.entry(letter).or_default() += 1);
        assert_eq!(times.len(), LETTERS.len());
        // Eight standard deviations to each side.
        let expected = WORDS * PREFIX_LETTERS / LETTERS.len();
        let far = 8 * expected.isqrt();
        assert!(times.values().all(|times| times.abs_diff(expected) < far), "{times:?}");
        assert!(PREFIX_LETTERS as f64 * (LETTERS.len() as f64).log2() >= 128.0);
    }
}
