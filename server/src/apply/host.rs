//! Connects the state machine to the server's tokens, memory budget and metrics.

use std::sync::Arc;

use api::etcdserverpb::AlarmMember;
use front::grpc::Status;
use state::apply::Host;

use crate::alarm::AlarmName;
use crate::auth::{AuthPolicy, Authorizer};
use crate::metrics::Metrics;

pub(super) struct ServerHost {
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) metrics: Arc<Metrics>,
}

impl Host for ServerHost {
    fn publish_policy(&self, policy: Arc<AuthPolicy>) -> bool {
        self.authorizer.publish(policy)
    }

    fn assign_token(&self, prefix: &str, index: u64, user: &str) -> String {
        self.authorizer.assign(prefix, index, user)
    }

    fn invalidate_tokens(&self, user: Option<&str>) {
        match user {
            Some(user) => self.authorizer.invalidate_tokens_of(user),
            None => self.authorizer.invalidate_all_tokens(),
        }
    }

    fn response_limit(&self) -> usize {
        self.metrics.budget().limit()
    }

    fn response_too_large(&self) -> Status {
        self.metrics.budget().too_large()
    }

    fn alarm_changed(&self, alarm: &AlarmMember, is_active: bool) {
        let labels = [&format!("{:x}", alarm.member_id), &AlarmName(alarm.alarm).to_string()];
        self.metrics
            .debugging_server_alarms
            .with_label_values(&labels.map(String::as_str))
            .set(is_active.into());
    }

    fn lease_granted(&self, ttl: i64) {
        self.metrics.debugging_lease_granted_total.inc();
        self.metrics.debugging_lease_ttl_total.observe(ttl as f64);
    }

    fn lease_revoked(&self) {
        self.metrics.debugging_lease_revoked_total.inc();
    }
}
