//! Feeds the member's diagnostic record (`usage::DiagnosticRecord`) from the counters that exist anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::threads::{self, lock};
use features::diagnosis::CgroupLimit;
use features::limiter;
use features::usage::{DiagnosticRecord, Figure, Figures};
use server_base::admin_api::gravenpb::{RecordRequest, RecordedMember, Setting, StartCheck};
use state::alarm::AlarmName;
use state::auth::AuthPolicy;
use tokio::sync::{Mutex as AsyncMutex, Semaphore};

use crate::Member;

/// The console asks for the checks every few seconds.
const CHECKS_LIFETIME: Duration = Duration::from_secs(10);

/// Reads again what a start reads. It may wait for a disk.
pub(crate) type CheckStart = Arc<dyn Fn() -> Vec<StartCheck> + Send + Sync>;

/// When they were made, and their results.
type LastChecks = Option<(Instant, Vec<StartCheck>)>;

pub(crate) struct Recording {
    record: Arc<DiagnosticRecord>,
    pub(crate) backup_flags: Vec<Setting>,
    check_start: CheckStart,
    /// Each is held by the thread that uses the files, so that a hung disk blocks no second thread.
    reading: Arc<Semaphore>,
    last_checks: Arc<AsyncMutex<LastChecks>>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// The last leader and its term.
    leadership: (u64, u64),
    has_leader: bool,
    unreachable_peers: Vec<u64>,
    /// Before that, the member only learns the state of the cluster.
    is_serving: bool,
    /// The text and the detail of each source of changes.
    states: BTreeMap<&'static str, (String, String)>,
    policy: Option<Arc<AuthPolicy>>,
}

impl Member {
    /// The task of the health history continues the record from now on.
    pub(crate) fn start_recording(
        &self,
        record: Arc<DiagnosticRecord>,
        backup_flags: Vec<Setting>,
        check_start: CheckStart,
    ) {
        Arc::clone(&record).record_calls(&self.metrics().statistics);
        self.health.recording.get_or_init(|| Recording {
            record,
            backup_flags,
            check_start,
            reading: Arc::new(Semaphore::new(1)),
            last_checks: Arc::default(),
            seen: Mutex::default(),
        });
        self.record_frame(false);
    }

    /// The member serves clients. Changes of the cluster are recorded from now on.
    pub(crate) fn record_serving(&self) {
        if let Some(recording) = self.health.recording() {
            lock(&recording.seen).is_serving = true;
            self.record_changes(recording);
            recording.record.mark_serving();
        }
    }

    /// Records a change of leader, and a frame if one is due.
    pub(super) fn advance_record(&self, is_idle: bool) {
        let Some(recording) = self.health.recording() else { return };
        self.record_election(recording);
        // An idle member has no other reason to record that a peer is back.
        let have_peers_changed = || self.unreachable_peers() != lock(&recording.seen).unreachable_peers;
        if recording.record.is_frame_due(is_idle) || (is_idle && have_peers_changed()) {
            self.record_frame(is_idle);
        }
    }

    pub(crate) fn record_frame(&self, is_idle: bool) {
        if let Some(recording) = self.health.recording() {
            lock(&recording.seen).unreachable_peers = self.unreachable_peers();
            let reading = self.read_figures(recording);
            recording.record.add_frame(reading, &self.metrics().statistics, is_idle);
        }
    }

    /// Reads the record on another thread. The caller needs a timeout, because the disk may hang.
    pub(crate) async fn read_record(
        &self,
        recording: &Recording,
        request: &RecordRequest,
    ) -> Option<RecordedMember> {
        let permit = Arc::clone(&recording.reading).acquire_owned().await.ok()?;
        let record = Arc::clone(&recording.record);
        let statistics = Arc::clone(&self.metrics().statistics);
        let request = request.clone();
        let reading = self.read_figures(recording);
        let read = move || {
            let _permit = permit;
            record.read(&request, reading, &statistics)
        };
        threads::io().call(read).await
    }

    /// Checks on another thread whether a start would succeed, unless recent results exist. It too needs a timeout.
    pub(crate) async fn start_checks(&self, recording: &Recording) -> Option<Vec<StartCheck>> {
        let mut last = Arc::clone(&recording.last_checks).lock_owned().await;
        if let Some((_, checks)) = last.as_ref().filter(|(at, _)| self.elapsed(*at) < CHECKS_LIFETIME) {
            return Some(checks.clone());
        }
        let check_start = Arc::clone(&recording.check_start);
        let now = self.now();
        let check = move || {
            let checks = check_start();
            *last = Some((now, checks.clone()));
            checks
        };
        threads::jobs().call(check).await
    }

