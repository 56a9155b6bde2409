//! The stored form of a limit: the name of a role without permissions.
//!
//! ```text
//!   graven-limit:prefix=/app/,writes=100,keys=5000,version=2
//!   graven-limit:each-child=/registry/configmaps/,depth=1,separator=/,bytes=50000000,version=1
//!   graven-limit:prefix=/app/,writes=10@1767225600,version=1
//! ```
//!
//! Every release of etcd and Graven stores roles alike, in snapshots and backups too, and lets only root change them.
//! Unlike a key, a role can be added during NOSPACE, and no range, watch or `undo` meets it.
//!
//! A change adds the role of the next version, and then deletes the older ones. The highest version of a target holds, so
//! a change that is interrupted has happened either fully or not at all. A name that does not parse is an ordinary role.
//!
//! A target has two series of versions: permanent bounds, and temporary ones, each with its expiry after `@`. Releases
//! without expiry cannot parse the second kind, so they keep the permanent bounds and never make a temporary one permanent.

use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use server_base::admin_api::gravenpb::limit_target::Scope;
use server_base::admin_api::gravenpb::{LimitBound, LimitTarget};
use state::auth::AuthPolicy;

use crate::limiter::limit::{Limit, MEASURES, measure_name};
use crate::limiter::target::Target;

const ROLE_PREFIX: &str = "graven-limit:";
/// By the numbers of [`Scope`].
const SCOPES: [&str; 5] = ["prefix", "each-child", "each-key", "key", "client"];

/// The names of the roles that may be limits, sorted.
pub fn limit_roles(policy: &AuthPolicy) -> impl Iterator<Item = &Arc<str>> {
    let names = policy.roles.range::<str, _>((Included(ROLE_PREFIX), Unbounded)).map(|(name, _)| name);
    names.take_while(|name| name.starts_with(ROLE_PREFIX))
}

/// One version of a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredLimit {
    pub(crate) limit: Limit,
    pub(crate) version: u64,
}

impl StoredLimit {
    /// The versions of a target's limit. The last permanent one and the last temporary one hold.
    pub fn versions(policy: &AuthPolicy, target: &Target) -> Vec<StoredLimit> {
        let start = role_start(target);
        let roles = limit_roles(policy).filter(|role| role.starts_with(&start));
        let mut versions: Vec<_> = roles.filter_map(|role| StoredLimit::parse(role)).collect();
        versions.sort_by_key(|stored| stored.version);
        versions
    }

    /// The next version to add, so that the bounds of `limit` hold. `None` once they do, apart from
    /// [`StoredLimit::obsolete`].
    pub fn next(versions: &[StoredLimit], limit: &Limit) -> Option<StoredLimit> {
        let temporary = versions.iter().rfind(|stored| stored.limit.is_temporary());
        if limit.is_temporary() {
            return StoredLimit::after(temporary, limit.clone());
        }
        let permanent = versions.iter().rfind(|stored| !stored.limit.is_temporary());
        // A temporary bound on the same measure would hide the new one.
        StoredLimit::after(permanent, limit.clone()).or_else(|| {
            let temporary = temporary?;
            let rest = temporary.apart_from(limit).filter(|rest| *rest != temporary.limit)?;
            Some(StoredLimit { limit: rest, version: temporary.version.saturating_add(1) })
        })
    }

    /// The versions to delete once [`StoredLimit::next`] has none to add, oldest first.
    pub fn obsolete(versions: Vec<StoredLimit>, limit: &Limit) -> Vec<StoredLimit> {
        let (mut temporary, mut permanent): (Vec<_>, Vec<_>) =
            versions.into_iter().partition(|stored| stored.limit.is_temporary());
        temporary.pop_if(|last| limit.is_temporary() || last.apart_from(limit).is_some());
        permanent.pop();
        [permanent, temporary].concat()
    }

