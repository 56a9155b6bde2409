//! The Doctor service: the facts of all members, and the findings of [`diagnosis`].
//!
//! Nothing here waits for the log, a quorum or a disk. The request has no fields: peers are reached only at the URLs
//! of the member list.

mod facts;

use std::sync::Arc;
use std::time::Duration;

use admin_api::gravenpb::{DiagnoseRequest, DiagnoseResponse, MemberFacts, MemberReport};
use api::graven::MemberRecord;
use diagnosis::Cluster;
use front::grpc::{Call, Outcome};
use peers::Request;
use prost::Message;
use tokio::task::JoinSet;

use super::admission::Admitted;
use crate::auth::Access;
use crate::member::Member;

/// The path of a member's facts on its peer URLs.
pub(super) const FACTS_PATH: &str = "/graven/facts";

const PEER_TIMEOUT: Duration = Duration::from_secs(3);

impl Member {
    pub(crate) fn diagnose(self: &Arc<Self>, call: Call<'_>, admitted: Admitted<DiagnoseRequest>) -> Outcome {
        self.respond_from_task(call.id, async move |member| {
            let mut members = member.reports().await;
            if member.rights.recheck(&admitted.caller, Access::Admin, &member.reader).is_err() {
                members.iter_mut().filter_map(|report| report.facts.as_mut()).for_each(hide_names);
            }
            let cluster = Cluster::new(members, Vec::new());
            let (members, findings) = (cluster.members().to_vec(), cluster.diagnose());
            Ok(DiagnoseResponse { header: Some(member.header_now()), members, findings })
        })
    }

    async fn reports(self: &Arc<Self>) -> Vec<MemberReport> {
        let mut requests = JoinSet::new();
        for record in self.members.get().members.clone() {
            let member = Arc::clone(self);
            requests.spawn(async move {
                let MemberRecord { id, name, peer_urls, client_urls, is_learner } = record;
                let facts = if id == member.member_id {
                    Ok(Some(member.facts().await))
                } else {
                    member.facts_of(id).await
                };
                let (facts, error) = facts.map_or_else(|error| (None, error), |facts| (facts, String::new()));
                MemberReport {
                    id,
                    name,
                    peer_urls,
                    client_urls,
                    is_learner,
                    facts,
                    error,
                    ..Default::default()
                }
            });
        }
        requests.join_all().await
    }

    /// `None` for etcd and for earlier releases of Graven.
    async fn facts_of(&self, id: u64) -> Result<Option<MemberFacts>, String> {
        let response = self.request_peer_or_error(id, Request::get(FACTS_PATH), PEER_TIMEOUT).await?;
        match (response.status, MemberFacts::decode(response.body)) {
            (200, Ok(facts)) if facts.member_id == id => Ok(Some(facts)),
            (200, Ok(facts)) => Err(format!("the member {:x} responds at its peer URL", facts.member_id)),
            (404, _) if self.is_connected_to(id) => Ok(None),
            (412, _) => Err("a member of another cluster responds at its peer URL".to_owned()),
            (status, _) => Err(format!("its peer URL responds with HTTP status {status} and no facts")),
        }
    }
}

/// Clients and prefixes are only for the root role.
fn hide_names(facts: &mut MemberFacts) {
    for load in &mut facts.loads {
        (load.prefix, load.client) = Default::default();
    }
    facts.slow_watchers.iter_mut().for_each(|watcher| watcher.client.clear());
}
