//! A single-threaded cluster: an in-memory network, disks that lose unsynced data, and a seeded scheduler.
//!
//! Each step verifies the invariants in `Checks`, and returns an error if one is violated.

mod announcements;
mod canaries;
mod elections;
mod invalid_messages;
mod scenarios;
mod witness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use entries::{
    Entry, EntryKind, HardState, InitialMember, Leadership, Membership, MembershipChange, MembershipKind,
    Position, RejectReason, bootstrap_entries, format_v1,
};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::node::ready::{Output, Persist};
use crate::node::validate::DropReason;
use crate::node::{InitialState, Node, NodeConfig, Placement};
use crate::proposals::{Caller, Forwarded, PendingProposals, SentAt};
use crate::transport::{Message, MessageKind};

type CheckResult = Result<(), String>;

macro_rules! check {
    ($condition:expr, $($why:tt)+) => {
        if !$condition {
            return Err(format!($($why)+));
        }
    };
}
pub(crate) use check;

/// The data that survives a crash.
#[derive(Clone, Default)]
struct Disk {
    entries: Vec<Entry>,
    hard_state: HardState,
    /// The applied position and membership of the stored state machine.
    applied: Position,
    membership: Membership,
}

impl Disk {
    fn write(&mut self, persist: &Persist) {
        if let Some(first) = persist.entries.first() {
            self.entries.truncate(first.index as usize - 1);
            assert_eq!(self.entries.len() as u64 + 1, first.index, "no gap");
            self.entries.extend(persist.entries.iter().cloned());
        }
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
    }
}

#[derive(Default)]
struct Member {
    id: u64,
    disk: Disk,
    node: Option<Node>,
    pending: PendingProposals<u64>,
    /// Taken from the node but not yet handled.
    outputs: VecDeque<Output>,
    /// Reported durable but not written. Empty unless a fault is planted.
    unwritten: VecDeque<Persist>,
    applied: Position,
    ticks: u64,
    starts: u64,
    reads: BTreeMap<u64, u64>,
    next_read: u64,
}

impl Member {
    /// Records the callers of the latest proposals.
    fn wait_for(&mut self, placed: Placement, tickets: std::ops::Range<u64>) {
        match placed {
            Placement::Here(first) => {
                let callers = tickets.map(|ticket| Caller::new(ticket, 8)).collect();
                self.pending.appended(first, callers, 0, None);
            }
            Placement::Forwarded => {
                for ticket in tickets {
                    let sent = SentAt { tick: self.ticks, term: 0 };
                    assert!(self.pending.forwarded(ticket, Forwarded::new(ticket, 8, sent)).is_none());
                }
            }
        }
    }
}

/// The ticket that a proposal encodes; `None` for a leader's empty entry.
fn ticket_in(proposal: &[u8]) -> Option<u64> {
    proposal.try_into().ok().map(u64::from_le_bytes)
}

/// Faults planted to prove that the checks detect them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Planted {
    Nothing,
    /// A batch is reported durable before it is written.
    AckBeforeDurable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Pending,
    Applied(Position),
    Rejected(RejectReason),
}

/// The data behind the invariants of a run.
#[derive(Default)]
struct Checks {
    /// The first entry that any member applied at each index.
    chosen: BTreeMap<u64, Entry>,
    leaders: BTreeMap<u64, u64>,
    outcomes: BTreeMap<u64, Outcome>,
    /// The highest index acknowledged to a caller.
    acknowledged: u64,
    reads_done: u64,
}

struct Cluster {
    rng: ChaCha8Rng,
    seed: u64,
    members: Vec<Member>,
    network: Vec<Message>,
    partitioned: BTreeSet<u64>,
    checks: Checks,
    planted: Planted,
    /// Leaders take all followers for distant.
    announces: bool,
    trace: u64,
}

impl Cluster {
    fn new(seed: u64, voters: u64) -> Cluster {
        let ids: Vec<u64> = (1..=voters).collect();
        let members: Vec<InitialMember> =
            ids.iter().map(|id| InitialMember { id: *id, context: Bytes::new() }).collect();
        let hard_state = HardState { term: 1, vote: 0, commit: voters };
        let disk = Disk { entries: bootstrap_entries(&members), hard_state, ..Disk::default() };
        let mut cluster = Cluster {
            rng: ChaCha8Rng::seed_from_u64(seed),
            seed,
            members: Vec::new(),
            network: Vec::new(),
            partitioned: BTreeSet::new(),
            checks: Checks::default(),
            planted: Planted::Nothing,
            announces: seed.is_multiple_of(2),
            trace: 0,
        };
        ids.into_iter().for_each(|id| cluster.add_member(id, disk.clone()));
        cluster
    }

