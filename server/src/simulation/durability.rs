//! Checks what must be durable, even if no crash happens.

use std::mem;
use std::path::Path;
use std::sync::Arc;

use replication::witness::{WitnessRecord, is_witness};
use replication::{Membership, Message, MessageKind, Position, Status};
use wal::Recovered;

use super::host::Host;
use super::process::log_options;
use super::world::World;

/// An acknowledgment is compared with the disk if it is among the first of its term, which may follow a truncation.
const CHECKED_ACKS_PER_TERM: u64 = 6;
/// Of the later ones, one in this many is compared.
const CHECK_ACK_EVERY: u64 = 16;

/// What a member must still have after a restart, unless its disk has lost data.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DurableState {
    /// The highest term in which it has voted or acknowledged entries.
    term: u64,
    /// Its acknowledgments in that term.
    acks: u64,
    stored_index: u64,
}

impl DurableState {
    pub(super) fn check_term(&self, status: &Status) {
        let (member, term) = (status.member_id(), status.term());
        assert!(term >= self.term, "member {member} is back at term {term} after {self:?}");
    }
}

/// Whether the log has an entry at this index, of this term if one is given, or has released it.
fn has_entry(log: &Recovered, index: u64, term: Option<u64>) -> bool {
    log.start.index >= index
        || log.entries.iter().any(|entry| entry.index == index && term.is_none_or(|term| term == entry.term))
}

impl World {
    /// Checks that an acknowledged entry would survive a power cut of all members right now. A witness counts
    /// as a second copy of the member that its record names as alone, because it votes for no other.
    pub(super) fn audit(&mut self, at: Position) {
        let holds = |id: &&u64| {
            let id = if is_witness(**id) { self.witness.record(**id).alone } else { **id };
            id != 0
                && self.hosts.get(&id).is_none_or(|host| host.has_lost_data() || self.has_durably(host, at))
        };
        let has_quorum =
            |members: &Membership| 2 * members.voters.iter().filter(holds).count() > members.voters.len();
        // An entry may be committed before the preceding membership change is applied.
        assert!(
            self.oracle.changed_at > at.index
                || has_quorum(&self.oracle.membership)
                || has_quorum(&self.oracle.former_membership),
            "{at:?} is acknowledged, and not on the disks of a quorum"
        );
        self.count("audits");
    }

    pub(super) fn audit_response(&mut self, member: u64, at: Position) {
        self.audit(at);
        let host = &self.hosts[&member];
        if !host.process.as_ref().unwrap().stepper.is_idle() && !self.has_durably(host, at) {
            self.count("responses before the member's own write");
        }
    }

    /// Checks that the member's disk has what a vote or an acknowledgment promises.
    pub(super) fn check_promise(&mut self, member: u64, message: &Message) {
        let &Message { kind, from, to, term, index, reject, .. } = message;
        let vote = match kind {
            MessageKind::Append => {
                let (index, entry_term) =
                    message.entries.last().map_or((index, message.log_term), |last| (last.index, last.term));
                self.oracle.appended.insert((term, index), entry_term);
                return;
            }
            MessageKind::Vote => Some(from),
            MessageKind::VoteResponse => Some(to),
            MessageKind::AppendResponse => None,
            _ => return,
        };
        let host = self.host(member);
        if term > host.durable.term {
            (host.durable.term, host.durable.acks) = (term, 0);
        }
        host.durable.acks += u64::from(vote.is_none() && !reject);
        let acks = host.durable.acks;
        let is_sampled =
            vote.is_some() || acks <= CHECKED_ACKS_PER_TERM || acks.is_multiple_of(CHECK_ACK_EVERY);
        if reject || !is_sampled || host.has_lost_data() {
            return;
        }
        let stored_index = self.process(member).stepper.state().machine.store().durable_applied().index;
        let log = self.durable_log(&self.hosts[&member]).expect("the log of a running member opens");
        let stored = log.hard_state.unwrap_or_default();
        let entry_term = self.oracle.appended.get(&(term, index)).copied();
        let is_kept = match vote {
            Some(vote) => stored.vote == vote,
            None => index <= stored_index || has_entry(&log, index, entry_term),
        };
        // A later term may have replaced both the vote and the entries.
        assert!(
            stored.term > term || (stored.term == term && is_kept),
            "{message:?} is not durable: {stored:?}"
        );
        self.count(if vote.is_some() { "votes checked" } else { "acknowledgments checked" });
    }

    /// Checks that a member that writes the witness's vote for itself has that term on its disk.
    pub(super) fn check_witness_vote(&mut self, member: u64, record: &WitnessRecord) {
        let host = &self.hosts[&member];
        if record.vote == member && !host.has_lost_data() {
            let log = self.durable_log(host).expect("the log of a running member opens");
            let stored = log.hard_state.unwrap_or_default();
            assert!(stored.term >= record.term, "the term of {record:?} is not durable: {stored:?}");
        }
    }

    /// Checks that the stored state never goes back, and is never ahead of the durable log.
    pub(super) fn check_stored_state(&mut self, member: u64) {
        let host = self.host(member);
        let stepper = &mut host.process.as_mut().unwrap().stepper;
        let engine::Applied { index, term } = stepper.state().machine.store().durable_applied();
        let is_compressed = stepper.state().machine.store().saved_bytes() > 0;
        let before = mem::replace(&mut host.durable.stored_index, index);
        assert!(index >= before, "the stored state of member {member} is back at {index} after {before}");
        // An idle member has written all its entries.
        if index > before.max(stepper.state().given_index) && !stepper.is_idle() && !host.has_lost_data() {
            let is_logged = self.has_durably(&self.hosts[&member], Position { index, term });
            assert!(is_logged, "the checkpoint of member {member} at {index} is ahead of its log");
            self.count("checkpoints checked");
        }
        if index > before && is_compressed {
            self.count("checkpoints with compressed values");
        }
    }

    pub(super) fn has_durably(&self, host: &Host, at: Position) -> bool {
        self.durable_log(host).is_ok_and(|log| has_entry(&log, at.index, Some(at.term)))
    }

    /// The log after the worst power cut.
    fn durable_log(&self, host: &Host) -> Result<Recovered, wal::Error> {
        let disk = Arc::new(host.disk.durable_copy().fake);
        wal::Wal::open(Path::new("/"), disk, log_options(&self.settings)).map(|(_, log)| log)
    }
}