    /// Also records the elections and the changes since the last call.
    fn read_figures(&self, recording: &Recording) -> Figures {
        self.record_election(recording);
        self.record_changes(recording);
        let mut figures = self.metrics().figures();
        let status = &self.status;
        let view = self.reader().view();
        let watch = self.hub.counters();
        let unsigned = |number: i64| number.max(0).cast_unsigned();
        for (figure, value) in [
            (Figure::Revisions, unsigned(view.revision())),
            (Figure::CompactedRevisions, unsigned(view.compact_revision())),
            (Figure::WatchEvents, watch.events.load(Ordering::Relaxed)),
            (Figure::ProposalsFailed, status.proposals_failed()),
            // The first leader is no change.
            (Figure::LeaderChanges, status.leader_changes().saturating_sub(1)),
            (Figure::RejectedLogins, self.authorizer().passwords.rejected()),
            (Figure::LimitRejections, self.limiter.rejections()),
            (Figure::DeviceReadBytes, view.device_reads().1),
            (Figure::Paused, self.health.history.paused_us.load(Ordering::Relaxed)),
            (Figure::CpuWait, self.health.history.cpu_wait_us.load(Ordering::Relaxed)),
            (Figure::Keys, view.count(&engine::KeyRange::all(), 0).unwrap_or(0)),
            (Figure::DataBytes, self.handles.sizes.data_bytes()),
            (Figure::FileBytes, self.handles.sizes.file_bytes()),
            (Figure::QuotaBytes, self.handles.quota.enforced_bytes().unwrap_or(0)),
            (Figure::Leases, self.handles.lessor.count() as u64),
            (Figure::Watchers, unsigned(watch.watchers.load(Ordering::Relaxed))),
            (Figure::IsLeader, status.is_leader().into()),
            (Figure::SlowWatchers, unsigned(watch.lagging.load(Ordering::Relaxed))),
            (Figure::ApplyLag, status.commit().saturating_sub(status.applied())),
            (Figure::ProposalsPending, status.proposals_pending()),
            (Figure::DiskStall, self.health.log_disk.stall_duration().as_micros() as u64),
            (Figure::NoLeader, (status.leader() == 0).into()),
        ] {
            figures.add(figure, "", value);
        }
        for (limit, time) in self.health.history.throttled_times().0 {
            match limit {
                CgroupLimit::Cpu(cpus) => figures.add(Figure::CpuThrottled, &cpus, time.as_micros() as u64),
                CgroupLimit::Io(limit) => figures.add(Figure::IoThrottled, &limit, time.as_micros() as u64),
            }
        }
        for id in self.unreachable_peers() {
            figures.add(Figure::PeerUnreachable, &format!("{id:x}"), 1);
        }
        for (_, tls) in self.health.tls_listeners() {
            figures.add(Figure::FailedHandshakes, "", tls.failed_handshakes().total);
        }
        if let Some(wal) = status.wal() {
            let syncs = &wal.sync_latency;
            let buckets = syncs
                .buckets()
                .map(|(bound, count)| (bound.map_or(2_000_000, |bound| bound.as_micros() as u64), count));
            figures.add_latencies(Figure::SyncLatency, "", syncs.sum().as_micros() as u64, buckets);
            figures.add(Figure::LogBytes, "", wal.bytes);
        }
        figures
    }

    /// Without those that have never started.
    fn unreachable_peers(&self) -> Vec<u64> {
        let membership = self.members().get();
        let started = membership.others(self.member_id()).filter(|peer| !peer.name.is_empty());
        started.map(|peer| peer.id).filter(|id| !self.is_connected_to(*id)).collect()
    }

    fn record_election(&self, recording: &Recording) {
        let mut seen = lock(&recording.seen);
        let leader = self.status.leader();
        let term = self.status.term();
        let had_leader = std::mem::replace(&mut seen.has_leader, leader != 0);
        if leader == 0 && had_leader {
            recording.record.add_event("election", "", "there is no leader", String::new);
        } else if leader != 0 && (!had_leader || seen.leadership != (leader, term)) {
            let is_same = std::mem::replace(&mut seen.leadership, (leader, term)) == (leader, term);
            let kind = if is_same { "leader-found" } else { "election" };
            let membership = self.members().get();
            let id = format!("{leader:x}");
            let named =
                membership.members.iter().find(|member| member.id == leader && !member.name.is_empty());
            let text = format!("{} is the leader in term {term}", named.map_or(&id, |member| &member.name));
            recording.record.add_event(kind, &id, &text, String::new);
        }
    }

