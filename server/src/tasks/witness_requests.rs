//! Executes raft's requests to the witness, one at a time and in order, and keeps the member's files for the witness
//! up to date. It needs no leader, because an election may depend on it.
//!
//! The files follow from the applied membership and the record, so a restart or a forced removal needs no other step.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, mem};

use base::mutants::fault;
use features::witness::{Client, Health, Problem, Seen};
use replication::witness::{Operation, Outcome, Request, Response};
use state::cluster::Witness;

use crate::Member;
use crate::member::WitnessHost;
use crate::witness_handle::{MAX_LATENCY, StoreAccess};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Never returns if the member can have a witness.
pub(super) async fn serve_witness(member: &Member) {
    let Some(host) = member.environment.witness_host() else { return };
    let handle = Arc::clone(&member.handles.witness);
    member.members().on_change(move |_| handle.wake());
    member.handles.witness.report().has_format = host.had_format();
    let task = Task { member, host };
    loop {
        match member.members().witness() {
            Some(witness) => tokio::select! {
                biased;
                () = task.serve(&witness) => member.handles.witness.report().access = StoreAccess::default(),
                () = probe_store(member, &*task.host, &witness) => {}
            },
            None if task.has_format() => task.finish_removal().await,
            None => member.handles.witness.woken().await,
        }
    }
}

struct Task<'m> {
    member: &'m Member,
    host: Arc<dyn WitnessHost>,
}

/// What the member's files say.
struct Stored {
    seen: Seen,
    /// The file was about a witness with a higher ID, which the rest of the log may add.
    is_of_later_witness: bool,
    /// `None` until it is written.
    has_two_copies: Option<bool>,
}

