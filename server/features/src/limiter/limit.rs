//! A limit: a target, and the maximum of some measures.

use std::fmt;
use std::time::Duration;

use base::text::quote;
use bytes::Bytes;
use engine::KeyRange;
use server_base::admin_api::gravenpb::limit_bound::Measure;
use server_base::admin_api::gravenpb::limit_target::Scope;
use server_base::admin_api::gravenpb::{LimitBound, LimitTarget};
use server_base::grpc::{Code, Status};

/// In the order of their numbers, which index arrays. The rates are first.
pub(crate) const MEASURES: [Measure; 5] =
    [Measure::Writes, Measure::WriteBytes, Measure::ReadBytes, Measure::Bytes, Measure::Keys];
pub(crate) const RATES: usize = 3;

/// Exact as an `f64`.
const MAX_BOUND: u64 = 1 << 53;
const MAX_EXPIRY_SECONDS: u64 = 365 * 24 * 3600;

/// The name of a measure in roles and metrics.
pub fn measure_name(measure: Measure) -> &'static str {
    ["writes", "write-bytes", "read-bytes", "bytes", "keys"][measure as usize]
}

/// A valid limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    /// A target has at most one limit.
    pub target: Target,
    max: [Option<u64>; MEASURES.len()],
    /// Seconds since 1970, for all bounds of a temporary limit and for none of a permanent one. Only the limit of a
    /// `Rule` may have both kinds.
    pub(crate) expires_at: [Option<u64>; MEASURES.len()],
}

impl Limit {
    /// Validates the limit of a request.
    pub fn new(target: Option<&LimitTarget>, bounds: &[LimitBound]) -> Result<Limit, Status> {
        let mut limit =
            Limit { target: Target::new(target)?, max: Default::default(), expires_at: Default::default() };
        for bound in bounds {
            let Ok(measure) = Measure::try_from(bound.measure) else {
                return invalid("a measure is unknown");
            };
            let name = measure_name(measure);
            if bound.max > MAX_BOUND {
                return invalid(format_args!("{name} is at most {MAX_BOUND}"));
            }
            if limit.max[measure as usize].replace(bound.max).is_some() {
                return invalid(format_args!("it has two bounds on {name}"));
            }
        }
        match limit.target.scope {
            _ if bounds.is_empty() => invalid("it has no bound"),
            Scope::Client if limit.bounds_size() => invalid(
                "keys have no owner, so limit the bytes and keys of the prefix that the client writes",
            ),
            Scope::Key | Scope::EachKey if limit.max(Measure::Keys).is_some() => {
                invalid("a single key has no number of keys")
            }
            _ => Ok(limit),
        }
    }

    /// Makes all bounds expire `seconds` after `unix_time`, rounded up to a whole second.
    pub fn expiring(self, seconds: u64, unix_time: Duration) -> Result<Limit, Status> {
        if !(1..=MAX_EXPIRY_SECONDS).contains(&seconds) {
            return invalid("its duration is from 1 second to 365 days");
        }
        let end = unix_time.as_secs() + u64::from(unix_time.subsec_nanos() > 0) + seconds;
        Ok(Limit { expires_at: self.max.map(|max| max.and(Some(end))), ..self })
    }

    /// Adds the bounds that only `previous` has.
    pub(crate) fn or(self, previous: &Limit) -> Limit {
        let source = |measure| if self.max(measure).is_some() { &self } else { previous };
        let max = MEASURES.map(|measure| source(measure).max(measure));
        let expires_at = MEASURES.map(|measure| source(measure).expires_at[measure as usize]);
        Limit { max, expires_at, ..self }
    }

    /// The bounds on some measures. `None` if there are none.
    pub(crate) fn only(&self, keep: impl Fn(Measure) -> bool) -> Option<Limit> {
        let kept = |all: [Option<u64>; MEASURES.len()]| {
            MEASURES.map(|measure| all[measure as usize].filter(|_| keep(measure)))
        };
        let limit =
            Limit { target: self.target.clone(), max: kept(self.max), expires_at: kept(self.expires_at) };
        limit.max.iter().any(Option::is_some).then_some(limit)
    }

    /// The bounds that have not expired. `None` if there are none.
    pub(crate) fn in_force(&self, unix_time: Duration) -> Option<Limit> {
        self.only(|measure| self.expires_at[measure as usize].is_none_or(|end| unix_time.as_secs() < end))
    }

    pub(crate) fn first_expiry(&self) -> Option<u64> {
        self.expires_at.into_iter().flatten().min()
    }

    pub(crate) fn is_temporary(&self) -> bool {
        self.first_expiry().is_some()
    }

    /// The bound on a measure.
    pub fn max(&self, measure: Measure) -> Option<u64> {
        self.max[measure as usize]
    }

    pub(crate) fn bounds(&self) -> impl Iterator<Item = (Measure, u64)> {
        MEASURES.into_iter().filter_map(|measure| Some((measure, self.max(measure)?)))
    }

