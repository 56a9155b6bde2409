//! Adds and removes the witness, and checks that a member can carry on with it. These checks need the network, so they
//! precede the proposal. `state::cluster` repeats those of the membership when the entry is applied.

use std::sync::Arc;
use std::time::Duration;

use engine::Applied;
use features::witness::{self, Identity, Location, Problem, Store};
use net::front::grpc::{CANCELED, Cancellation, Code, NO_LEADER, Status};
use peers::Request;
use replication::Position;
use replication::witness::WitnessRecord;
use server_base::admin_api::gravenpb::{AddWitnessResponse, RemoveWitnessResponse, WitnessView};
use state::cluster::{Witness, validate_with_witness};

use super::witness_status::WITNESS_VIEW_PATH;
use crate::Member;
use crate::member::NOT_PROPOSED;
use crate::member::task_queue::RETRY_INTERVAL;

/// How long a leader that stops waits for the write of its return.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// The peer endpoint of [`Member::check_witness_store`]. Its body is the context of the witness's addition.
pub(crate) const WITNESS_STORE_PATH: &str = "/graven/witness/check-store";
/// The peer endpoint of [`Member::check_carries_on`]. Its body is the ID of the leaving member, in decimal.
pub(crate) const WITNESS_CARRY_ON_PATH: &str = "/graven/witness/check-carry-on";
/// The status with which these endpoints return the reason of a failed check.
pub(crate) const CHECK_FAILED: u16 = 409;

/// Long enough to skip a frozen host of the store, and below the default timeout of `gravenctl member remove`, so that
/// its user gets the reason.
const STORE_TIMEOUT: Duration = Duration::from_millis(4500);
/// The peer's check takes nine round trips to the store, and some stores accept only one write a second.
const PEER_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a response waits for the members to change the formats of their directories.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_REASON_CHARS: usize = 1000;

fn refusal(reason: impl std::fmt::Display) -> Status {
    Status::new(Code::FailedPrecondition, format!("etcdserver: {reason}"))
}

fn no_response() -> Problem {
    Problem::Unreachable(format!("no response within {STORE_TIMEOUT:?}"))
}

fn with_remedy(problem: &Problem) -> String {
    format!("{problem}; {}", problem.remedy())
}

impl Member {
    pub(crate) fn witness_identity(&self, witness: &Witness) -> Identity {
        Identity { cluster: self.cluster_id(), witness: witness.id, instance: witness.instance }
    }

    /// Does no I/O.
    pub(crate) fn open_witness(&self, url: &str) -> Result<Arc<dyn Store>, Problem> {
        let unsupported =
            || Problem::Invalid("this member was assembled without support for a witness".into());
        Ok(self.environment.witness_host().ok_or_else(unsupported)?.open(&url.parse::<Location>()?))
    }

    /// Do not drop it: it would leave a record that blocks the next attempt. It handles `cancellation` itself.
    pub(crate) async fn add_witness(
        &self,
        url: &str,
        cancellation: &Cancellation,
    ) -> Result<AddWitnessResponse, Status> {
        let invalid = |problem: Problem| Status::new(Code::InvalidArgument, format!("etcdserver: {problem}"));
        let url = url.parse::<Location>().map_err(invalid)?.to_string();
        let _turn = cancellation.run(self.handles.witness.admin.lock()).await.ok_or(CANCELED)?;
        self.catch_up().await?;
        let instance = self.environment.witness_host().map_or(0, |host| host.new_instance());
        let witness = Witness::next(&self.members().get(), instance, url);
        let witness = witness.ok_or_else(|| refusal("the cluster has used all IDs for witnesses"))?;
        let peer = self.validate_addition(&witness)?;
        self.check_peer_release(peer).await?;
        let store = self.open_witness(&witness.url).map_err(invalid)?;
        // A store that does not respond gets no second timeout, which would delay the reason.
        if let Err(problem) = store.read().await {
            return Err(self.cannot_use_witness(self.member_id(), &with_remedy(&problem)));
        }
        if let Err(status) = self.create_record(&*store, &witness, peer).await {
            self.discard_record(&*store, &witness).await;
            return Err(status);
        }
        if let Err(status) = self.propose_change(witness.addition(), cancellation).await {
            // After any other error the change may still commit, and then needs the record.
            if status.code == Code::FailedPrecondition || status == NOT_PROPOSED || status == NO_LEADER {
                self.discard_record(&*store, &witness).await;
            }
            return Err(status);
        }
        self.wait_for_formats(true).await;
        Ok(AddWitnessResponse { header: Some(self.header_now()), url: witness.url, witness_id: witness.id })
    }

    /// Returns the peer.
    fn validate_addition(&self, witness: &Witness) -> Result<u64, Status> {
        let membership = self.members().get();
        validate_with_witness(&membership, self.members().witness().as_deref(), &witness.addition(), 0)?;
        Ok(membership.others(self.member_id()).next().expect("a valid addition has two members").id)
    }

