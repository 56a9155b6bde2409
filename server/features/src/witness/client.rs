//! Executes raft's requests on the stored record, if that record can be trusted.

use std::sync::Arc;
use std::time::Duration;

use base::mutants::fault;
use replication::witness::{Decision, Operation, Outcome, Request, Response, WitnessRecord};

use crate::witness::document::{Document, Identity, Seen};
use crate::witness::lifecycle::{MAX_CONFLICTS, retire, too_many_conflicts};
use crate::witness::problem::Problem;
use crate::witness::{Store, Stored};

/// Reads may succeed while writes fail, as in a full hub. So a failed write is reported until the next is likely.
const FAILED_WRITE_REPORTED: Duration = Duration::from_secs(15);

/// One member's access to one witness.
pub struct Client {
    store: Arc<dyn Store>,
    identity: Identity,
    member: u64,
    /// Distinguishes this process from all others with this member's ID.
    writer: u64,
    /// No earlier process of this member has written in a later term.
    initial_term: u64,
    /// The term in which this process has gone alone, until it sends its return.
    alone_in: Option<u64>,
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
            writer: 0,
            initial_term: 0,
            alone_in: None,
            seen,
            cached: None,
            has_retired: false,
            last_contact: None,
            problem: None,
            failed_write: None,
        }
    }

    /// Lets the client tell its writes from those of a clone. `writer` is random, and `initial_term` is the member's.
    pub fn in_process(self, writer: u64, initial_term: u64) -> Client {
        Client { writer, initial_term, ..self }
    }

    /// Rule distrust-with-peer. The record is not retired, because the copy that uses it may be the original.
    pub fn distrust(&mut self) {
        self.seen.is_copied = true;
    }

    /// Rule remember-record: the record with which raft compares logs. That of a copy says nothing about them.
    pub fn remembered(&self) -> WitnessRecord {
        fault!(WitnessFault::RememberRecord, return WitnessRecord::default());
        self.seen.last.filter(|_| !self.seen.is_copied).unwrap_or_default().record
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
            Err(Problem::Older | Problem::Copied | Problem::Retired | Problem::Replaced) => Outcome::Revoked,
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
        self.seen.is_copied |= operation == Operation::Distrust;
        self.alone_in.take_if(|_| matches!(operation, Operation::Return { .. }));
        self.check_seen()?;
        let (member, known) = (self.member, self.remembered());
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
            // Rule one-writer-per-term: only one process leads in a term, so the other writer is a clone.
            let (found, is_of_other) = (document.record, document.writer != self.writer);
            let is_of_clone = is_of_other && (found.term, found.vote) == (record.term, member);
            fault!(WitnessFault::OneWriterPerTerm, let is_of_clone = false);
            self.seen.is_copied |= is_of_clone;
            self.check_seen()?;
            // Rule leader-needs-mark: raft checks a new mark before any write, and then repeats its request.
            if is_of_other && found.alone != 0 && found.mark != known.mark {
                return Ok(Outcome::Refused(found));
            }
            let next = Document { record, writer: self.writer, ..document.next(now) };
            let bytes = next.encode();
            let written = self.store.write(&bytes, Some(&stored)).await;
            self.failed_write = written.as_ref().err().map(|problem| (now, problem.clone()));
            let version = written?;
            self.last_contact = Some(now);
            self.cached = version.map(|version| (Stored { bytes, version }, next));
            if self.cached.is_some() {
                self.seen.last = Some(next);
                self.alone_in = matches!(operation, Operation::GoAlone { .. }).then_some(record.term);
                return Ok(Outcome::Granted(record));
            }
        }
        Err(too_many_conflicts())
    }

    /// Returns only a record that can be trusted.
    async fn read(&mut self, now: Duration) -> Result<(Stored, Document), Problem> {
        let stored = self.store.read().await?;
        let has_read = self.last_contact.replace(now).is_some();
        self.cached = None;
        let stored = stored.ok_or(Problem::Missing)?;
        let document = Document::decode_own(&stored.bytes, self.identity)?;
        // Rule distrust-older-record. Other contents in the same generation mean a write after a restore.
        // An older release stores no writer in the member's file.
        let (last, Document { record, writer, .. }) = (self.seen.last.unwrap_or(document), document);
        let is_older = (document.generation <= last.generation && document != Document { writer, ..last })
            || self.alone_in.is_some_and(|term| record.term <= term && record.alone != self.member);
        fault!(WitnessFault::DistrustOlderRecord, let is_older = false);
        // Rule distrust-other-writer: another process has written in this member's name while this one ran.
        let is_of_clone = record.vote == self.member
            && record.term > self.initial_term
            && ![self.writer, last.writer].contains(&writer)
            && record != last.record;
        fault!(WitnessFault::DistrustOtherWriter, let is_of_clone = false);
        self.seen.is_copied |= has_read && is_of_clone && !is_older;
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
            Seen { is_copied: true, .. } => Err(Problem::Copied),
            Seen { last: Some(Document { is_retired: true, .. }), .. } => Err(Problem::Retired),
            _ => Ok(()),
        }
    }
}