    pub(crate) fn bounds_bytes(&self) -> bool {
        self.max(Measure::Bytes).is_some()
    }

    pub(crate) fn bounds_size(&self) -> bool {
        self.max[RATES..].iter().any(Option::is_some)
    }
}

// What a limit applies to.

const MAX_NAME_BYTES: usize = 512;
const MAX_DEPTH: u32 = 16;
/// Children that are equal in this many bytes count as one.
pub(crate) const MAX_CHILD_BYTES: usize = 1024;

/// A valid [`LimitTarget`] with its defaults filled in. Targets sort by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub(crate) name: Bytes,
    pub(crate) scope: Scope,
    pub(crate) depth: u32,
    pub(crate) separator: u8,
}

fn invalid<T>(reason: impl fmt::Display) -> Result<T, Status> {
    Err(Status::new(Code::InvalidArgument, format!("graven: invalid limit: {reason}")))
}

impl Target {
    /// Validates the target of a request.
    pub fn new(target: Option<&LimitTarget>) -> Result<Target, Status> {
        let Some(LimitTarget { name, scope, depth, separator }) = target else {
            return invalid("it has no target");
        };
        let Ok(scope) = Scope::try_from(*scope) else { return invalid("its scope is unknown") };
        if name.len() > MAX_NAME_BYTES {
            return invalid(format_args!("a prefix or name has at most {MAX_NAME_BYTES} bytes"));
        }
        if name.is_empty() && matches!(scope, Scope::Key | Scope::Client) {
            return invalid("a key or the name of a client cannot be empty");
        }
        if scope != Scope::EachChild && (*depth != 0 || !separator.is_empty()) {
            return invalid("only a limit on each child has a depth and a separator");
        }
        if *depth > MAX_DEPTH || separator.len() > 1 {
            return invalid(format_args!("the depth is at most {MAX_DEPTH}, and the separator is one byte"));
        }
        let separator = separator.first().copied().unwrap_or(b'/');
        if scope == Scope::EachChild && name.last().is_some_and(|last| *last != separator) {
            return invalid(format_args!("a prefix with children ends with {}", quote(&[separator])));
        }
        Ok(Target { name: Bytes::copy_from_slice(name), scope, depth: (*depth).max(1), separator })
    }

    /// The user or certificate name, if this is a client.
    pub fn client(&self) -> Option<&[u8]> {
        (self.scope == Scope::Client).then_some(&self.name)
    }

    /// The prefix or key, or the name of the client.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether this is one key.
    pub fn is_key(&self) -> bool {
        self.scope == Scope::Key
    }

    /// Whether the requests of `user` for a key or prefix count under this target.
    pub fn covers(&self, user: &str, key: &[u8]) -> bool {
        match self.scope {
            Scope::Client => self.name == user.as_bytes(),
            Scope::Key => self.name == key,
            _ => key.starts_with(&self.name),
        }
    }

    pub(crate) fn to_message(&self) -> LimitTarget {
        let target = LimitTarget { name: self.name.clone(), scope: self.scope.into(), ..Default::default() };
        match self.scope {
            Scope::EachChild => {
                LimitTarget { depth: self.depth, separator: vec![self.separator].into(), ..target }
            }
            _ => target,
        }
    }

    pub(crate) fn has_children(&self) -> bool {
        matches!(self.scope, Scope::EachChild | Scope::EachKey)
    }

    pub(crate) fn keys(&self) -> KeyRange {
        if self.scope == Scope::Key {
            KeyRange::single(self.name.clone())
        } else {
            KeyRange::prefix(&self.name)
        }
    }

    /// The child whose rates `key` counts in. Empty for a target without children.
    pub(crate) fn child<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        self.group(key).unwrap_or(&key[..key.len().min(MAX_CHILD_BYTES)])
    }

    /// The child whose sizes `key` counts in. `None` if the key is a child by itself, so that no sum is needed.
    pub(crate) fn group<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        match self.scope {
            Scope::Prefix | Scope::Key | Scope::Client => Some(&[]),
            Scope::EachKey => None,
            Scope::EachChild => {
                let mut separators = (self.name.len()..key.len()).filter(|at| key[*at] == self.separator);
                separators.nth(self.depth as usize - 1).map(|at| &key[..MAX_CHILD_BYTES.min(at + 1)])
            }
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = match self.scope {
            Scope::Prefix => "prefix",
            Scope::EachChild => "each child of",
            Scope::EachKey => "each key of",
            Scope::Key => "key",
            Scope::Client => "client",
        };
        write!(f, "{scope} {}", quote(&self.name))?;
        if self.depth > 1 {
            write!(f, " at depth {}", self.depth)?;
        }
        if self.separator != b'/' {
            write!(f, " with separator {}", quote(&[self.separator]))?;
        }
        Ok(())
    }
}
