//! Asks one endpoint, in the best way that it allows:
//!
//! 1. `Examine`, for which Graven reports the facts of all members.
//! 2. `Status`, `MemberList` and `/metrics`, which etcd serves without a quorum. `Status` includes the alarms, whereas
//!    the `Alarm` RPC would go through the log.
//! 3. Only `/metrics`, if the caller is not authenticated. A login needs a quorum.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use api::etcdserverpb::cluster_client::ClusterClient;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::{Member, MemberListRequest, RangeRequest, StatusRequest, StatusResponse};
use features::diagnosis::{self, Endpoint, EtcdSettings, Scrape};
use futures_util::future::join;
use server_base::admin_api::gravenpb::doctor_client::DoctorClient;
use server_base::admin_api::gravenpb::recorder_client::RecorderClient;
use server_base::admin_api::gravenpb::replica_client::ReplicaClient;
use server_base::admin_api::gravenpb::{
    AlarmFacts, DiagnoseRequest, ExamineResponse, Finding, MemberDetails, MemberFacts, MemberReport,
    RecordedMember, ReplicaStatusRequest,
};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::http_get::{Page, closes_at_once, http_get};
use crate::cli::Exit;
use crate::ctl::client::{CallError, Client, Service};

const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";

/// The methods above, best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    #[default]
    Diagnose,
    Status,
    Metrics,
}

/// The cluster as one member sees it.
#[derive(Default)]
pub(super) struct View {
    pub(super) source: Source,
    pub(super) member_id: u64,
    /// 0 if it is unknown.
    pub(super) cluster_id: u64,
    pub(super) members: Vec<MemberReport>,
    pub(super) details: Vec<MemberDetails>,
    /// The member's own diagnosis.
    pub(super) findings: Vec<Finding>,
    /// The bounds of the member's clock minus this machine's, in milliseconds.
    pub(super) clock_offset: Option<RangeInclusive<i64>>,
    /// Why the facts are incomplete.
    pub(super) limit: Option<Endpoint>,
}

impl View {
    pub(super) fn member(&self, id: u64) -> Option<&MemberReport> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(super) fn facts(&self, id: u64) -> Option<&MemberFacts> {
        self.member(id)?.facts.as_ref()
    }
}

pub(super) struct Probe {
    /// For one endpoint.
    pub(super) client: Client,
    /// Of each request.
    timeout: Duration,
    login_error: Option<String>,
    /// The previous reading of the metrics, with the commit index.
    earlier: Option<(Instant, Scrape, u64)>,
    /// The term in the previous status.
    earlier_term: u64,
    pub(super) view: Result<View, String>,
    /// What is wrong with an endpoint that has given no view, if more is known than the error.
    pub(super) diagnosis: Option<Endpoint>,
}