impl Task<'_> {
    /// Returns when the cluster no longer has this witness.
    async fn serve(&self, witness: &Witness) {
        let (member, handle) = (self.member, &self.member.handles.witness);
        let is_current = || member.members().witness().as_deref() == Some(witness);
        let store = match member.open_witness(&witness.url) {
            Ok(store) => store,
            Err(problem) => {
                handle.report().health.problem = Some(problem);
                return handle.woken().await;
            }
        };
        let seen = self.host.load_seen();
        // A member that recovers has lost its term.
        let term = if member.status.is_recovering() { u64::MAX } else { member.status.term() };
        let mut client = Client::new(store, member.witness_identity(witness), member.member_id(), seen)
            .in_process(self.host.new_instance(), term);
        let is_of_later_witness = seen.last.is_some_and(|last| last.identity.witness > witness.id);
        let mut stored = Stored { seen: client.seen(), is_of_later_witness, has_two_copies: None };
        handle.report().health = client.health();
        while is_current() {
            if !self.has_format() && !self.set_format(true).await {
                member.sleep(RETRY_INTERVAL).await;
            } else if let Some(request) = handle.take_request() {
                let respond = |outcome| handle.respond(Response { id: request.id, outcome });
                respond(Outcome::Remembered(client.remembered()));
                let outcome = self.execute(&mut client, &mut stored, request).await;
                respond(Outcome::Remembered(client.remembered()));
                respond(outcome);
                if self.has_peer_found_copy().await {
                    client.distrust();
                    respond(Outcome::Remembered(client.remembered()));
                }
            } else {
                handle.woken().await;
            }
        }
        handle.report().health = Health::default();
    }

    /// Rule distrust-with-peer: only the member in whose name a clone has written can tell that it was a clone.
    async fn has_peer_found_copy(&self) -> bool {
        fault!(WitnessFault::DistrustWithPeer, return false);
        let (handle, status) = (&self.member.handles.witness, self.member.status.witness());
        (status.refuses_both || status.awaits_return)
            && tokio::select! {
                biased;
                is_copied = self.member.is_witness_copied() => is_copied,
                () = handle.wait_until(|| !status.refuses_both && handle.has_urgent_request()) => false,
            }
    }

    async fn execute(&self, client: &mut Client, stored: &mut Stored, request: Request) -> Outcome {
        let (member, handle) = (self.member, &self.member.handles.witness);
        let is_read = request.operation == Operation::Read;
        // No request to a slow store may delay a removal, and no periodic read may delay a failover.
        let is_superseded = || {
            member.members().witness().is_none_or(|witness| witness.id != request.witness)
                || (is_read && handle.has_urgent_request())
        };
        let is_write = !is_read && !matches!(request.operation, Operation::PreVote { .. });
        handle.report().access.reading_since = (!is_write).then(|| member.now());
        if matches!(request.operation, Operation::Vote { .. } | Operation::GoAlone { .. }) {
            handle.failover.notify_waiters();
        }
        let outcome = tokio::select! {
            biased;
            response = client.execute(request, member.environment.unix_time()) => response.outcome,
            () = handle.wait_until(is_superseded) => return Outcome::Failed,
        };
        self.record_access(request.operation, outcome);
        let is_granted = matches!(outcome, Outcome::Granted(_));
        handle.report().writes += u64::from(is_write && is_granted);

        // Only a record that was just read or written shows that this member is not alone.
        let has_two_copies = match outcome {
            Outcome::Granted(record) | Outcome::Refused(record) => {
                Some(record.alone != member.member_id() && !member.status.witness().is_alone)
            }
            Outcome::Revoked => Some(false),
            Outcome::Failed | Outcome::Remembered(_) => stored.has_two_copies,
        };
        if let Some(wanted) = has_two_copies.filter(|_| has_two_copies != stored.has_two_copies) {
            let is_written = self.write(move |host| host.set_two_copies(wanted)).await;
            stored.has_two_copies = is_written.then_some(wanted);
        }
        let seen = client.seen();
        let is_replaying = stored.is_of_later_witness && !member.status.has_applied_initial_log();
        // The member goes on if this fails. It then detects a restored record only until it restarts.
        if stored.seen != seen && !is_replaying && self.write(move |host| host.save_seen(&seen)).await {
            stored.seen = seen;
        }
        let mut report = handle.report();
        report.health = client.health();
        if stored.seen == seen && stored.has_two_copies == has_two_copies {
            report.disk_error = None;
        }
        // A self-repair would discard the only copy.
        let is_going_alone = is_granted && matches!(request.operation, Operation::GoAlone { .. });
        if is_going_alone && stored.has_two_copies != Some(false) { Outcome::Failed } else { outcome }
    }

    fn record_access(&self, operation: Operation, outcome: Outcome) {
        let is_served = matches!(outcome, Outcome::Granted(_) | Outcome::Refused(_));
        let access = &mut self.member.handles.witness.report().access;
        match access.reading_since.take() {
            Some(started) => {
                access.read_time = self.member.elapsed(started);
                access.has_failed_read |= !is_served;
            }
            None => access.has_failed_write = !is_served,
        }
        // The other operations belong to a failover or a return, which a probe would delay.
        if is_served && operation == Operation::Read {
            self.member.handles.witness.served.notify_one();
        }
    }

    /// Lowers the format once a checkpoint has the removal. An older release then replays no entry from the time of
    /// the witness, and so accepts no member that this release has rejected.
    async fn finish_removal(&self) {
        let (member, handle) = (self.member, &self.member.handles.witness);
        let has_no_witness = || member.members().witness().is_none();
        // The rest of the log may add a witness.
        if self.write(|host| host.set_two_copies(false)).await && member.status.has_applied_initial_log() {
            handle.request_checkpoint(member.reader().view().applied().index);
            member.writes.proposer.request_maintenance();
            handle.wait_until(|| !handle.wants_checkpoint() || !has_no_witness()).await;
            if !has_no_witness() || self.set_format(false).await {
                return;
            }
        }
        member.within(RETRY_INTERVAL, handle.woken()).await;
    }

    fn has_format(&self) -> bool {
        self.member.handles.witness.report().has_format
    }

    async fn set_format(&self, has_witness: bool) -> bool {
        let is_written = self.write(move |host| host.set_format(has_witness)).await;
        if is_written {
            self.member.handles.witness.report().has_format = has_witness;
        }
        is_written
    }

    /// Returns whether it has succeeded. The caller must not cancel it, or the next write could overtake it.
    async fn write(&self, write: impl FnOnce(&dyn WitnessHost) -> io::Result<()> + Send + 'static) -> bool {
        let (host, (sender, result)) = (Arc::clone(&self.host), tokio::sync::oneshot::channel());
        self.member.environment.run_io(Box::new(move || {
            // A member that has stopped no longer owns its directory.
            if !sender.is_closed() {
                let _ = sender.send(write(&*host));
            }
        }));
        match result.await.ok() {
            Some(Ok(())) => true,
            Some(Err(error)) => {
                if self.member.handles.witness.report().disk_error.replace(error.to_string()).is_none() {
                    tracing::warn!(%error, "failed to write the files for the witness in the data directory");
                }
                false
            }
            None => false,
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(20 * 60);
/// A store may be read-only after an outage. On a bad link, outages cause a probe at most this often.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// After failures, the wait doubles from two seconds up to this.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// A probe's write would delay an election, so it waits this long for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Tests now and then what a failover needs and raft's reads do not show: a new connection, a login and a write.
///
/// A probe follows a read that the store has served. So it needs no timer, and spares a store that is down.
///
/// Never returns.
async fn probe_store(member: &Member, host: &dyn WitnessHost, witness: &Witness) {
    let (handle, mut due, mut failures, mut probed) = (&member.handles.witness, member.now(), 0, Ok(0));
    let mut due_after_outage = due;
    loop {
        handle.served.notified().await;
        let credentials = host.credentials_version(&witness.url, member.environment.unix_time());
        let has_failed_write = mem::take(&mut handle.report().access.has_failed_write);
        if handle.report().access.has_failed_read && member.now() >= due_after_outage {
            (due, due_after_outage) = (member.now(), member.now() + OUTAGE_INTERVAL);
        }
        if member.now() >= due || has_failed_write || credentials != probed {
            due = member.now();
            handle.report().access.has_failed_read = false;
            let result = match &credentials {
                Ok(_) => tokio::select! {
                    biased;
                    () = handle.failover.notified() => continue,
                    result = probe(member, witness) => result,
                },
                Err(problem) => Err(problem.clone()),
            };
            failures = if result.is_ok() { 0 } else { failures + 1 };
            (due, probed) = (next_probe(member.now(), failures), credentials);
            handle.report().access.probe = Some(result);
        }
    }
}

fn next_probe(now: Instant, failures: u32) -> Instant {
    now + if failures == 0 { INTERVAL } else { MAX_BACKOFF.min(Duration::from_secs(1 << failures.min(16))) }
}

async fn probe(member: &Member, witness: &Witness) -> Result<Duration, Problem> {
    fault!(TakeoverFault::NoWriteCheck, return Ok(Duration::ZERO));
    let started = member.now();
    while member.status.leader() == 0 && member.elapsed(started) < LEADER_TIMEOUT {
        member.sleep(LEADER_POLL_INTERVAL).await;
    }
    let store = member.open_witness(&witness.url)?;
    let time = features::witness::probe(&*store, member.witness_identity(witness), || member.now()).await?;
    if time > MAX_LATENCY { Err(Problem::TooSlow(MAX_LATENCY)) } else { Ok(time) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The simulator's test of an idle pair checks the interval of the reads.
    #[test]
    fn the_manual_has_the_requests_of_a_month() {
        let (now, month) = (Instant::now(), 30 * 24 * 3600);
        let probes = 2 * month / (next_probe(now, 0) - now).as_secs();
        let reads = 2 * month / 5 + probes;
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/WITNESS.md")).unwrap();
        let expected = format!("{reads} reads and {probes} writes");
        assert!(page.replace(',', "").contains(&expected), "{expected}");
    }

    #[test]
    fn a_failed_probe_is_repeated_within_a_minute() {
        let now = Instant::now();
        assert_eq!([1, 2, 6, u32::MAX].map(|n| (next_probe(now, n) - now).as_secs()), [2, 4, 60, 60]);
    }

    #[test]
    fn a_slow_read_is_a_problem_before_and_after_it_ends() {
        let now = Instant::now();
        for (millis, problem) in [(1900, None), (2600, Some(Problem::TooSlow(MAX_LATENCY)))] {
            let read_time = Duration::from_millis(millis);
            let pending = StoreAccess { reading_since: Some(now), ..StoreAccess::default() };
            assert_eq!(pending.problem(now + read_time), problem);
            assert_eq!(StoreAccess { read_time, ..StoreAccess::default() }.problem(now), problem);
        }
    }
}