    fn add_member(&mut self, id: u64, disk: Disk) {
        self.members.push(Member { id, disk, ..Member::default() });
        self.start(self.members.len() - 1);
    }

    fn start(&mut self, at: usize) {
        let seed = self.seed;
        let member = &mut self.members[at];
        member.starts += 1;
        let config = NodeConfig {
            id: member.id,
            election_ticks: 4,
            seed: (seed << 20) ^ (member.id << 10) ^ member.starts,
            uncommitted_bytes: 64 << 20,
            committed_bytes: 1000,
        };
        let restored = InitialState {
            before: Position::default(),
            entries: member.disk.entries.clone(),
            hard_state: member.disk.hard_state,
            applied: member.disk.applied,
            membership: member.disk.membership.clone(),
        };
        member.applied = restored.applied;
        member.pending = PendingProposals::default();
        member.node = Some(Node::new(&config, restored).expect("the stored state is consistent"));
    }

    fn crash(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.node = None;
        member.outputs.clear();
        member.unwritten.clear();
        member.reads.clear();
        let (placed, forwarded) = member.pending.drain();
        let placed = placed.into_iter().flat_map(|batch| batch.callers).map(|caller| caller.ticket);
        let tickets = placed.chain(forwarded.into_iter().map(|sent| sent.ticket)).collect();
        self.reject(tickets, RejectReason::Stopped);
    }

    fn any(&mut self) -> usize {
        self.rng.random_range(0..self.members.len())
    }

    /// Runs one random event on a random member.
    fn step(&mut self) -> CheckResult {
        let at = self.any();
        let running = self.members[at].node.is_some();
        match self.rng.random_range(0..1000) {
            0..2 if running => self.crash(at),
            0..120 if !running => self.start(at),
            120..180 => self.tick(at),
            180..600 => self.deliver()?,
            600..760 => self.take_output(at),
            760..920 => self.handle_output(at)?,
            920..960 => self.propose(at),
            960..980 => self.read(at),
            980..982 => drop(self.partitioned.insert(self.members[at].id)),
            982..985 => self.partitioned.clear(),
            985..990 => self.store_state(at),
            991..995 => self.report_gone(at),
            990 if self.rng.random_ratio(1, 4) => (0..self.members.len()).for_each(|at| self.crash(at)),
            _ => {}
        }
        Ok(())
    }

    fn tick(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.ticks += 1;
        if let Some(node) = &mut member.node {
            node.tick();
            let expired = member.pending.take_expired(|sent| sent.tick + 40 <= member.ticks);
            self.reject(expired.into_iter().map(|sent| sent.ticket).collect(), RejectReason::LeaderChanged);
        }
    }

    /// Tells a member that its leader is gone, whether that is true or not.
    fn report_gone(&mut self, at: usize) {
        if let Some(node) = &mut self.members[at].node {
            node.gone(node.leadership().leader);
        }
    }

    fn reject(&mut self, tickets: Vec<u64>, why: RejectReason) {
        for ticket in tickets {
            self.checks.outcomes.insert(ticket, Outcome::Rejected(why));
        }
    }

    /// Delivers a random message. Sometimes it is lost or duplicated.
    fn deliver(&mut self) -> CheckResult {
        if self.network.is_empty() {
            return Ok(());
        }
        let pick = self.rng.random_range(0..self.network.len());
        let message = self.network.swap_remove(pick);
        let roll = self.rng.random_range(0..100);
        // The real transport never duplicates messages. Duplicate only those that raft tolerates.
        if roll < 3 && message.kind != MessageKind::Propose {
            self.network.push(message.clone());
        }
        let lost =
            roll >= 95 || self.partitioned.contains(&message.to) || self.partitioned.contains(&message.from);
        if lost {
            return Ok(());
        }
        self.deliver_message(message)
    }

    fn deliver_message(&mut self, message: Message) -> CheckResult {
        let v1_entry = message.entries.iter().find(|entry| entry.kind.is_format_v1());
        check!(v1_entry.is_none(), "an entry of format 1 is sent: {v1_entry:?}");
        self.record_trace(message.kind as u64, message.to, message.index);
        let receiver = self.members.iter_mut().find(|member| member.id == message.to);
        let Some(node) = receiver.and_then(|member| member.node.as_mut()) else { return Ok(()) };
        let description = format!("{message:?}");
        match node.step(message) {
            Ok(()) => Ok(()),
            // A healthy cluster also drops late messages.
            Err(DropReason::NotLeader | DropReason::NotMember | DropReason::OutOfPlace) => Ok(()),
            Err(why) => Err(format!("dropped a valid message ({why}): {description}")),
        }
    }