    fn record_changes(&self, recording: &Recording) {
        let mut seen = lock(&recording.seen);
        if !seen.is_serving {
            return;
        }
        let policy = self.authorizer().policy();
        let old_policy = seen.policy.replace(Arc::clone(&policy));
        for (source, text, detail) in self.cluster_states(&policy) {
            // The first state after a start is no change.
            let before = seen.states.insert(source, (text.clone(), detail.clone()));
            let Some(before) = before.filter(|old| old.0 != text || old.1 != detail) else { continue };
            let names =
                old_policy.as_ref().filter(|_| source == "auth").map(|old| changed_names(old, &policy));
            if before.0 != text || names.as_deref() != Some("") {
                recording.record.add_event("change", source, &text, || names.unwrap_or(detail));
            }
        }
    }

    /// Each source of changes, with a text for all users and a detail for the root role.
    fn cluster_states(&self, policy: &AuthPolicy) -> [(&'static str, String, String); 5] {
        let membership = self.members().get();
        let alarms = self.handles.alarms.get();
        let list = |items: Vec<String>| if items.is_empty() { "none".to_owned() } else { items.join(", ") };
        let members = membership.members.iter();
        let members =
            members.map(|one| format!("{:x}{}", one.id, if one.is_learner { " (learner)" } else { "" }));
        let urls = membership.members.iter().map(|one| address_of(one.id, &one.peer_urls));
        let active =
            Vec::from_iter(alarms.all().iter().map(|one| AlarmName(one.alarm).to_string())).join(",");
        let alarms =
            alarms.all().iter().map(|one| format!("{} on {:x}", AlarmName(one.alarm), one.member_id));
        let authentication = if policy.enabled { "enabled" } else { "disabled" };
        let limits = self.limiter.list(self.now());
        let bounds = limits.iter().flat_map(|limit| {
            // The record never has the last part of a key.
            let is_prefix = limit.target.as_ref().is_some_and(|target| target.name.ends_with(b"/"));
            let name = if is_prefix { &limit.description } else { &limit.id };
            limit.usage.iter().filter_map(|usage| usage.bound).map(move |bound| {
                format!("{} {} for {name}", limiter::measure_name(bound.measure()), bound.max)
            })
        });
        let revision = policy.enabled.then(|| policy.revision.to_string());
        let version = membership.cluster_version.as_deref().unwrap_or("unknown");
        [
            ("members", format!("the members are {}", list(members.collect())), list(urls.collect())),
            ("alarms", format!("the alarms are: {}", list(alarms.collect())), format!("active={active}")),
            ("limits", format!("the number of limits is {}", limits.len()), list(bounds.collect())),
            ("auth", format!("authentication is {authentication}"), revision.unwrap_or_default()),
            ("version", format!("the cluster version is {version}"), String::new()),
        ]
    }
}

/// A member list that comes from etcd may have passwords in its URLs.
fn address_of(id: u64, peer_urls: &[String]) -> String {
    format!("{id:x} at {}", base::text::redact_passwords(&peer_urls.join(",")))
}

/// The users and roles that differ, without the roles that store limits.
fn changed_names(old: &AuthPolicy, new: &AuthPolicy) -> String {
    let limits = BTreeSet::from_iter(limiter::limit_roles(old).chain(limiter::limit_roles(new)));
    let mut roles = BTreeSet::from_iter(old.roles.keys().chain(new.roles.keys()));
    roles.retain(|name| old.roles.get(*name) != new.roles.get(*name) && !limits.contains(*name));
    let mut users = BTreeSet::from_iter(old.users.keys().chain(new.users.keys()));
    users.retain(|name| {
        old.users.get(*name).map(|user| &user.record) != new.users.get(*name).map(|user| &user.record)
    });
    let users = users.iter().map(|name| format!("user {name}"));
    Vec::from_iter(users.chain(roles.iter().map(|name| format!("role {name}")))).join(", ")
}

#[cfg(test)]
mod tests {
    use state::auth::User;

    use super::*;

    #[test]
    fn an_address_has_no_password() {
        assert_eq!(address_of(10, &["http://user:secret@a:1".into()]), "a at http://user:xxxxx@a:1");
    }

    #[test]
    fn a_new_limit_hides_no_change_of_users_or_roles() {
        let old = AuthPolicy::default();
        let mut limited = old.clone();
        limited.roles.insert("graven-limit:prefix=/a/,writes=1,version=1".into(), Arc::default());
        let (mut with_role, mut with_user) = (limited.clone(), limited.clone());
        with_role.roles.insert("reader".into(), Arc::default());
        with_user.users.insert("alice".into(), Arc::new(User::new(Default::default())));
        let enabled = AuthPolicy { enabled: true, ..limited.clone() };
        let found = [&limited, &with_role, &with_user, &enabled, &old].map(|new| changed_names(&old, new));
        assert_eq!(found, ["", "role reader", "user alice", "", ""]);
    }
}