    async fn check_peer_release(&self, peer: u64) -> Result<(), Status> {
        let timeout = 2 * self.election_timeout();
        let response = self.request_peer(peer, Request::get(WITNESS_VIEW_PATH), timeout).await;
        let reason = match response.map(|response| response.status) {
            Some(200) => return Ok(()),
            Some(404) => "runs etcd, which knows no witness; replace it with Graven first",
            _ => "does not respond; both members must run",
        };
        Err(refusal(format_args!("{} {reason}", self.describe_member(peer))))
    }

    /// Lets the first of two members that stop start alone: a follower acknowledges its log, and a leader returns.
    pub(crate) fn settle_witness_before_stop(self: &Arc<Self>) {
        if self.members().witness().is_none() {
            return;
        }
        let member = Arc::clone(self);
        let last = self.status.last_index();
        let started = self.now();
        self.tasks.wait_for(async move {
            let status = &member.status;
            let limit = if status.is_leader() { RETURN_TIMEOUT } else { member.election_timeout() };
            let is_behind = || status.leader() != 0 && !status.is_leader() && status.commit() < last;
            while (status.witness().can_return || is_behind()) && member.elapsed(started) < limit {
                member.sleep(RETRY_INTERVAL).await;
            }
        });
    }

    /// Creates the record, and checks it from both members.
    async fn create_record(&self, store: &dyn Store, witness: &Witness, peer: u64) -> Result<(), Status> {
        let identity = self.witness_identity(witness);
        let now = self.environment.unix_time();
        // Both members have these entries once the addition commits.
        let Applied { index, term } = self.reader().view().applied();
        let record = WitnessRecord { mark: Position { index, term }, ..WitnessRecord::default() };
        let here = async {
            witness::create(store, identity, record, now).await?;
            witness::check_conditions(store, identity, now).await
        };
        here.await.map_err(|problem| self.cannot_use_witness(self.member_id(), &with_remedy(&problem)))?;
        let request = Request::post(WITNESS_STORE_PATH).body(witness.addition().context);
        let checked = self.check_on_peer(peer, request, PEER_CHECK_TIMEOUT).await;
        checked.map_err(|reason| self.cannot_use_witness(peer, &reason))?;
        // The checks have taken time, and the result holds only for this peer.
        self.catch_up().await?;
        if self.validate_addition(witness)? != peer {
            return Err(refusal("the members have changed meanwhile; try again"));
        }
        Ok(())
    }

    fn cannot_use_witness(&self, id: u64, reason: &str) -> Status {
        refusal(format_args!("{} cannot use the witness: {reason}", self.describe_member(id)))
    }

    async fn discard_record(&self, store: &dyn Store, witness: &Witness) {
        if self.members().witness().as_deref() == Some(witness) {
            return;
        }
        let discarded = witness::discard(store, self.witness_identity(witness), self.environment.unix_time());
        if let Some(Err(problem)) = self.within(STORE_TIMEOUT, discarded).await {
            tracing::debug!(url = witness.url, error = %problem, "failed to discard the record of a witness");
        }
    }

    /// Checks that this member reaches the record that its peer has created, and that the store honors conditions.
    pub(crate) async fn check_witness_store(&self, witness: &Witness) -> Result<(), String> {
        // The check writes to the record, which must not be in use.
        if self.members().witness().is_some_and(|current| current.id == witness.id) {
            return Err("it has a witness already".into());
        }
        let store = self.open_witness(&witness.url).map_err(|problem| with_remedy(&problem))?;
        let identity = self.witness_identity(witness);
        let now = self.environment.unix_time();
        witness::check_conditions(&*store, identity, now).await.map_err(|problem| match problem {
            Problem::Missing => {
                "it does not find the record that its peer has created; the URL and the flags must \
                 lead both members to the same store"
                    .into()
            }
            problem => with_remedy(&problem),
        })
    }

    async fn check_on_peer(&self, peer: u64, request: Request, limit: Duration) -> Result<(), String> {
        match self.request_peer(peer, request, limit).await {
            Some(response) if response.status == 200 => Ok(()),
            Some(response) if response.status == CHECK_FAILED => {
                let reason = String::from_utf8_lossy(&response.body);
                Err(reason.chars().filter(|c| !c.is_control()).take(MAX_REASON_CHARS).collect())
            }
            _ => Err("it does not respond".into()),
        }
    }