    fn take_output(&mut self, at: usize) {
        let member = &mut self.members[at];
        let Some(node) = &mut member.node else { return };
        node.campaign_if_sole_voter();
        node.announce(|_| self.announces);
        if let Some(mut output) = node.ready() {
            self.network.append(&mut output.send);
            member.outputs.push_back(output);
        }
        // Old undelivered messages are lost.
        let excess = self.network.len().saturating_sub(500);
        self.network.drain(..excess);
    }

    fn handle_output(&mut self, at: usize) -> CheckResult {
        let member = &mut self.members[at];
        let Some(node) = &mut member.node else { return Ok(()) };
        let Some(output) = member.outputs.pop_front() else { return Ok(()) };
        let held_back = if self.planted == Planted::AckBeforeDurable { 20 } else { 0 };
        member.unwritten.push_back(output.persist);
        while member.unwritten.len() > held_back {
            let persist = member.unwritten.pop_front().expect("not empty");
            member.disk.write(&persist);
        }
        node.persisted(output.number);
        self.network.extend(output.send_after);
        if let Some(Leadership { term, leader, is_leader: true }) = output.leadership {
            let known = *self.checks.leaders.entry(term).or_insert(leader);
            check!(known == leader, "two leaders of term {term}: {known} and {leader}");
        }
        for entry in output.committed {
            self.apply(at, entry)?;
        }
        for result in output.reads {
            let member = &mut self.members[at];
            let Some(min_index) = member.reads.remove(&result.round) else {
                return Err(format!("read {} completed twice", result.round));
            };
            if let Ok(index) = result.index {
                check!(index >= min_index, "stale read: index {index}, {min_index} was acknowledged before");
                self.checks.reads_done += 1;
            }
        }
        Ok(())
    }

    fn apply(&mut self, at: usize, entry: Entry) -> CheckResult {
        self.record_trace(100, at as u64, entry.index);
        let position = Position { index: entry.index, term: entry.term };
        let member = &mut self.members[at];
        check!(
            position.index == member.applied.index + 1 && position.term >= member.applied.term,
            "{} applies {position:?} after {:?}",
            member.id,
            member.applied
        );
        member.applied = position;
        let chosen = self.checks.chosen.entry(position.index).or_insert_with(|| entry.clone());
        check!(*chosen == entry, "{} applies {entry:?} where {chosen:?} was applied", member.id);
        let mut overwritten = Vec::new();
        while let Some(batch) = member.pending.pop_overwritten(position) {
            overwritten.extend(batch.callers.into_iter().map(|caller| caller.ticket));
        }
        let node = member.node.as_mut().expect("only a running node has outputs");
        let id = match entry.kind {
            EntryKind::Proposal => ticket_in(&entry.data),
            EntryKind::Membership => {
                let change = MembershipChange::decode(&entry.data).expect("validated");
                node.apply_membership(&change);
                Some(change.id)
            }
            EntryKind::FormerProposals => None,
            EntryKind::FormerMembership => {
                node.apply_membership(&format_v1::decode_change(&entry.data).expect("written here"));
                None
            }
        };
        node.applied(position.index);
        let ticket = member.pending.take_by_position(position).or_else(|| {
            let forwarded = id.and_then(|id| member.pending.take_by_id(id));
            forwarded.map(|sent| sent.ticket)
        });
        member.pending.pop_completed();
        if let Some(ticket) = ticket {
            check!(id == Some(ticket), "ticket {ticket} is matched to entry {position:?}, which is {id:?}");
            let outcome = self.checks.outcomes.insert(ticket, Outcome::Applied(position));
            check!(outcome == Some(Outcome::Pending), "{ticket} applied at {position:?} after {outcome:?}");
            self.checks.acknowledged = self.checks.acknowledged.max(position.index);
        }
        self.reject(overwritten, RejectReason::Overwritten);
        Ok(())
    }

    /// Proposes a few entries. Each entry's data is its ticket.
    fn propose(&mut self, at: usize) {
        let first = self.checks.outcomes.len() as u64;
        let tickets = first..first + self.rng.random_range(1..4);
        let member = &mut self.members[at];
        let Some(node) = &mut member.node else { return };
        tickets.clone().for_each(|ticket| node.stage(ticket.to_le_bytes().to_vec().into()));
        let outcome = match node.propose() {
            Ok(placed) => {
                member.wait_for(placed, tickets.clone());
                Outcome::Pending
            }
            Err(why) => Outcome::Rejected(why),
        };
        self.checks.outcomes.extend(tickets.map(|ticket| (ticket, outcome)));
    }

