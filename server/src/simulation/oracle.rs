//! The invariants of every run. The oracle sees what each member applies and responds, and panics at the first
//! violation. Together with the modules named here, it checks:
//!
//! - Raft: one leader and one vote per term, one log, one membership, and terms that never go back.
//! - States: they are equal at equal indexes, nothing is applied twice or after a definite rejection, and the database
//!   is intact at each start.
//! - Clients (`model`, `rpc_checks`, `watcher`): responses, reads, permissions and events match the model.
//! - Resources: queues are bounded. Between ticks raft does not use the disk, except to mark lost data or to delete a
//!   replaced snapshot.
//! - The worst power cut (`durability`): an acknowledged write is on a quorum, votes and acknowledgments are durable
//!   when they are sent, and no checkpoint goes back or is ahead of the log.
//! - A witness (`witness_store`): it gets no message, and its record names each member that has the only copy.
//! - Tasks (`task_checks`): leases expire but never early, a new leader continues from lease checkpoints,
//!   auto-compaction keeps its period, the cluster version follows the oldest member, every member publishes its name,
//!   and only a member with wrong hashes gets the alarm CORRUPT.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::View;
use replication::{Membership, Message, MessageKind, Position, RejectReason};

use super::model::Model;
use super::observed::{Applied, Seen};
use super::plan::{Millis, Settings};
use super::request::{KEYS, Key, Request};
use super::rpc_checks::Effect;
use super::task_checks::TaskRequest;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestState {
    Open,
    /// The caller was informed that the request was not applied.
    Rejected(RejectReason),
    Applied {
        at: Position,
        succeeded: bool,
        revision: i64,
    },
}

struct Submitted {
    effect: Effect,
    at: Millis,
    request_state: RequestState,
}

/// An entry as the first member applied it.
struct Chosen {
    term: u64,
    at: Millis,
    what: Applied,
    revision: i64,
    digest: Option<u64>,
    readable: Vec<Key>,
}

#[derive(Default)]
pub(super) struct Lease {
    pub(super) promised_until: Millis,
    /// When it was revoked, and whether it had expired.
    pub(super) ended: Option<(Millis, bool)>,
    /// The remaining TTL at the last checkpoint.
    pub(super) seconds_left: Option<i64>,
}

#[derive(Default)]
pub(super) struct Oracle {
    pub(super) model: Model,
    /// Includes the clock jumps of all members.
    pub(super) now: Millis,
    /// A request's id is its position, starting at 1.
    submitted: Vec<Submitted>,
    /// The request of each RPC, by the id that its member gave to the proposal.
    rpc_requests: BTreeMap<u64, u64>,
    log: Vec<Chosen>,
    pub(super) membership: Membership,
    pub(super) former_membership: Membership,
    pub(super) changed_at: u64,
    pub(super) leaders: BTreeMap<u64, u64>,
    /// The term of the last entry of each append, by the leader's term and that entry's index.
    pub(super) appended: BTreeMap<(u64, u64), u64>,
    /// By voter and term.
    votes: BTreeMap<(u64, u64), u64>,
    pub(super) leases: BTreeMap<i64, Lease>,
    /// The applied proposals of tasks, by id.
    pub(super) tasks: BTreeMap<u64, TaskRequest>,
    pub(super) retention: Option<Millis>,
    /// The member whose hashes are falsified.
    pub(super) diverged: Option<u64>,
    /// If set, only its hash at this revision is falsified.
    pub(super) diverged_revision: Option<i64>,
    /// The highest revision in any response.
    pub(super) acknowledged: i64,
    /// What the caller of each proposal was told.
    pub(super) outcomes: BTreeMap<u64, Result<(), RejectReason>>,
    pub(super) responses: u64,
    pub(super) rejections: u64,
}

