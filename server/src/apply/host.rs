//! Connects the state machine to the server's tokens, memory budget, metrics and watch hub.

use std::sync::Arc;

use api::etcdserverpb::AlarmMember;
use engine::Change;
use state::alarm::AlarmName;
use state::apply::Host;
use state::auth::AuthPolicy;

use super::Handles;
use super::simple_response::MAX_PUT_RESPONSE_BYTES;
use crate::watch::{ChangedKeys, Compaction, EventBatch, Hub};
use crate::wire::max_message_bytes;

pub(super) struct ServerHost(pub(super) Handles);

impl Host for ServerHost {
    fn publish_policy(&self, policy: Arc<AuthPolicy>) -> bool {
        self.0.authorizer.publish(policy)
    }

    fn assign_token(&self, prefix: &str, index: u64, user: &str) -> String {
        self.0.authorizer.assign(prefix, index, user)
    }

    fn invalidate_tokens(&self, user: Option<&str>) {
        self.0.authorizer.invalidate_tokens(user);
    }

    fn has_room_for_puts(&self, puts: usize) -> bool {
        puts * MAX_PUT_RESPONSE_BYTES <= self.0.budget.limit().min(max_message_bytes())
    }

    fn alarm_changed(&self, alarm: &AlarmMember, is_active: bool) {
        let labels = [&format!("{:x}", alarm.member_id), &AlarmName(alarm.alarm).to_string()];
        self.0
            .metrics
            .debugging_server_alarms
            .with_label_values(&labels.map(String::as_str))
            .set(is_active.into());
    }

    fn lease_granted(&self, ttl: i64) {
        self.0.metrics.debugging_lease_granted_total.inc();
        self.0.metrics.debugging_lease_ttl_total.observe(ttl as f64);
    }

    fn lease_revoked(&self) {
        self.0.metrics.debugging_lease_revoked_total.inc();
    }
}

/// Receives the applied changes. In a member this is the watch hub.
pub(crate) trait ChangeSink: Send {
    /// Receives all changes of a batch, in revision order and never empty. Readers already see them; callers have no
    /// response yet. Changes left in the list are dropped.
    fn publish(&self, changes: &mut Vec<Change>);

    /// Whether the changes of a batch that readers already see must be built and published.
    fn wants_changes(&self) -> bool {
        true
    }

    /// A snapshot has replaced the state, or a batch was too large for `publish`. Readers already see the result. The
    /// changes up to `revision` are only in its history.
    fn installed(&self, revision: i64, keys: ChangedKeys);

    /// The compact revision has changed. Follows the changes of the same batch or snapshot.
    fn compacted(&self, _: &Arc<Compaction>) {}

    /// A permission may have been revoked, so watchers must be authorized again.
    fn permissions_changed(&self) {}
}

impl ChangeSink for Arc<Hub> {
    fn publish(&self, changes: &mut Vec<Change>) {
        if let Some(batch) = EventBatch::new(std::mem::take(changes).into_iter()) {
            Hub::publish(self, batch);
        }
    }

    fn wants_changes(&self) -> bool {
        self.has_watchers()
    }

    fn installed(&self, revision: i64, keys: ChangedKeys) {
        Hub::installed(self, revision, keys);
    }

    fn compacted(&self, compaction: &Arc<Compaction>) {
        Hub::compacted(self, compaction);
    }

    fn permissions_changed(&self) {
        Hub::permissions_changed(self);
    }
}