impl Probe {
    pub(super) fn new(client: &Client, address: &str) -> Probe {
        let (view, timeout) = (Err("not asked".to_owned()), client.settings.command_timeout);
        let (login_error, earlier, earlier_term, diagnosis) = Default::default();
        Probe {
            client: client.to_endpoint(address),
            timeout,
            login_error,
            earlier,
            earlier_term,
            view,
            diagnosis,
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.client.endpoints()[0]
    }

    /// Fails only for a wrong password.
    pub(super) async fn log_in(&mut self) -> Result<(), Exit> {
        // The client would retry a refused connection until the timeout.
        if !self.client.has_password() || self.client.dial().await.is_err() {
            return Ok(());
        }
        self.login_error = match within(self.timeout, self.client.log_in(None)).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) if error.has_message(WRONG_PASSWORD) => return Err(Exit::error(error)),
            Ok(Err(error)) => Some(format!("the login failed: {error}")),
            Err(error) => Some(format!("the login got {error}")),
        };
        Ok(())
    }

    pub(super) async fn ask(&mut self) {
        self.diagnosis = None;
        self.view = self.try_ask().await;
        if self.view.is_err() && closes_at_once(self.address()).await {
            self.diagnosis = Some(Endpoint::Closing(self.address().to_owned()));
        }
    }

    async fn try_ask(&mut self) -> Result<View, String> {
        let connection = self.client.dial().await?;
        let channel = &connection.channel;
        let (mut examined, status) = join(self.diagnose(channel), self.status(channel)).await;
        // A member that is short of CPU time still responds to cheap requests. It is not down, so it gets more time.
        if examined.is_err() && status.is_ok() {
            self.timeout = self.client.settings.command_timeout.saturating_mul(3);
            examined = self.diagnose(channel).await;
        }
        let rejection = match examined? {
            Ok(view) => return Ok(view),
            Err(error) if error.code() == Code::Unimplemented => match status? {
                // A proxy lists itself without an id, and passes each call to another member.
                Ok((_, members)) if members.iter().any(|member| member.id == 0) => {
                    return Err("it is a gRPC proxy: give the address of a member".to_owned());
                }
                Ok((status, members)) => return Ok(self.view_with_status(&status, members).await),
                Err(status) => status,
            },
            Err(status) => status,
        };
        if !is_about_permission(rejection.message()) {
            if self.receives_snapshot(channel).await {
                self.diagnosis = Some(Endpoint::ReceivesSnapshot(self.address().to_owned()));
            }
            return Err(connection.rejection().unwrap_or_else(|| CallError::from(rejection).to_string()));
        }
        let error = self.login_error.clone().unwrap_or_else(|| rejection.message().to_owned());
        let view = self.view_of_metrics().await.map_err(|why| format!("{error}; /metrics: {why}"))?;
        Ok(View { limit: Some(Endpoint::Restricted { error }), ..view })
    }

    /// The outer error is the timeout.
    async fn send<S: Service, M, T>(
        &self,
        channel: &Channel,
        method: impl AsyncFn(&mut S, Request<M>) -> Result<Response<T>, Status>,
        message: M,
    ) -> Result<Result<T, Status>, String> {
        within(self.timeout, self.client.send(channel, method, message)).await
    }

    async fn get(&self, path: &str) -> Result<Page, String> {
        within(self.timeout, http_get(&self.client, path)).await?.map_err(|error| error.to_string())
    }

    async fn diagnose(&self, channel: &Channel) -> Result<Result<View, Status>, String> {
        let response = self.send(channel, DoctorClient::examine, DiagnoseRequest {}).await?;
        Ok(response.map(|ExamineResponse { diagnosis, details }| {
            let response = diagnosis.unwrap_or_default();
            let header = response.header.unwrap_or_default();
            let (member_id, cluster_id, members) = (header.member_id, header.cluster_id, response.members);
            View { member_id, cluster_id, members, details, findings: response.findings, ..View::default() }
        }))
    }

    async fn receives_snapshot(&self, channel: &Channel) -> bool {
        let status = self.send(channel, ReplicaClient::status, ReplicaStatusRequest {}).await;
        matches!(status, Ok(Ok(status)) if status.receives_snapshot)
    }

    /// A learner of etcd does not list the members.
    async fn status(
        &self,
        channel: &Channel,
    ) -> Result<Result<(StatusResponse, Vec<Member>), Status>, String> {
        let status = self.send(channel, MaintenanceClient::status, StatusRequest {}).await?;
        let list = self.send(channel, ClusterClient::member_list, MemberListRequest { linearizable: false });
        let members = list.await.ok().and_then(Result::ok).unwrap_or_default().members;
        Ok(status.map(|status| (status, members)))
    }

    async fn view_of_metrics(&mut self) -> Result<View, String> {
        let now_ms = || chrono::Utc::now().timestamp_millis();
        let sent_ms = now_ms();
        let Page { text, date_ms } = self.get("/metrics").await?;
        let (received_ms, now, scrape) = (now_ms(), Instant::now(), Scrape::parse(&text));
        let (mut facts, counters) = (scrape.facts(date_ms.unwrap_or(received_ms)), scrape.counters());
        let member_id =
            Some(facts.member_id).filter(|id| *id != 0).ok_or("these are not a member's metrics")?;
        let mut details = MemberDetails { member_id, ..MemberDetails::default() };
        if let Some((at, earlier, commit_index)) =
            self.earlier.replace((now, scrape.clone(), facts.commit_index))
        {
            facts.recent = Some(counters.since(&earlier.counters(), now - at));
            details.failed_requests = scrape.failures().since(&earlier.failures());
            details.throttling = scrape.throttled_times().since(&earlier.throttled_times());
            facts.is_lagging = now - at >= Duration::from_secs(2) && facts.applied_index < commit_index;
        }
        let report = |(id, is_learner)| MemberReport { id, is_learner, ..MemberReport::default() };
        let mut members: Vec<_> = scrape.members().into_iter().map(report).collect();
        members[0].facts = Some(facts);
        let clock_offset = date_ms.map(|date| date - received_ms..=date + 1000 - sent_ms);
        let details = vec![details];
        Ok(View { source: Source::Metrics, member_id, members, details, clock_offset, ..View::default() })
    }

    async fn view_with_status(&mut self, status: &StatusResponse, listed: Vec<Member>) -> View {
        let header = status.header.unwrap_or_default();
        let (member_id, cluster_id) = (header.member_id, header.cluster_id);
        // Behind a load balancer, the two requests may reach different members.
        let is_same = |view: View| {
            if view.member_id == member_id { Ok(view) } else { Err("another member sent them".to_owned()) }
        };
        let mut view = self.view_of_metrics().await.and_then(is_same).unwrap_or_else(|error| {
            let own =
                MemberReport { id: member_id, is_learner: status.is_learner, ..MemberReport::default() };
            let limit = Some(Endpoint::WithoutMetrics { address: self.address().to_owned(), error });
            View { member_id, members: vec![own], limit, ..View::default() }
        });
        let mut facts = with_status(view.members[0].facts.take().unwrap_or_default(), status);
        // etcd also counts a leader that the member has lost and found again.
        let new_terms = facts.term.saturating_sub(std::mem::replace(&mut self.earlier_term, facts.term));
        if let Some((recent, details)) = facts.recent.as_mut().zip(view.details.first_mut()) {
            details.leader_losses = recent.leader_changes.saturating_sub(new_terms);
            recent.leader_changes -= details.leader_losses;
        }
        if !listed.is_empty() {
            let report = |Member { id, name, peer_urls, client_urls, is_learner }| MemberReport {
                id,
                name,
                peer_urls,
                client_urls,
                is_learner,
                ..MemberReport::default()
            };
            view.members = listed.into_iter().map(report).collect();
        }
        if let Some(own) = view.members.iter_mut().find(|member| member.id == member_id) {
            own.facts = Some(facts);
        }
        View { source: Source::Status, cluster_id, ..view }
    }

    pub(super) async fn records(&self, since: Duration) -> Result<Vec<RecordedMember>, String> {
        let connection = self.client.dial().await?;
        let read = self.send(&connection.channel, RecorderClient::read, diagnosis::record_request(since));
        Ok(read.await?.map_err(|status| status.message().to_owned())?.members)
    }

    /// Whether the metrics show that there have never been users.
    pub(super) fn has_no_users(&self) -> bool {
        self.earlier.as_ref().is_some_and(|(_, scrape, _)| !scrape.may_have_users())
    }

    pub(super) async fn has_kubernetes_keys(&self) -> bool {
        let Ok(connection) = self.client.dial().await else { return false };
        let (key, range_end) = ("/registry/".into(), "/registry0".into());
        let count =
            RangeRequest { key, range_end, count_only: true, serializable: true, ..RangeRequest::default() };
        let response = self.send(&connection.channel, KvClient::range, count).await;
        matches!(response, Ok(Ok(response)) if response.count > 0)
    }

    /// `None` unless the endpoint is etcd.
    pub(super) async fn etcd_settings(&self) -> Option<EtcdSettings> {
        let view = self.view.as_ref().ok()?;
        view.facts(view.member_id).filter(|facts| facts.graven_version.is_empty())?;
        let command_line = self.get("/debug/vars").await.ok().and_then(|page| {
            let mut variables: serde_json::Value = serde_json::from_str(&page.text).ok()?;
            serde_json::from_value(variables.get_mut("cmdline")?.take()).ok()
        });
        let serves_v2 = self.get("/v2/stats/self").await.is_ok();
        Some(EtcdSettings { member_id: view.member_id, command_line, serves_v2 })
    }
}