    /// For each target whose temporary bounds have all expired, their versions, oldest first.
    pub fn expired(policy: &AuthPolicy, unix_time: Duration) -> Vec<Vec<StoredLimit>> {
        let roles = limit_roles(policy).filter(|role| role.contains('@'));
        let mut all: Vec<_> = roles
            .filter_map(|role| StoredLimit::parse(role))
            .filter(|stored| stored.limit.is_temporary())
            .collect();
        all.sort_by(|one, other| one.order().cmp(&other.order()));
        all.chunk_by(|one, other| one.limit.target == other.limit.target)
            .filter(|versions| versions.last().is_some_and(|last| last.limit.in_force(unix_time).is_none()))
            .map(<[StoredLimit]>::to_vec)
            .collect()
    }

    pub(crate) fn order(&self) -> (&Target, u64) {
        (&self.limit.target, self.version)
    }

    fn apart_from(&self, limit: &Limit) -> Option<Limit> {
        self.limit.only(|measure| limit.max(measure).is_none())
    }

    /// The version that adds the bounds of `limit` to `previous`. `None` if that changes nothing.
    fn after(previous: Option<&StoredLimit>, limit: Limit) -> Option<StoredLimit> {
        let Some(previous) = previous else { return Some(StoredLimit { limit, version: 1 }) };
        let limit = limit.or(&previous.limit);
        (limit != previous.limit)
            .then_some(StoredLimit { limit, version: previous.version.saturating_add(1) })
    }

    /// The name of its role.
    pub fn role(&self) -> String {
        let mut role = role_start(&self.limit.target);
        for (measure, max) in self.limit.bounds() {
            let expiry = self.limit.expires_at[measure as usize].map(|end| format!("@{end}"));
            role += &format!("{}={max}{},", measure_name(measure), expiry.unwrap_or_default());
        }
        format!("{role}version={}", self.version)
    }

    /// Accepts only what [`StoredLimit::role`] returns.
    pub fn parse(role: &str) -> Option<StoredLimit> {
        let mut fields = role.strip_prefix(ROLE_PREFIX)?.split(',').map(|field| field.split_once('='));
        let (scope, name) = fields.next()??;
        let scope = SCOPES.iter().position(|known| *known == scope)? as i32;
        let mut target = LimitTarget { name: unescape(name)?, scope, ..LimitTarget::default() };
        let mut bounds = Vec::new();
        let mut expires_at = [None; MEASURES.len()];
        let mut version = 0;
        for field in fields {
            match field? {
                ("depth", value) => target.depth = value.parse().ok()?,
                ("separator", value) => target.separator = unescape(value)?,
                ("version", value) => version = value.parse().ok()?,
                (name, value) => {
                    let measure = MEASURES.into_iter().find(|measure| measure_name(*measure) == name)?;
                    let mut numbers = value.split('@').map(str::parse::<u64>);
                    bounds.push(LimitBound { measure: measure.into(), max: numbers.next()?.ok()? });
                    expires_at[measure as usize] = numbers.next().transpose().ok()?;
                }
            }
        }
        let mut stored = StoredLimit { limit: Limit::new(Some(&target), &bounds).ok()?, version };
        stored.limit.expires_at = expires_at;
        let is_one_kind = [0, bounds.len()].contains(&expires_at.iter().flatten().count());
        (is_one_kind && stored.role() == role).then_some(stored)
    }
}

/// What the roles of a target start with.
pub(crate) fn role_start(target: &Target) -> String {
    let start = format!("{ROLE_PREFIX}{}={},", SCOPES[target.scope as usize], escape(&target.name));
    match target.scope {
        Scope::EachChild => {
            format!("{start}depth={},separator={},", target.depth, escape(&[target.separator]))
        }
        _ => start,
    }
}

fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for byte in bytes {
        match byte.is_ascii_alphanumeric() || b"/._-:@".contains(byte) {
            true => text.push(char::from(*byte)),
            false => text += &format!("%{byte:02X}"),
        }
    }
    text
}

fn unescape(text: &str) -> Option<Bytes> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    Some(bytes.into())
}