impl Oracle {
    pub(super) fn new(settings: &Settings) -> Oracle {
        Oracle { retention: settings.retention, ..Oracle::default() }
    }

    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        self.log.get(index as usize - 1).map(|chosen| chosen.term)
    }

    /// When the store first had this revision.
    pub(super) fn time_of(&self, revision: i64) -> Millis {
        let first = self.log.partition_point(|chosen| chosen.revision < revision);
        if revision > 1 { self.log[first].at } else { 0 }
    }

    pub(super) fn last(&self) -> Position {
        Position { index: self.log.len() as u64, term: self.log.last().map_or(0, |chosen| chosen.term) }
    }

    pub(super) fn next_id(&self) -> u64 {
        self.submitted.len() as u64 + 1
    }

    pub(super) fn submit(&mut self, request: Request) {
        self.submit_effect(Effect::Of(request));
    }

    /// Records that an RPC handler has made the proposal with this id. Returns the request's id.
    pub(super) fn submit_rpc(&mut self, proposal: u64) -> u64 {
        let id = self.next_id();
        self.rpc_requests.insert(proposal, id);
        self.submit_effect(Effect::Unknown);
        id
    }

    fn submit_effect(&mut self, effect: Effect) {
        self.submitted.push(Submitted { effect, at: self.now, request_state: RequestState::Open });
    }

    /// Tells the proposals of RPCs from those of tasks.
    pub(super) fn identify(&mut self, proposal: u64, entry: &Bytes, has_caller: bool) -> Applied {
        let Some(&id) = self.rpc_requests.get(&proposal) else {
            assert!(!has_caller, "a caller got the response of a task's entry");
            return Applied::Task(proposal, TaskRequest::decode(entry));
        };
        if matches!(self.submitted[id as usize - 1].effect, Effect::Unknown) {
            self.submitted[id as usize - 1].effect = self.effect_of(entry);
        }
        Applied::Request(id)
    }

    /// The entry of a request that was applied.
    pub(super) fn position_of(&self, id: u64) -> Option<Position> {
        match self.submitted[id as usize - 1].request_state {
            RequestState::Applied { at, .. } => Some(at),
            RequestState::Open | RequestState::Rejected(_) => None,
        }
    }

    /// The last entry up to `index` that is not a lease checkpoint. Those continue as long as any lease exists.
    pub(super) fn last_change(&self, index: u64) -> Option<usize> {
        let is_checkpoint =
            |chosen: &Chosen| matches!(chosen.what, Applied::Task(_, TaskRequest::Checkpoint(_)));
        self.log.iter().take(index as usize).rposition(|chosen| !is_checkpoint(chosen))
    }

    pub(super) fn see(&mut self, member: u64, seen: Seen) {
        match seen {
            Seen::Leads(term) => self.leads(member, term),
            Seen::Applied(at, what) if at.index == self.last().index + 1 => self.choose(at, what),
            Seen::Applied(at, what) => {
                let chosen = self.log.get(at.index as usize - 1).map(|chosen| (chosen.term, &chosen.what));
                assert_eq!(chosen, Some((at.term, &what)), "member {member} applies another entry at {at:?}");
            }
            Seen::State { index, revision, digest, readable } => {
                let chosen = self.log.get_mut(index as usize - 1).expect("a state is ahead of the log");
                assert_eq!(revision, chosen.revision, "revision of member {member} at index {index}");
                assert_eq!(readable, chosen.readable, "permissions on member {member} at index {index}");
                assert_eq!(
                    digest,
                    *chosen.digest.get_or_insert(digest),
                    "state of member {member} at index {index}"
                );
            }
            Seen::Installed | Seen::Rejected(..) => {}
            Seen::MemberProposal { .. } => unreachable!("it is identified first"),
        }
    }

    pub(super) fn leads(&mut self, member: u64, term: u64) {
        assert_eq!(*self.leaders.entry(term).or_insert(member), member, "two leaders in term {term}");
    }

    pub(super) fn rejected(&mut self, id: u64, why: RejectReason) {
        self.outcomes.insert(id, Err(why));
        self.rejections += u64::from(why != RejectReason::TooMany);
        if !matches!(why, RejectReason::LeaderChanged | RejectReason::Stopped) {
            self.resolve(id, RequestState::Rejected(why));
        }
    }

    /// A request is never applied twice, or after it was reported as rejected.
    fn resolve(&mut self, id: u64, request_state: RequestState) {
        let before = std::mem::replace(&mut self.submitted[id as usize - 1].request_state, request_state);
        assert_eq!(before, RequestState::Open, "request {id} ends again: {request_state:?}");
    }

    fn choose(&mut self, at: Position, what: Applied) {
        assert!(at.term >= self.last().term, "{at:?} follows {:?}", self.last());
        match &what {
            Applied::Nothing => {}
            Applied::Members(membership) if *membership == self.membership => {}
            Applied::Members(membership) => {
                self.former_membership = std::mem::replace(&mut self.membership, membership.clone());
                self.changed_at = at.index;
            }
            Applied::Task(id, request) => self.choose_task(at, *id, request),
            Applied::Request(id) => {
                let effect = self.submitted[*id as usize - 1].effect.clone();
                let succeeded = effect.clone().apply(&mut self.model);
                self.resolve(*id, RequestState::Applied { at, succeeded, revision: self.model.revision() });
                if succeeded && let Effect::Of(request) = effect {
                    self.follow_leases(request, self.submitted[*id as usize - 1].at);
                }
            }
        }
        let readable = KEYS.filter(|key| self.model.admits_guest(*key)).collect();
        self.log.push(Chosen {
            term: at.term,
            at: self.now,
            what,
            revision: self.model.revision(),
            digest: None,
            readable,
        });
    }

    fn follow_leases(&mut self, request: Request, started_at: Millis) {
        match request {
            Request::Grant { lease, ttl } => self.promised(lease, ttl, started_at),
            Request::Revoke(id) => self.leases.entry(id).or_default().ended = Some((self.now, false)),
            _ => {}
        }
    }

    /// Records that a client, whose request started at `started_at`, was promised this TTL.
    pub(super) fn promised(&mut self, id: i64, ttl: i64, started_at: Millis) {
        let lease = self.leases.entry(id).or_default();
        lease.promised_until = lease.promised_until.max(started_at + ttl as u64 * 1000);
        if let Some((ended, expired)) = lease.ended {
            assert!(
                ended >= if expired { lease.promised_until } else { started_at },
                "lease {id} is back from the dead"
            );
        }
    }

    /// Checks a response, whose header revision is `None` for an error. Returns the position of its entry.
    pub(super) fn check_response(&mut self, id: u64, reported: Option<i64>) -> Position {
        let Submitted { effect, request_state, .. } = &self.submitted[id as usize - 1];
        let RequestState::Applied { at, succeeded, revision } = *request_state else {
            panic!("{effect:?} gets a response while {request_state:?}")
        };
        assert_eq!(reported, succeeded.then_some(revision), "the response to {effect:?}");
        self.acknowledged = self.acknowledged.max(revision);
        self.outcomes.insert(id, Ok(()));
        self.responses += 1;
        at
    }

    /// Checks a linearizable read that started after revision `floor` was acknowledged.
    pub(super) fn read(&mut self, key: Key, floor: i64, view: &View) -> Result<(), engine::Error> {
        let (revision, name) = (view.revision(), [key]);
        assert!(revision >= floor, "stale read: revision {revision} after {floor} was acknowledged");
        let value = view.get(&name, revision)?.map(|item| item.value()).transpose()?;
        assert_eq!(value, self.model.value_at(&name, revision), "key {key} at revision {revision}");
        self.acknowledged = self.acknowledged.max(revision);
        self.responses += 1;
        Ok(())
    }

    pub(super) fn sent(&mut self, message: &Message, is_recovering: bool) {
        let vote = match message.kind {
            MessageKind::Vote => message.from,
            MessageKind::VoteResponse if !message.reject => message.to,
            _ => return,
        };
        assert!(!is_recovering, "a member votes while it recovers: {message:?}");
        assert_eq!(
            *self.votes.entry((message.from, message.term)).or_insert(vote),
            vote,
            "a second vote: {message:?}"
        );
    }
}
