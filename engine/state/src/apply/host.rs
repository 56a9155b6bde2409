//! What the state machine tells the program that runs it, and what it needs from that program.

use std::io;
use std::sync::Arc;

use api::authpb::Permission;
use api::etcdserverpb::{AlarmMember, RangeRequest};
use engine::{Contents, Item, Store};

use crate::auth::AuthPolicy;

/// Receives the results of a request's operations on keys, in their order and while they run. It borrows the stored
/// records, so a server copies each only into its response. The defaults ignore all results.
///
/// If the request fails, the results so far are void.
pub trait Reporter {
    /// Asked before each operation. After false the remaining writes run as on every other member: without their
    /// results, and without their ranges.
    fn wants_results(&mut self) -> bool {
        false
    }

    /// The request is a transaction, whose compares had this result. The operations of that branch follow.
    fn txn(&mut self, _succeeded: bool) {}

    /// Like [`Reporter::txn`], for a transaction within another.
    fn begin_nested(&mut self, _succeeded: bool) {}

    /// The innermost nested transaction has no further operation.
    fn end_nested(&mut self) {}

    /// A put at this revision, with the record that it replaces if the request asks for that.
    fn put(&mut self, _revision: i64, _previous: Option<&Item<'_, '_>>) -> Result<(), engine::Error> {
        Ok(())
    }

    /// The next record that a deletion removes, if the request asks for them.
    fn deleting(&mut self, _previous: &Item<'_, '_>) -> Result<(), engine::Error> {
        Ok(())
    }

    /// A deletion has removed this many keys, and leaves the store at this revision.
    fn deleted(&mut self, _revision: i64, _keys: u64) {}

    /// A range in a transaction, to be read from `contents`. Its revision is valid.
    fn range(&mut self, _contents: Contents<'_>, _request: &RangeRequest) -> Result<(), engine::Error> {
        Ok(())
    }
}

/// For a request that no local caller waits for.
impl Reporter for () {}

/// The result of an applied request. Its revision is the store's.
#[derive(Debug)]
pub enum ApplyResult {
    /// A member has proposed the entry for itself.
    Internal,
    /// A put, a deletion or a transaction, whose results went to the [`Reporter`].
    Keys,
    /// The request has no result but its success.
    Done,
    /// A compaction whose caller waits until the records are removed.
    AfterCompaction,
    /// A new lease.
    Granted {
        /// Its id.
        id: i64,
        /// In seconds.
        ttl: i64,
    },
    /// The alarms that the request has listed or changed.
    Alarms(Vec<AlarmMember>),
    /// The token of a login.
    Token(String),
    /// The state of authentication.
    AuthStatus {
        /// Whether it is enabled.
        enabled: bool,
        /// The revision of the policy.
        revision: u64,
    },
    /// The names of all users, of all roles, or of the roles of one user.
    Names(Vec<String>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
}

/// Tokens, the memory for responses, and metrics. No stored state depends on these. The defaults suit a program without
/// clients.
pub trait Host: Send + Sync {
    /// Publishes the auth policy, before the writes made under it. Returns true if a permission may have been revoked.
    fn publish_policy(&self, _policy: Arc<AuthPolicy>) -> bool {
        false
    }

    /// Registers and returns the token of a login at this index.
    fn assign_token(&self, _prefix: &str, _index: u64, _user: &str) -> String {
        String::new()
    }

    /// Invalidates the tokens of a user, or with `None` all tokens.
    fn invalidate_tokens(&self, _user: Option<&str>) {}

    /// Whether the results of this many puts of one transaction are within the limits of a response.
    fn has_room_for_puts(&self, _puts: usize) -> bool {
        true
    }

    /// An alarm is active, or no longer active.
    fn alarm_changed(&self, _alarm: &AlarmMember, _is_active: bool) {}

    /// A lease was granted for this many seconds.
    fn lease_granted(&self, _ttl: i64) {}

    /// A lease was revoked.
    fn lease_revoked(&self) {}
}

/// Uses the defaults.
impl Host for () {}

/// A received snapshot that is ready to install.
///
/// A store that is durable under a temporary name, which a restart ignores. Dropping it removes the file.
pub struct Received {
    /// The received database, with the snapshot's applied index and membership.
    pub store: Store,
    /// Makes it the member's database, in one durable step.
    pub keep: Box<dyn FnOnce() -> io::Result<()> + Send>,
}
