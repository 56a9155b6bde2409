//! What a limit applies to.

use std::fmt;

use base::text::quote;
use bytes::Bytes;
use engine::KeyRange;
use server_base::admin_api::gravenpb::LimitTarget;
use server_base::admin_api::gravenpb::limit_target::Scope;
use server_base::grpc::{Code, Status};

const MAX_NAME_BYTES: usize = 512;
const MAX_DEPTH: u32 = 16;
/// Children that are equal in this many bytes count as one.
pub(super) const MAX_CHILD_BYTES: usize = 1024;

/// A valid [`LimitTarget`] with its defaults filled in. Targets sort by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub(crate) name: Bytes,
    pub(crate) scope: Scope,
    pub(crate) depth: u32,
    pub(crate) separator: u8,
}

pub(super) fn invalid<T>(reason: impl fmt::Display) -> Result<T, Status> {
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
