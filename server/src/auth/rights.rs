//! Whoever sends a request, told by a token or a certificate, and whether they may do it.

use std::cell::LazyCell;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use engine::{Contents, Reader};
use front::LogLimit;
use front::grpc::{self, Call, Metadata, Status};
use front::loops::LoopId;
use ring::rand::SystemRandom;

use super::access::Access;
use super::jwt::{Jwt, KeyError};
use super::passwords::Passwords;
use super::rules::{ROOT, Rules, Who};
use super::tokens::{Pass, Tokens};
use crate::config::{Auth, AuthTokens};
use crate::kv::{Failure, Header};
use crate::lease::Clock;

/// Letters in front of a token's index: 136 bits.
const PREFIX_LETTERS: usize = 24;

/// Letters in etcd's. A shorter word could be guessed.
const LEAST_LETTERS: usize = 16;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Who may do what, as every thread finds it. Apply publishes the rules, and only what is behind an atomic pointer is
/// looked at for a request.
pub struct Rights {
    is_on: AtomicBool,
    losses: AtomicU64,
    /// Of the rules, and never behind them.
    revision: AtomicU64,
    rules: ArcSwap<Rules>,
    kind: Kind,
    tokens: Tokens,
    refusals: LogLimit,
    pub(crate) passwords: Passwords,
}

enum Kind {
    Simple,
    Jwt(Box<Jwt>),
    /// Nobody can log in, and no token is valid.
    None,
}

/// What the front end knows of who sends a request.
#[derive(Clone, Copy, Debug)]
pub struct Sender<'a> {
    metadata: &'a Metadata,
    common_name: Option<&'a str>,
    at: LoopId,
    now: Instant,
}

impl<'a> Sender<'a> {
    /// Whoever makes this call.
    pub fn of(call: &Call<'a>) -> Sender<'a> {
        let Call { metadata, common_name, id, now, .. } = *call;
        Sender { metadata, common_name, at: id.loop_id(), now }
    }

    /// Whoever makes calls of their own on behalf of `metadata`.
    pub fn new(metadata: &'a Metadata, common_name: Option<&'a str>, at: LoopId, now: Instant) -> Sender<'a> {
        Sender { metadata, common_name, at, now }
    }
}

/// Somebody who was let in. Nobody in particular where it does not matter who they are.
#[derive(Clone, Debug, Default)]
pub struct Caller(Option<Known>);

#[derive(Clone, Debug)]
struct Known {
    by: Proof,
    revision: u64,
}

#[derive(Clone, Debug)]
enum Proof {
    Token(Arc<Pass>),
    /// That of a certificate, or the member's own.
    Name(Arc<str>),
    /// They were asked and showed none, which is enough for an empty transaction.
    Nothing,
}

impl Caller {
    fn who(&self) -> Who<'_> {
        let Some(Known { by, revision }) = &self.0 else { return Who::default() };
        let name = match by {
            Proof::Token(pass) => &pass.0.login.user,
            Proof::Name(name) => name,
            Proof::Nothing => return Who::default(),
        };
        Who { name, revision: *revision }
    }

    /// Whether it is known who they are.
    pub(crate) fn is_somebody(&self) -> bool {
        self.0.as_ref().is_some_and(|known| !matches!(known.by, Proof::Nothing))
    }

    /// What the log says of them.
    pub(crate) fn header(&self, id: u64) -> Header<'_> {
        let Who { name, revision } = self.who();
        Header { id, username: name, auth_revision: revision }
    }
}

impl Rights {
    /// With authentication off until rules are published. Reads the keys of tokens that are signed.
    pub fn new(config: &Auth, loops: usize, clock: Clock) -> Result<Rights, KeyError> {
        let kind = match &config.tokens {
            AuthTokens::Simple => Kind::Simple,
            AuthTokens::Jwt(options) => Kind::Jwt(Box::new(Jwt::open(options)?)),
            AuthTokens::None => Kind::None,
        };
        Ok(Rights {
            is_on: AtomicBool::new(false),
            losses: AtomicU64::new(0),
            revision: AtomicU64::new(Rules::default().revision),
            rules: ArcSwap::default(),
            kind,
            refusals: LogLimit::default(),
            tokens: Tokens::new(config.token_ttl, loops, Arc::clone(&clock)),
            passwords: Passwords::new(config.bcrypt_cost, clock),
        })
    }

    /// The newest rules.
    pub(crate) fn rules(&self) -> Arc<Rules> {
        self.rules.load_full()
    }

    /// From here on these hold. True if somebody may have lost a right: who reads all the time has to be asked again.
    pub(crate) fn publish(&self, rules: Arc<Rules>) -> bool {
        let (is_on, losses) = (rules.enabled, rules.losses);
        self.revision.store(rules.revision, Ordering::Release);
        self.rules.store(rules);
        self.is_on.store(is_on, Ordering::Release);
        self.losses.swap(losses, Ordering::Release) != losses
    }

    /// Changes whenever somebody may have lost a right.
    pub(crate) fn losses(&self) -> u64 {
        self.losses.load(Ordering::Acquire)
    }

    /// Lets a request in, or says why not.
    pub(crate) fn admit(
        &self,
        sender: Sender<'_>,
        access: Access<'_>,
        reader: &Reader,
    ) -> Result<Caller, Failure> {
        if !self.is_on.load(Ordering::Acquire) || matches!(access, Access::Open) {
            return Ok(Caller::default());
        }
        let rules = self.rules.load();
        let caller = self.identify(&rules, sender)?;
        let view = LazyCell::new(|| reader.view());
        rules.decide(caller.who(), access, &|| view.contents())?;
        Ok(caller)
    }

