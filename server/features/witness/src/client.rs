//! Executes raft's requests on the stored record, if that record can be trusted.

use std::sync::Arc;
use std::time::Duration;

use mutants::fault;
use replication::witness::{Decision, Operation, Outcome, Request, Response};

use crate::document::{Document, Identity, Seen};
use crate::lifecycle::{MAX_CONFLICTS, retire, too_many_conflicts};
use crate::problem::Problem;
use crate::store::{Store, Stored};

/// Reads may succeed while writes fail, as in a full hub. So a failed write is reported until the next is likely.
const FAILED_WRITE_REPORTED: Duration = Duration::from_secs(15);

/// One member's access to one witness.
pub struct Client {
    store: Arc<dyn Store>,
    identity: Identity,
    member: u64,
    seen: Seen,
    /// The last trusted version, which saves a write its read. If it is outdated, the write's condition fails.
    cached: Option<(Stored, Document)>,
    /// This process has retired the record that it distrusts, or has found it retired.
    has_retired: bool,
    last_contact: Option<Duration>,
    problem: Option<Problem>,
    /// The time and the error of the last write, if it has failed.
    failed_write: Option<(Duration, Problem)>,
}

/// What a member knows about its witness.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The newest record that the member has seen, also before it was restarted.
    pub last: Option<Document>,
    /// When the store has last served a request, since the epoch.
    pub last_contact: Option<Duration>,
    /// Why the last request has failed, or else a recent write.
    pub problem: Option<Problem>,
}

impl Client {
    /// `seen` is ignored if it is about another witness.
    pub fn new(store: Arc<dyn Store>, identity: Identity, member: u64, seen: Seen) -> Client {
        let is_own = seen.last.is_some_and(|last| last.identity == identity);
        let seen = if is_own { seen } else { Seen::default() };
        Client {
            store,
            identity,
            member,
            seen,
            cached: None,
            has_retired: false,
            last_contact: None,
            problem: None,
            failed_write: None,
        }
    }

    /// Executes one request. `now` counts from the epoch. The future may be dropped at any point.
    pub async fn execute(&mut self, request: Request, now: Duration) -> Response {
        if request.witness != self.identity.witness {
            return Response { id: request.id, outcome: Outcome::Failed };
        }
        let result = self.apply(request.operation, now).await;
        let outcome = match &result {
            Ok(outcome) => *outcome,
            // The other member may lead without this one.
            Err(Problem::Older | Problem::Retired | Problem::Replaced) => Outcome::Revoked,
            Err(_) => Outcome::Failed,
        };
        self.failed_write.take_if(|(time, _)| now.abs_diff(*time) >= FAILED_WRITE_REPORTED);
        self.problem = result.err().or_else(|| self.failed_write.clone().map(|(_, problem)| problem));
        // Rule retire-older-record: the other member may never have seen the later record, and would trust this one.
        let must_retire = self.seen.is_distrusted && !self.has_retired;
        fault!(WitnessFault::RetireOlderRecord, let must_retire = false);
        if must_retire {
            self.has_retired = matches!(retire(&*self.store, self.identity, now).await, Ok(Some(_)));
        }
        Response { id: request.id, outcome }
    }

    /// What the member must store. It changes only when the record does.
    pub fn seen(&self) -> Seen {
        self.seen
    }

    /// The state after the last request.
    pub fn health(&self) -> Health {
        Health { last: self.seen.last, last_contact: self.last_contact, problem: self.problem.clone() }
    }

    async fn apply(&mut self, operation: Operation, now: Duration) -> Result<Outcome, Problem> {
        self.check_seen()?;
        let member = self.member;
        for _ in 0..MAX_CONFLICTS {
            // Only a write's condition proves that the cached version is current. Other decisions need a read.
            let (stored, document) = match self.cached.clone() {
                Some(cached) if matches!(cached.1.record.decide(member, operation), Decision::Write(_)) => {
                    cached
                }
                _ => self.read(now).await?,
            };
            let record = match document.record.decide(member, operation) {
                Decision::Refuse => return Ok(Outcome::Refused(document.record)),
                Decision::Grant => return Ok(Outcome::Granted(document.record)),
                Decision::Write(record) => record,
            };
            let next = Document { record, ..document.next(now) };
            let bytes = next.encode();
            let written = self.store.write(&bytes, Some(&stored)).await;
            self.failed_write = written.as_ref().err().map(|problem| (now, problem.clone()));
            let version = written?;
            self.last_contact = Some(now);
            self.cached = version.map(|version| (Stored { bytes, version }, next));
            if self.cached.is_some() {
                self.seen.last = Some(next);
                return Ok(Outcome::Granted(record));
            }
        }
        Err(too_many_conflicts())
    }

    /// Returns only a record that can be trusted.
    async fn read(&mut self, now: Duration) -> Result<(Stored, Document), Problem> {
        let stored = self.store.read().await?;
        self.last_contact = Some(now);
        self.cached = None;
        let stored = stored.ok_or(Problem::Missing)?;
        let document = Document::decode_own(&stored.bytes, self.identity)?;
        // Rule distrust-older-record. Other contents in the same generation mean a write after a restore.
        let is_older =
            self.seen.last.is_some_and(|last| document.generation <= last.generation && document != last);
        fault!(WitnessFault::DistrustOlderRecord, let is_older = false);
        if is_older {
            self.seen.is_distrusted = true;
        } else {
            self.seen.last = Some(document);
        }
        self.check_seen()?;
        self.cached = Some((stored.clone(), document));
        Ok((stored, document))
    }

    /// These problems are permanent, whatever the store holds later.
    fn check_seen(&self) -> Result<(), Problem> {
        match self.seen {
            Seen { is_distrusted: true, .. } => Err(Problem::Older),
            Seen { last: Some(Document { is_retired: true, .. }), .. } => Err(Problem::Retired),
            _ => Ok(()),
        }
    }
}
