//! Raft with Graven's additions: commits at followers, resent writes, the ReadIndex shortcut, applying before the own
//! write, recovery from a lost log, and the witness.
//!
//! A [`Term`] holds everything that its leader and its followers have ever sent. A member can take any part of that at
//! any later time, repeatedly or never, which covers delayed, reordered, duplicated and lost messages. Only a proposal
//! arrives at most once.
//!
//! A member applies an entry when it knows that the entry is committed, even if its own disk lacks it. A membership
//! change is applied in a step of its own. Term and vote are durable at once.
//!
//! A leader transfer is no step of its own. It only starts an election without a pre-vote while the leader lives, and
//! here any voter may do that at any time.
//!
//! A run starts with member 0 as the leader of term 1, and one entry that all members have committed.

mod copies;
mod log;
mod raft;
mod read;
mod record;
mod restore;
mod witness;
mod write;

use stateright::{Model, Property};

use crate::rules::Rule;
use copies::{CopyStep, Forced};
use log::{Kind, Log};
use read::{Read, ReadStep};
pub(crate) use record::Operation;
use record::Store;
use restore::{Backups, RestoreStep};
use witness::{Client, witness_in};
pub(crate) use witness::{Delivery, WITNESSES, WitnessStep};
use write::{Write, WriteStep};

pub(crate) const ONE_LOG: &str = "all members apply the same entries, and each term has one leader";
pub(crate) const NO_LOST_WRITE: &str = "a later leader has every applied entry";
pub(crate) const NO_DOUBLED_WRITE: &str = "a write is applied at most once, and never if it was rejected";
pub(crate) const NO_STALE_READ: &str = "a read sees every entry that was applied before it began";
pub(crate) const TWO_COPIES: &str =
    "every voter has every applied entry, unless the record says that one is alone";
pub(crate) const NO_LOCKOUT: &str = "the witness would vote for one of the voters";
pub(crate) const MARK_KEPT: &str = "a later leader has the entry at the record's mark, which never falls";
pub(crate) const NO_HIDDEN_LOSS: &str = "forcing a member for which the witness would vote loses nothing";

const MAX_MEMBERS: usize = 4;
const MAX_LEADERS: usize = 4;

/// A set of members and witnesses, as a bit mask.
pub(crate) type Members = u8;

fn has(set: Members, member: usize) -> bool {
    set & 1 << member != 0
}

/// How often each event can still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) elections: u8,
    /// Entries beyond the first of each term, the write and the membership changes.
    pub(crate) entries: u8,
    pub(crate) crashes: u8,
    pub(crate) lost_logs: u8,
    pub(crate) snapshots: u8,
    /// How often the write is sent.
    pub(crate) sends: u8,
    pub(crate) rejections: u8,
}

/// The bounds and features of one instance.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Replication {
    /// Members that are not voters are learners.
    pub(crate) members: usize,
    pub(crate) voters: Members,
    /// The voters after each membership change.
    pub(crate) changes: &'static [Members],
    pub(crate) budget: Budget,
    pub(crate) has_read: bool,
    pub(crate) has_announcements: bool,
    /// Whether a write to the disk is a step of its own.
    pub(crate) has_slow_disks: bool,
    /// Whether each vote is a step of its own. Otherwise an election is one step, and succeeds.
    pub(crate) has_slow_votes: bool,
    pub(crate) has_restored_disk: bool,
    pub(crate) has_restored_record: bool,
    /// Whether a restore also happens where it is not safe (`restore.rs`).
    pub(crate) has_any_restore: bool,
    pub(crate) has_clones: bool,
    pub(crate) has_forcing: bool,
    /// Whether a forced member fails to retire the record.
    pub(crate) forces_without_witness: bool,
    pub(crate) without: Option<Rule>,
    /// For two rules that can replace each other.
    pub(crate) also_without: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    #[default]
    Follower,
    Candidate(Members),
    Leader,
    /// It has lost its log, and trusts no leader below the fence.
    Recovering {
        fence: Option<u8>,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    term: u8,
    role: Role,
    log: Log,
    disk: Log,
    commit: u8,
    applied_changes: u8,
    /// Only without rule vote-after-durable-term.
    has_unsynced_term: bool,
    client: Client,
}

impl Member {
    fn durable(&self) -> u8 {
        self.log.common_len(self.disk)
    }
}

/// The messages of a term that has had a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Term {
    /// 0 in an unused slot.
    number: u8,
    leader: u8,
    log: Log,
    commit: u8,
    acknowledged: [u8; MAX_MEMBERS],
    announced: [u8; MAX_MEMBERS],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    members: [Member; MAX_MEMBERS],
    terms: [Term; MAX_LEADERS],
    stores: [Store; WITNESSES.len()],
    backups: Backups,
    forced: Option<Forced>,
    budget: Budget,
    write: Write,
    read: Read,
    /// The entries that any member has applied, and the highest term in which one was applied first.
    applied: Log,
    applied_in: u8,
    has_diverged: bool,
    has_lowered_mark: bool,
}

impl State {
    pub(crate) fn is_follower(&self, id: usize) -> bool {
        self.members[id].role == Role::Follower
    }