pub(super) async fn within<T>(timeout: Duration, work: impl Future<Output = T>) -> Result<T, String> {
    tokio::time::timeout(timeout, work).await.map_err(|_| format!("no response within {timeout:?}"))
}

/// etcd has several codes for a missing login.
pub(super) fn is_about_permission(error: &str) -> bool {
    let endings =
        ["user name is empty", "invalid auth token", "permission denied", "revision of auth store is old"];
    endings.iter().any(|ending| error.ends_with(ending))
}

fn with_status(facts: MemberFacts, status: &StatusResponse) -> MemberFacts {
    let header = status.header.unwrap_or_default();
    let bytes = |size: i64| size.max(0).cast_unsigned();
    let downgrade = status.downgrade_info.as_ref().filter(|downgrade| downgrade.enabled);
    let has_metrics = facts.member_id != 0;
    MemberFacts {
        member_id: header.member_id,
        cluster_id: header.cluster_id,
        etcd_version: status.version.clone(),
        downgrade_version: downgrade.map(|downgrade| downgrade.target_version.clone()).unwrap_or_default(),
        leader: status.leader,
        term: status.raft_term,
        commit_index: status.raft_index,
        applied_index: status.raft_applied_index,
        alarms: status.errors.iter().filter_map(|error| alarm(error)).collect(),
        file_bytes: bytes(status.db_size),
        in_use_bytes: bytes(status.db_size_in_use),
        quota_bytes: if has_metrics { facts.quota_bytes } else { bytes(status.db_size_quota) },
        quota_used_bytes: if has_metrics { facts.quota_used_bytes } else { bytes(status.db_size) },
        ..facts
    }
}

/// Reads `memberID:123 alarm:NOSPACE`, in which the spaces and the id may be missing.
fn alarm(error: &str) -> Option<AlarmFacts> {
    let (member, name) = error.split_once("alarm:")?;
    let member_id =
        member.trim().strip_prefix("memberID:").and_then(|id| id.trim().parse().ok()).unwrap_or(0);
    Some(AlarmFacts { member_id, name: name.trim().to_owned() })
}