    /// Succeeds without a change if the cluster has no witness. Once the removal is proposed, it ignores `cancellation`
    /// and retires the record.
    pub(crate) async fn remove_witness(
        &self,
        cancellation: &Cancellation,
    ) -> Result<RemoveWitnessResponse, Status> {
        let _turn = cancellation.run(self.handles.witness.admin.lock()).await.ok_or(CANCELED)?;
        if self.status.leader() == 0 && self.members().witness().is_some() {
            return Err(refusal("this member has no leader; see `gravenctl witness status`"));
        }
        self.catch_up().await?;
        let Some(witness) = self.members().witness() else {
            return Ok(RemoveWitnessResponse { header: Some(self.header_now()), ..Default::default() });
        };
        cancellation.run(self.check_runs_without_witness()).await.ok_or(CANCELED)??;
        self.propose_change(witness.removal(), cancellation).await?;
        let retire = async {
            let identity = self.witness_identity(&witness);
            let now = self.environment.unix_time();
            witness::retire(&*self.open_witness(&witness.url)?, identity, now).await
        };
        let (retired, unfinished_members) =
            tokio::join!(self.within(STORE_TIMEOUT, retire), self.wait_for_formats(false));
        let problem = retired.map_or_else(|| Some(no_response()), Result::err);
        let not_retired = problem.map(|problem| problem.to_string()).unwrap_or_default();
        let header = Some(self.header_now());
        let url = witness.url.clone();
        Ok(RemoveWitnessResponse { header, url, not_retired, unfinished_members })
    }

    /// Without the witness, a commit needs every voter.
    async fn check_runs_without_witness(&self) -> Result<(), Status> {
        if self.members().get().voters().count() < 2 {
            return Ok(());
        }
        let views = self.witness_views().await;
        let reason = if let Some(silent) = views.iter().find(|view| !view.responded) {
            format!("{} does not respond", self.describe_member(silent.member_id))
        } else if let Some(alone) = views.iter().find(|view| view.is_alone) {
            format!("{} runs alone", self.describe_member(alone.member_id))
        } else {
            return Ok(());
        };
        Err(refusal(format_args!(
            "without the witness the cluster would stop, because {reason}; wait until both members run and have \
             caught up, or remove the lost member first"
        )))
    }

    /// Returns the members whose directories do not have the wanted format in time. With a witness, it also waits
    /// for their first probes.
    async fn wait_for_formats(&self, has_witness: bool) -> Vec<u64> {
        let started = self.now();
        loop {
            let mut views = self.witness_views().await;
            let is_probing = |view: &WitnessView| has_witness && view.record_age_ms == 0;
            views.retain(|it| !it.responded || it.rejects_older_releases != has_witness || is_probing(it));
            if views.iter().all(|view| !view.responded) || self.elapsed(started) > FORMAT_TIMEOUT {
                return views.iter().map(|view| view.member_id).collect();
            }
            self.sleep(RETRY_INTERVAL).await;
        }
    }

    /// After the removal of one of two voters, every commit of the other one needs the witness.
    pub(super) async fn check_removal_beside_witness(&self, leaving: u64) -> Result<(), Status> {
        let voters: Vec<_> = self.members().get().voters().map(|voter| voter.id).collect();
        let remaining = match voters[..] {
            _ if self.members().witness().is_none() => return Ok(()),
            [first, second] if first == leaving => second,
            [first, second] if second == leaving => first,
            _ => return Ok(()),
        };
        let checked = if remaining == self.member_id() {
            self.check_carries_on(leaving).await
        } else {
            let request = Request::post(WITNESS_CARRY_ON_PATH).body(leaving.to_string());
            self.check_on_peer(remaining, request, self.limits.request_timeout).await
        };
        checked.map_err(|reason| {
            refusal(format_args!("{} could not carry on alone: {reason}", self.describe_member(remaining)))
        })
    }

    /// Checks that this member is alone, or could go alone now.
    pub(crate) async fn check_carries_on(&self, leaving: u64) -> Result<(), String> {
        let is_alone = self.status.witness().is_alone;
        let Some(witness) = self.members().witness().filter(|_| !is_alone) else { return Ok(()) };
        let known = self.handles.witness.report().health.problem.clone();
        let probe = self.handles.witness.report().access.probe.clone();
        let record = async {
            probe.transpose()?;
            let store = self.open_witness(&witness.url)?;
            let document = witness::inspect(&*store, self.witness_identity(&witness)).await?;
            match known {
                Some(Problem::Older) => Err(Problem::Older),
                _ if document.is_retired => Err(Problem::Retired),
                _ => Ok(document.record),
            }
        };
        match self.within(STORE_TIMEOUT, record).await.unwrap_or_else(|| Err(no_response())) {
            Ok(record) if record.alone == leaving => {
                Err("the member to remove runs alone, and may have the only \
                 copy of writes; wait until both have caught up"
                    .into())
            }
            Ok(_) => Ok(()),
            Err(problem) => Err(format!("{problem}; remove the witness first (gravenctl witness remove)")),
        }
    }

    fn describe_member(&self, id: u64) -> String {
        match self.members().get().member(id).filter(|member| !member.name.is_empty()) {
            Some(member) => format!("member {} ({id:x})", member.name),
            None => format!("member {id:x}"),
        }
    }
}
