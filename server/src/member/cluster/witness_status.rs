//! What a member and its peer know about the witness. None of it needs a leader.

use std::time::Duration;

use base::mutants::fault;
use features::witness::{Document, Problem};
use peers::Request;
use prost::Message as _;
use server_base::admin_api::gravenpb::witness_view::Problem as ProblemKind;
use server_base::admin_api::gravenpb::{
    RevisionTimesRequest, WitnessRecord, WitnessStatusResponse, WitnessView,
};

use crate::Member;
use crate::witness_handle::WitnessReport;

/// The peer endpoint that returns a [`WitnessView`], also without a witness.
pub(crate) const WITNESS_VIEW_PATH: &str = "/graven/witness";
/// The peer endpoint that returns [`Member::witness_failover_time`] in milliseconds, or 0.
pub(crate) const WITNESS_FAILOVER_PATH: &str = "/graven/witness/failover";

impl Member {
    /// Whether any member has found that another copy of this cluster writes the record.
    pub(crate) async fn is_witness_copied(&self) -> bool {
        self.witness_views().await.iter().any(|view| view.is_copied)
    }

    /// This member's view. `None` if the cluster has no witness.
    pub(crate) fn witness_view(&self) -> Option<WitnessView> {
        self.members().witness().map(|_| self.witness_view_for_peer())
    }

    pub(crate) fn witness_view_for_peer(&self) -> WitnessView {
        let WitnessReport { health, writes, disk_error, has_format, access } =
            self.handles.witness.report().clone();
        let raft = self.status.witness();
        let membership = self.members().get();
        let leader = self.status.leader();
        let problem = health.problem.clone().or_else(|| access.problem(self.now()));
        let is_copied = problem == Some(Problem::Copied);
        let (problem, problem_text, remedy) = match (&problem, disk_error) {
            (Some(problem), _) => (kind_of(problem), problem.to_string(), problem.remedy()),
            (None, Some(error)) => (
                ProblemKind::LocalDisk,
                format!("the member cannot store what it has seen of the witness: {error}"),
                "free space on the disk of its data directory, or repair that disk",
            ),
            (None, None) => (ProblemKind::None, String::new(), ""),
        };
        // A member that was removed while it was alone is only in the record.
        let alone =
            health.last.map(|last| last.record.alone).filter(|id| ![0, self.member_id()].contains(id));
        let other = alone.or_else(|| membership.others(self.member_id()).next().map(|peer| peer.id));
        let last_contact = health.last_contact.filter(|_| access.probe.is_some());
        let age = last_contact.map(|time| self.environment.unix_time().saturating_sub(time));
        let revision = self.reader().view().revision();
        let is_unsettled = raft.is_unsettled || self.status.is_recovering();
        fault!(TakeoverFault::NoNewTerm, let is_unsettled = is_unsettled && problem == ProblemKind::None);
        WitnessView {
            member_id: self.member_id(),
            name: membership.member(self.member_id()).map(|own| own.name.clone()).unwrap_or_default(),
            responded: true,
            leader,
            is_alone: raft.is_alone,
            alone_from_index: raft.alone_from_index.max(is_unsettled.into()),
            waits_for: other.filter(|_| raft.is_locked_out).unwrap_or(0),
            revision,
            problem: problem as i32,
            problem_text,
            remedy: remedy.to_owned(),
            record: health.last.map(record_of),
            record_age_ms: age.map_or(0, |age| (age.as_millis() as u64).max(1)),
            writes,
            complete_at_ms: if leader == 0 { self.earliest_time_of(revision + 1) } else { 0 },
            rejects_older_releases: has_format,
            is_copied,
        }
    }

    /// How long writes pause if the peer leads and loses its power: the election timeout, a read for the pre-vote, and
    /// a write each for the vote and for going alone. `None` if this member cannot rely on the witness.
    pub(crate) fn witness_failover_time(&self) -> Option<Duration> {
        self.witness_view().filter(|view| view.problem() == ProblemKind::None)?;
        let access = self.handles.witness.report().access.clone();
        let write_time = access.probe?.ok()?.max(access.read_time);
        // Google accepts one write a second for each object.
        let is_google = self.members().witness()?.url.starts_with("gs:");
        let throttle = if is_google { Duration::from_secs(1) } else { Duration::ZERO };
        Some(self.election_timeout() + access.read_time + write_time + write_time.max(throttle))
    }