    fn propose_change(&mut self, at: usize, kind: MembershipKind, member_id: u64) -> u64 {
        let ticket = self.checks.outcomes.len() as u64;
        let member = &mut self.members[at];
        let node = member.node.as_mut().expect("running");
        let context = Bytes::from_static(b"attributes");
        let change = MembershipChange { id: ticket, kind, member_id, context };
        let placed = node.propose_membership(&change).expect("there is a leader");
        member.wait_for(placed, ticket..ticket + 1);
        self.checks.outcomes.insert(ticket, Outcome::Pending);
        ticket
    }

    fn read(&mut self, at: usize) {
        let member = &mut self.members[at];
        let Some(node) = &mut member.node else { return };
        member.next_read += 1;
        member.reads.insert(member.next_read, self.checks.acknowledged);
        node.read_index(member.next_read);
    }

    /// Stores the state machine. The next replay starts here.
    fn store_state(&mut self, at: usize) {
        let member = &mut self.members[at];
        if let Some(node) = &member.node {
            member.disk.applied = member.applied;
            member.disk.membership = node.membership().clone();
        }
    }

    fn record_trace(&mut self, event: u64, member: u64, index: u64) {
        let step = event.wrapping_mul(31).wrapping_add(member).wrapping_mul(31).wrapping_add(index);
        self.trace = self.trace.rotate_left(5) ^ step.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Runs all members, without message loss or reordering.
    fn run_without_faults(&mut self, steps: usize) -> CheckResult {
        self.partitioned.clear();
        for at in 0..self.members.len() {
            if self.members[at].node.is_none() {
                self.start(at);
            }
        }
        for step in 0..steps {
            for at in 0..self.members.len() {
                if step % 10 == 0 {
                    self.tick(at);
                }
                loop {
                    self.take_output(at);
                    if self.members[at].outputs.is_empty() {
                        break;
                    }
                    self.handle_output(at)?;
                }
            }
            for message in std::mem::take(&mut self.network) {
                self.deliver_message(message)?;
            }
        }
        Ok(())
    }

    fn leader(&self) -> Option<usize> {
        let leads = |member: &Member| member.node.as_ref().is_some_and(Node::is_leader);
        let newest = |member: &&Member| member.node.as_ref().map(Node::term);
        let leader = self.members.iter().filter(|member| leads(member)).max_by_key(newest)?.id;
        self.members.iter().position(|member| member.id == leader)
    }

    /// Runs random steps, heals the cluster, and checks the final state.
    fn run(&mut self, steps: usize) -> CheckResult {
        for _ in 0..steps {
            self.step()?;
        }
        self.run_without_faults(400)?;
        let leader = self.leader().ok_or("no leader in a healthy cluster")?;
        let last_before = self.members[leader].applied;
        self.propose(leader);
        self.run_without_faults(60)?;
        self.check_end(last_before)
    }

    fn check_end(&self, before: Position) -> CheckResult {
        let applied = self.members[0].applied;
        check!(applied.index > before.index, "nothing is applied any more after {before:?}");
        for member in &self.members {
            check!(member.applied == applied, "{} is at {:?}, 1 at {applied:?}", member.id, member.applied);
            check!(member.pending.is_empty(), "{} has tickets left", member.id);
        }
        let mut seen: BTreeMap<u64, u64> = BTreeMap::new();
        for entry in self.checks.chosen.values().filter(|entry| entry.kind == EntryKind::Proposal) {
            if let Some(ticket) = ticket_in(&entry.data) {
                check!(seen.insert(ticket, entry.index).is_none(), "proposal {ticket} is applied twice");
            }
        }
        for (ticket, outcome) in &self.checks.outcomes {
            let index = seen.get(ticket);
            match outcome {
                Outcome::Pending => return Err(format!("ticket {ticket} got no response")),
                Outcome::Rejected(
                    RejectReason::Overwritten | RejectReason::NoLeader | RejectReason::NotLeader,
                ) => {
                    check!(index.is_none(), "{ticket} is applied although rejected: {outcome:?}");
                }
                Outcome::Rejected(_) => {}
                Outcome::Applied(position) => {
                    let held = self.members.iter().all(|m| m.disk.entries.len() as u64 >= position.index);
                    check!(held, "acknowledged entry {position:?} is not on every disk");
                }
            }
        }
        Ok(())
    }
}