    pub(crate) fn applied_entries(&self) -> usize {
        self.applied.len().into()
    }

    fn terms(&self) -> impl Iterator<Item = &Term> {
        self.terms.iter().take_while(|term| term.number != 0)
    }

    /// The slot of the member's term, if that has had a leader.
    fn slot_of(&self, member: usize) -> Option<usize> {
        self.terms().position(|term| term.number == self.members[member].term)
    }

    /// The slot of the member's term, if it is the leader.
    fn led_by(&self, member: usize) -> Option<usize> {
        self.slot_of(member).filter(|_| self.members[member].role == Role::Leader)
    }

    /// Replaces a member's process, which ends its calls.
    fn restart(&mut self, id: usize, member: Member) {
        self.members[id] = member;
        self.write.abandon_at(id);
        self.read.abandon_at(id);
    }
}

/// What a member does next.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    Campaign {
        after_fence: bool,
    },
    Vote {
        candidate: usize,
    },
    Win,
    /// Campaigns, gets these votes, and wins.
    Elect {
        after_fence: bool,
        votes: Members,
    },
    Append,
    AppendChange,
    /// Receives the first entries of a leader's log. Without new entries this is a heartbeat.
    Receive {
        slot: usize,
        len: u8,
    },
    InstallSnapshot {
        slot: usize,
    },
    Sync,
    Commit(u8),
    Announce,
    ApplyChange,
    Crash {
        has_checkpoint: bool,
    },
    LoseLog,
    SetFence {
        leader: usize,
    },
    Read(ReadStep),
    Write(WriteStep),
    Witness(WitnessStep),
    Restore(RestoreStep),
    Copy(CopyStep),
}

impl Replication {
    fn follows(&self, rule: Rule) -> bool {
        self.without != Some(rule) && self.also_without != Some(rule)
    }

    fn has_witness(&self) -> bool {
        witness_in(self.changes.iter().fold(self.voters, |all, voters| all | voters)).is_some()
    }

    fn voters_after(&self, changes: usize) -> Members {
        *self.changes[..changes].last().unwrap_or(&self.voters)
    }

    /// The voters in the membership that the member has applied.
    fn voters_of(&self, member: &Member) -> Members {
        self.voters_after(member.applied_changes.into())
    }

    fn is_quorum(&self, member: &Member, set: Members) -> bool {
        let voters = self.voters_of(member);
        (set & voters).count_ones() > voters.count_ones() / 2
    }

    fn members_that(&self, condition: impl Fn(usize) -> bool) -> Members {
        (0..self.members).filter(|member| condition(*member)).map(|member| 1 << member).sum()
    }
}

impl Model for Replication {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        let mut log = Log::default();
        log.push(1, Kind::Other);
        let mut state = State { budget: self.budget, applied: log, applied_in: 1, ..State::default() };
        let member = Member { term: 1, log, disk: log, commit: 1, ..Member::default() };
        state.members[..self.members].fill(member);
        state.members[0].role = Role::Leader;
        state.terms[0] = Term { number: 1, log, commit: 1, ..Term::default() };
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<(usize, Step)>) {
        for id in (0..self.members).filter(|id| !state.is_forced(*id)) {
            let mut add = |step| actions.push((id, step));
            self.raft_steps(state, id, &mut add);
            self.read_steps(state, id, &mut |step| add(Step::Read(step)));
            self.write_steps(state, id, &mut |step| add(Step::Write(step)));
            self.witness_steps(state, id, &mut |step| add(Step::Witness(step)));
            self.restore_steps(state, id, &mut |step| add(Step::Restore(step)));
            self.copy_steps(state, &mut |step| add(Step::Copy(step)));
        }
    }

    fn next_state(&self, state: &State, (id, step): (usize, Step)) -> Option<State> {
        let mut next = *state;
        self.step(&mut next, id, step)?;
        self.complete_step(&mut next, id);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Replication>> {
        vec![
            Property::always(ONE_LOG, |_, state: &State| {
                let agrees = |member: &Member| {
                    member.commit <= member.log.len()
                        && state.applied.starts_with(member.log.prefix(member.commit))
                };
                !state.has_diverged && state.members.iter().all(agrees)
            }),
            Property::always(NO_LOST_WRITE, |_, state: &State| {
                state
                    .terms()
                    .all(|term| term.number <= state.applied_in || term.log.starts_with(state.applied))
            }),
            Property::always(NO_DOUBLED_WRITE, |_, state: &State| {
                state.applied.indexes_of(Kind::Write).count() <= usize::from(!state.write.was_rejected())
            }),
            Property::always(NO_STALE_READ, |_, state: &State| state.read != Read::Stale),
            Property::always(TWO_COPIES, Replication::has_two_copies_unless_alone),
            Property::always(NO_LOCKOUT, Replication::witness_accepts_a_voter),
            Property::always(MARK_KEPT, Replication::later_leaders_have_mark),
            Property::always(NO_HIDDEN_LOSS, |_, state: &State| state.record_shows_loss_by_force()),
        ]
    }
}