    /// Logs that `admit` has refused a request for good.
    pub(crate) fn log_refusal(&self, sender: Sender<'_>, method: &str, from: Option<IpAddr>, why: &Status) {
        let Some(untold) = self.refusals.line(sender.now) else { return };
        let caller = self.identify(&self.rules.load(), sender).unwrap_or_default();
        let remote_addr = from.map(|from| from.to_string()).unwrap_or_default();
        let cause = why.message.trim_start_matches("etcdserver: ");
        tracing::warn!(user = caller.who().name, method, remote_addr, untold, "{cause}");
    }

    /// Whether what somebody was let in for would be granted again. That a token has grown old meanwhile takes nothing away;
    /// that it was taken back does.
    pub(crate) fn reconsider(
        &self,
        caller: &Caller,
        access: Access<'_>,
        reader: &Reader,
    ) -> Result<(), Failure> {
        let rules = self.rules.load();
        if !rules.enabled {
            return Ok(());
        }
        if matches!(&caller.0, Some(Known { by: Proof::Token(pass), .. }) if pass.0.login.is_over()) {
            return Err(grpc::INVALID_AUTH_TOKEN.into());
        }
        let who = caller.who();
        let who = if who == Who::default() { who } else { Who { revision: rules.revision, ..who } };
        let view = reader.view();
        rules.decide(who, access, &|| view.contents())
    }

    /// To be asked when an answer is ready: what was read may be newer than the rules under which it was allowed.
    pub(crate) fn confirm(&self, caller: &Caller) -> Result<(), Status> {
        match &caller.0 {
            Some(Known { by: Proof::Nothing, .. }) => Ok(()),
            Some(known) if known.revision != self.revision.load(Ordering::Acquire) => {
                Err(grpc::AUTH_OLD_REVISION)
            }
            // Let in by a member that had yet to learn that it matters who asks.
            None if self.is_on.load(Ordering::Acquire) => Err(grpc::USER_EMPTY),
            _ => Ok(()),
        }
    }

    /// The member itself, for what it does on its own.
    pub(crate) fn own(&self) -> Caller {
        if !self.is_on.load(Ordering::Acquire) {
            return Caller::default();
        }
        let rules = self.rules.load();
        Caller(Some(Known { by: Proof::Name(rules.name(ROOT)), revision: rules.revision }))
    }

    /// A token says who somebody is, and else a certificate: never both.
    fn identify(&self, rules: &Rules, sender: Sender<'_>) -> Result<Caller, Status> {
        let Sender { metadata, common_name, at, now } = sender;
        if let Some(text) = metadata.token() {
            let read = || match &self.kind {
                Kind::Jwt(jwt) => jwt.read(text),
                Kind::Simple | Kind::None => None,
            };
            let pass = self.tokens.find(text, at, now, read).ok_or(grpc::INVALID_AUTH_TOKEN)?;
            let revision = pass.0.revision.unwrap_or(rules.revision);
            return Ok(Caller(Some(Known { by: Proof::Token(pass), revision })));
        }
        // The gateway's own certificate says nothing of whoever sent the request through it.
        let name = common_name.filter(|_| !metadata.from_gateway());
        let by = name.map_or(Proof::Nothing, |name| Proof::Name(rules.name(name)));
        Ok(Caller(Some(Known { by, revision: rules.revision })))
    }

    /// What a login begins with, if tokens are given out through the log.
    pub(crate) fn token_prefix(&self) -> Option<String> {
        match self.kind {
            Kind::Simple => Some(random_letters()),
            Kind::Jwt(_) | Kind::None => None,
        }
    }

    /// A token that needs no log: it says everything itself.
    pub(crate) fn sign(&self, user: &str, revision: u64) -> Result<String, Status> {
        match &self.kind {
            Kind::Jwt(jwt) => jwt.sign(user, revision),
            Kind::Simple | Kind::None => Err(grpc::AUTH_FAILED),
        }
    }

    /// A user has logged in with the entry of this index. All members give out the same token.
    pub(crate) fn assign(&self, prefix: &str, index: u64, user: &str) -> String {
        let token = format!("{prefix}.{index}");
        if matches!(self.kind, Kind::Simple) && prefix.len() >= LEAST_LETTERS {
            self.tokens.assign(&token, self.rules.load().name(user));
        }
        token
    }

    /// Takes back the tokens of a user.
    pub(crate) fn end_tokens_of(&self, user: &str) {
        self.tokens.end_of(user);
    }

    /// Takes back all tokens.
    pub(crate) fn end_tokens(&self) {
        self.tokens.end_all();
    }

    /// Forgets what has ended, now and then.
    pub(crate) fn sweep(&self) {
        self.tokens.sweep();
        self.passwords.sweep();
    }
}

/// Each letter as likely as any other.
fn random_letters() -> String {
    let mut letters = String::with_capacity(PREFIX_LETTERS);
    while letters.len() < PREFIX_LETTERS {
        let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
        let bytes = random.expect("the system has random numbers").expose();
        let fair = bytes.iter().map(|byte| usize::from(*byte)).filter(|byte| *byte < 4 * LETTERS.len());
        let missing = PREFIX_LETTERS - letters.len();
        letters.extend(fair.take(missing).map(|byte| char::from(LETTERS[byte % LETTERS.len()])));
    }
    letters
}

/// Decides for the state machine, on a store that nobody sees yet.
pub(crate) fn decide(
    rules: &Rules,
    header: Header<'_>,
    access: Access<'_>,
    contents: Contents<'_>,
) -> Result<(), Failure> {
    let who = Who { name: header.username, revision: header.auth_revision };
    rules.decide(who, access, &|| contents)
}

impl fmt::Debug for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rights").field("enabled", &self.rules.load().enabled).finish_non_exhaustive()
    }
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
