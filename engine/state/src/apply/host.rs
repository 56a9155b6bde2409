//! What the state machine needs from the program that runs it.

use std::sync::Arc;

use api::etcdserverpb::AlarmMember;
use grpc::{Code, Status};

use crate::auth::AuthPolicy;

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

    /// The maximum size of a transaction's response.
    fn response_limit(&self) -> usize {
        usize::MAX
    }

    /// The error for a response beyond [`Host::response_limit`].
    fn response_too_large(&self) -> Status {
        Status::fixed(Code::ResourceExhausted, "etcdserver: the response is too large")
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