    /// The longer of both members' times, in milliseconds. `None` unless both have one.
    pub(crate) async fn longest_failover_ms(&self) -> Option<u64> {
        let own = self.witness_failover_time()?;
        let request = Request::get(WITNESS_FAILOVER_PATH);
        let (_, response) = self.request_all_peers(&request, self.election_timeout()).await.pop()?;
        let of_peer: u64 = str::from_utf8(&response?.body).ok()?.parse().ok()?;
        (of_peer > 0).then(|| of_peer.max(own.as_millis() as u64))
    }

    /// Whether the leader has yet to record that this follower is back, and can do so. A follower that was frozen or cut
    /// off knows only the record from before that.
    pub(crate) async fn awaits_return(&self) -> bool {
        let views = self.witness_views().await;
        views.iter().all(|view| view.problem() == ProblemKind::None)
            && views[1..].iter().any(|peer| peer.alone_from_index != 0)
    }

    fn earliest_time_of(&self, revision: i64) -> i64 {
        let request = RevisionTimesRequest { revisions: vec![revision], ..RevisionTimesRequest::default() };
        let (_, response) = self.metrics().statistics.revision_times(&request, self.reader());
        response.times.first().map_or(0, |time| time.earliest_ms)
    }

    /// With `is_local` it does not ask the peer.
    pub(crate) async fn witness_status(&self, is_local: bool) -> WitnessStatusResponse {
        let header = Some(self.header_now());
        let Some(witness) = self.members().witness() else {
            return WitnessStatusResponse { header, ..WitnessStatusResponse::default() };
        };
        let members = if is_local { vec![self.witness_view_for_peer()] } else { self.witness_views().await };
        WitnessStatusResponse { header, url: witness.url.clone(), witness_id: witness.id, members }
    }

    /// The views of all members, with this one's first.
    pub(crate) async fn witness_views(&self) -> Vec<WitnessView> {
        let request = Request::get(WITNESS_VIEW_PATH);
        let membership = self.members().get();
        let responses = self.request_all_peers(&request, self.election_timeout()).await;
        let of_peers = responses.into_iter().map(|(member_id, response)| {
            let response = response.filter(|response| response.status == 200);
            let view = response.and_then(|response| WitnessView::decode(response.body).ok());
            let name = membership.member(member_id).map(|peer| peer.name.clone()).unwrap_or_default();
            WitnessView {
                name,
                member_id,
                ..view.filter(|view| view.member_id == member_id).unwrap_or_default()
            }
        });
        [self.witness_view_for_peer()].into_iter().chain(of_peers).collect()
    }
}

fn kind_of(problem: &Problem) -> ProblemKind {
    match problem {
        Problem::Invalid(_)
        | Problem::Unreachable(_)
        | Problem::UnreachableWithoutTls(_)
        | Problem::HubFull(_)
        | Problem::NoBucket(_)
        | Problem::Denied(_)
        | Problem::TooSlow(_)
        | Problem::Expired
        | Problem::IgnoresConditions(_) => ProblemKind::Unreachable,
        Problem::Missing => ProblemKind::Missing,
        Problem::Malformed(_) => ProblemKind::Malformed,
        Problem::Foreign { .. } | Problem::Replaced | Problem::InUse { .. } | Problem::OwnCluster => {
            ProblemKind::Foreign
        }
        Problem::Copied => ProblemKind::Foreign,
        Problem::Older => ProblemKind::Older,
        Problem::Retired => ProblemKind::Retired,
    }
}

fn record_of(document: Document) -> WitnessRecord {
    let Document { generation, record, changed, .. } = document;
    WitnessRecord {
        generation,
        term: record.term,
        vote: record.vote,
        alone: record.alone,
        mark_term: record.mark.term,
        mark_index: record.mark.index,
        changed_at: changed.as_secs(),
    }
}
